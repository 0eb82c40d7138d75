package mq

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestRoundTrip(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f, sent := newFakeCluster(t, 1), 0
		f.hook = func(_ int32, req kmsg.Request) fakeAction {
			if _, lost := req.(*kmsg.ListOffsetsRequest); lost {
				sent++
				return fakeAction{silent: true}
			}
			return fakeAction{}
		}
		c, ctx := f.connect(), t.Context()
		resp, err := c.RoundTrip(ctx, 1, &kmsg.MetadataRequest{Version: 5})
		require.NoError(t, err)
		require.EqualValues(t, 5, resp.GetVersion())
		require.Len(t, resp.(*kmsg.MetadataResponse).Brokers, 1)
		_, err = c.RoundTrip(ctx, 1, &kmsg.MetadataRequest{Version: 999})
		require.NoError(t, err)
		_, err = c.RoundTrip(ctx, 7, &kmsg.MetadataRequest{Version: 5})
		require.ErrorIs(t, err, ErrBrokerNotAvailable)
		_, err = c.RoundTrip(ctx, 1, &kmsg.VoteRequest{})
		require.ErrorIs(t, err, ErrVersion)
		_, err = c.RoundTrip(ctx, 1, &kmsg.ProduceRequest{Version: 9})
		require.ErrorIs(t, err, errors.ErrUnsupported)
		_, err = c.RoundTrip(ctx, 1, &kmsg.ListOffsetsRequest{Version: 5})
		require.ErrorIs(t, err, ErrUnknownOutcome)
		require.Equal(t, 1, sent)
	})
}

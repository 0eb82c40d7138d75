package mq

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

func TestCountsNeedsDescribe(t *testing.T) {
	withSecured(t, 1, SASLConfig{}, func(ctx context.Context, tt *testing.T, s *secured) {
		s.allow("alice", ACLAll, ACLTopic, "orders")
		s.allow("alice", ACLAll, ACLGroup, "mail")
		t, bob := &queueTest{tt, ctx, s.Cluster, s.as("alice")}, s.as("bob")
		q := t.queue(QueueConfig{Name: "mail"})
		require.NoError(t, q.Send(ctx, &Message{}))
		counts := func() kmsg.DescribeShareGroupOffsetsResponseGroup {
			req := &kmsg.DescribeShareGroupOffsetsRequest{Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: "mail"}}}
			req.UnknownTags.Set(wire.CountsTag, []byte{1})
			resp, err := bob.RoundTrip(ctx, 1, req)
			require.NoError(t, err)
			return resp.(*kmsg.DescribeShareGroupOffsetsResponse).Groups[0]
		}
		var told []byte
		for _, err := range q.Messages(ctx) {
			require.NoError(t, err)
			require.Equal(t, ErrGroupAuthorizationFailed, Error(counts().ErrorCode))
			s.allow("bob", ACLDescribe, ACLGroup, "mail")
			require.Empty(t, counts().Topics)
			s.allow("bob", ACLDescribe, ACLTopic, "orders")
			for _, topic := range counts().Topics {
				told = append(told, wire.Tagged(&topic.Partitions[0].UnknownTags, wire.CountsTag)...)
			}
			break
		}
		require.Contains(t, string(told), `"locked":1`)
	})
}

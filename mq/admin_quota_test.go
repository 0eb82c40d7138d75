package mq

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// controllerQuota makes the controller accept one topic of each request, and the next one after a minute.
func controllerQuota(f *fakeCluster, created *[]string) func(int32, kmsg.Request) fakeAction {
	var next time.Time
	return func(_ int32, req kmsg.Request) (act fakeAction) {
		r, ok := req.(*kmsg.CreateTopicsRequest)
		if !ok {
			return act
		}
		act.edit = func(resp kmsg.Response) {
			out := resp.(*kmsg.CreateTopicsResponse)
			for _, t := range r.Topics {
				rt := kmsg.NewCreateTopicsResponseTopic()
				rt.Topic = t.Topic
				if time.Now().Before(next) {
					rt.ErrorCode, out.ThrottleMillis = ErrThrottlingQuotaExceeded.Code(), int32(time.Until(next)/time.Millisecond)
				} else {
					next = time.Now().Add(time.Minute)
					f.topic(t.Topic, 1)
					*created = append(*created, t.Topic)
				}
				out.Topics = append(out.Topics, rt)
			}
		}
		return act
	}
}

// Topics refused by the controller's quota, and only those, are retried after the throttle time.
func TestCreateTopicsQuota(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		var created []string
		f.hook = controllerQuota(f, &created)
		client := f.connect()
		require.NoError(t, client.CreateTopics(t.Context(), TopicSpec{Name: "a"}, TopicSpec{Name: "b"}, TopicSpec{Name: "c"}))
		require.Equal(t, []string{"a", "b", "c"}, created)
		require.Equal(t, 3, f.requests("CreateTopics"))

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err := client.CreateTopics(ctx, TopicSpec{Name: "d"})
		require.ErrorIs(t, err, ErrThrottlingQuotaExceeded)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "d")
		require.NotErrorIs(t, err, ErrUnknownOutcome)
		require.Equal(t, []string{"a", "b", "c"}, created)
	})
}

// A controller that has not finished in time may finish later.
func TestCreateTopicTimedOut(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.hook = func(_ int32, req kmsg.Request) (act fakeAction) {
			if r, ok := req.(*kmsg.CreateTopicsRequest); ok {
				act.edit = func(resp kmsg.Response) {
					rt := kmsg.NewCreateTopicsResponseTopic()
					rt.Topic, rt.ErrorCode = r.Topics[0].Topic, ErrRequestTimedOut.Code()
					resp.(*kmsg.CreateTopicsResponse).Topics = append(resp.(*kmsg.CreateTopicsResponse).Topics, rt)
				}
			}
			return act
		}
		err := f.connect().CreateTopic(t.Context(), TopicSpec{Name: "t"})
		require.ErrorIs(t, err, ErrUnknownOutcome)
		require.ErrorIs(t, err, ErrRequestTimedOut)
		require.Equal(t, 1, f.requests("CreateTopics"))
	})
}

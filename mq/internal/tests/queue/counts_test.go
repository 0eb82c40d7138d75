//go:build integration

package queue_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

func TestCountsNeedsDescribe(t *testing.T) {
	harness.WithSecured(t, 1, mq.SASLConfig{}, func(ctx context.Context, tt *testing.T, s *harness.Secured) {
		s.Allow("alice", mq.ACLAll, mq.ACLTopic, "orders")
		s.Allow("alice", mq.ACLAll, mq.ACLGroup, "mail")
		t, bob := &harness.QueueTest{T: tt, Ctx: ctx, Cluster: s.Cluster, Client: s.As("alice")}, s.As("bob")
		q := t.Queue(queueseam.Bare(mq.QueueConfig{Name: "mail"}))
		require.NoError(t, q.Send(ctx, &mq.Message{}))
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
			require.Equal(t, mq.ErrGroupAuthorizationFailed, mq.Error(counts().ErrorCode))
			s.Allow("bob", mq.ACLDescribe, mq.ACLGroup, "mail")
			require.Empty(t, counts().Topics)
			s.Allow("bob", mq.ACLDescribe, mq.ACLTopic, "orders")
			for _, topic := range counts().Topics {
				told = append(told, wire.Tagged(&topic.Partitions[0].UnknownTags, wire.CountsTag)...)
			}
			break
		}
		require.Contains(t, string(told), `"locked":1`)
	})
}

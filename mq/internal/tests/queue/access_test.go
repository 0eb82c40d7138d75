//go:build integration

package queue_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

func TestReceiverConfigsRaiseNoLimitsWithoutTheRight(t *testing.T) {
	harness.WithSecured(t, 1, mq.SASLConfig{}, func(ctx context.Context, tt *testing.T, s *harness.Secured) {
		t := &harness.QueueTest{T: tt, Ctx: ctx, Cluster: s.Cluster, Client: s.As("alice")}
		s.Allow("alice", mq.ACLAlterConfigs, mq.ACLGroup, "mail")
		for _, user := range []string{"alice", "bob"} {
			s.Allow(user, mq.ACLRead, mq.ACLGroup, "mail")
			s.Allow(user, mq.ACLRead, mq.ACLTopic, "orders")
		}
		require.NoError(t, t.Queue(queueseam.Bare(mq.QueueConfig{Name: "mail", DeliveriesMax: 3})).Declare(ctx))
		bob := s.As("bob")
		join := func(limits share.Limits) mq.Error {
			req := &kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: "mail", MemberID: "bob", SubscribedTopicNames: []string{"orders"}}
			req.UnknownTags.Set(wire.ReceiverConfigTag, []byte(share.JSON(&share.ReceiverConfig{Topic: "orders", Limits: limits})))
			resp, err := bob.RoundTrip(ctx, 1, req)
			require.NoError(t, err)
			return mq.Error(resp.(*kmsg.ShareGroupHeartbeatResponse).ErrorCode)
		}
		for _, limits := range []share.Limits{{DeliveriesMax: 4}, {DeliveriesMax: -1}, {LockDuration: 30_001}} {
			require.Equal(t, mq.ErrGroupAuthorizationFailed, join(limits), limits)
		}
		require.Zero(t, join(share.Limits{DeliveriesMax: 3, LockDuration: 30_000}))
	})
}

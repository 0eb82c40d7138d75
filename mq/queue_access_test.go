package mq

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
	"github.com/vivarium-go/vivarium/zk"
)

func TestQueueRights(t *testing.T) {
	withSecured(t, 3, SASLConfig{}, func(ctx context.Context, tt *testing.T, s *secured) {
		t := &queueTest{tt, ctx, s.Cluster, s.as("alice")}
		q := t.queue(QueueConfig{Name: "mail"})
		receive := func() error { return q.Receive(ctx, func(context.Context, *Message) error { return nil }) }
		s.allow("alice", ACLDescribe, ACLTopic, "orders")
		s.allow("alice", ACLAlterConfigs, ACLGroup, "mail")
		s.allow("alice", ACLWrite, ACLTopic, "other") // for a producer id
		delayed := &Message{Value: []byte("tea"), Delay: time.Millisecond}
		require.ErrorIs(t, q.Send(ctx, delayed), ErrTopicAuthorizationFailed, "a delay is no way around Write")
		s.allow("alice", ACLWrite, ACLTopic, "orders")
		require.NoError(t, q.Send(ctx, delayed))
		require.ErrorIs(t, t.c.AlterGroupConfigs(ctx, "mail", ConfigChange{Name: share.KeyDeadLetters, Value: "payments"}), ErrTopicAuthorizationFailed)

		require.ErrorIs(t, receive(), ErrGroupAuthorizationFailed)
		s.allow("alice", ACLRead, ACLGroup, "mail")
		require.ErrorIs(t, receive(), ErrTopicAuthorizationFailed)
		s.allow("alice", ACLRead, ACLTopic, "orders")
		require.Equal(t, []string{"tea/1"}, t.receive(q, 2*time.Second, nil))

		bob := s.as("bob")
		ask := func(req kmsg.Request) kmsg.Response {
			req.SetVersion(req.MaxVersion())
			resp, err := bob.RoundTrip(ctx, 1, req)
			require.NoError(t, err)
			return resp
		}
		offsets := func() kmsg.DescribeShareGroupOffsetsResponseGroup {
			req := &kmsg.DescribeShareGroupOffsetsRequest{Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: "mail"}}}
			return ask(req).(*kmsg.DescribeShareGroupOffsetsResponse).Groups[0]
		}
		for i, code := range []int16{
			offsets().ErrorCode,
			ask(&kmsg.ShareGroupDescribeRequest{GroupIDs: []string{"mail"}}).(*kmsg.ShareGroupDescribeResponse).Groups[0].ErrorCode,
			ask(&kmsg.ShareFetchRequest{GroupID: new("mail")}).(*kmsg.ShareFetchResponse).ErrorCode,
			ask(&kmsg.ShareAcknowledgeRequest{GroupID: new("mail")}).(*kmsg.ShareAcknowledgeResponse).ErrorCode,
			ask(&kmsg.AlterShareGroupOffsetsRequest{GroupID: "mail"}).(*kmsg.AlterShareGroupOffsetsResponse).ErrorCode,
			ask(&kmsg.DeleteShareGroupOffsetsRequest{GroupID: "mail"}).(*kmsg.DeleteShareGroupOffsetsResponse).ErrorCode,
		} {
			require.Equal(t, ErrGroupAuthorizationFailed, Error(code), i)
		}
		s.allow("bob", ACLDescribe, ACLGroup, "mail")
		require.Empty(t, offsets().Topics)
		s.allow("bob", ACLDescribe, ACLTopic, "orders")
		require.Len(t, offsets().Topics, 1)

		conn, err := bob.pool.Get(ctx, "mq-1:9092", transport.QuickClass)
		require.NoError(t, err)
		call := kmsg.NewPtrWriteShareGroupStateRequest()
		resp, err := conn.RoundTripAsIs(ctx, call, 0)
		require.NoError(t, err)
		answer, err := share.ParseResponse(wire.Tagged(&resp.(*kmsg.WriteShareGroupStateResponse).UnknownTags, wire.StoreCallTag))
		require.NoError(t, err)
		require.Equal(t, ErrClusterAuthorizationFailed, Error(answer.Code))
	})
}

func TestReceiverConfigsRaiseNoLimitsWithoutTheRight(t *testing.T) {
	withSecured(t, 1, SASLConfig{}, func(ctx context.Context, tt *testing.T, s *secured) {
		t := &queueTest{tt, ctx, s.Cluster, s.as("alice")}
		s.allow("alice", ACLAlterConfigs, ACLGroup, "mail")
		for _, user := range []string{"alice", "bob"} {
			s.allow(user, ACLRead, ACLGroup, "mail")
			s.allow(user, ACLRead, ACLTopic, "orders")
		}
		require.NoError(t, t.queue(QueueConfig{Name: "mail", DeliveriesMax: 3}).Declare(ctx))
		bob := s.as("bob")
		join := func(limits share.Limits) Error {
			req := &kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: "mail", MemberID: "bob", SubscribedTopicNames: []string{"orders"}}
			req.UnknownTags.Set(wire.ReceiverConfigTag, []byte(share.JSON(&share.ReceiverConfig{Topic: "orders", Limits: limits})))
			resp, err := bob.RoundTrip(ctx, 1, req)
			require.NoError(t, err)
			return Error(resp.(*kmsg.ShareGroupHeartbeatResponse).ErrorCode)
		}
		for _, limits := range []share.Limits{{DeliveriesMax: 4}, {DeliveriesMax: -1}, {LockDuration: 30_001}} {
			require.Equal(t, ErrGroupAuthorizationFailed, join(limits), limits)
		}
		require.Zero(t, join(share.Limits{DeliveriesMax: 3, LockDuration: 30_000}))
	})
}

func TestQueuesWaitForUpgrades(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		keeper, err := t.cluster.Ensemble().Connect(t.ctx)
		require.NoError(t, err)
		defer keeper.Close()
		_, err = keeper.Set(t.ctx, zklayout.IncarnationPath(1), zklayout.EncodeIncarnation(zklayout.Incarnation{Features: zklayout.Features{Sparse: true}}), zk.AnyVersion)
		require.NoError(t, errors.Join(err, t.c.sleep(t.ctx, time.Second)))
		t.c, err = t.cluster.Connect(t.ctx)
		require.NoError(t, err)
		q := t.queue(QueueConfig{})
		require.ErrorIs(t, q.Send(t.ctx, &Message{Delay: 1}), errors.ErrUnsupported)
		require.ErrorIs(t, q.Receive(t.ctx, func(context.Context, *Message) error { return nil }), errors.ErrUnsupported)
	})
}

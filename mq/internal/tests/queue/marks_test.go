//go:build integration

package queue_test

import (
	"context"
	"errors"
	"sort"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// These tests are about a sender's DuplicateWindow and OrderByKey, which travel on its messages.

// twice returns two messages whose ID and value are id.
func twice(id string) []*mq.Message {
	return []*mq.Message{{ID: id, Value: []byte(id)}, {ID: id, Value: []byte(id)}}
}

func TestSendersWindowHoldsOnlyForItsMessagesAndItsQueue(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		careful, plain := t.Queue(mq.QueueConfig{DuplicateWindow: time.Hour}), t.Queue(mq.QueueConfig{})
		require.NoError(t, careful.Send(t.Ctx, twice("a")...))
		require.NoError(t, plain.Send(t.Ctx, twice("b")...))
		require.Equal(t, []string{"a/1", "b/1", "b/1"}, t.Receive(plain, time.Second, nil))
		require.Equal(t, "0", t.Setting(share.KeyDuplicateWindow))
		require.Len(t, t.Receive(t.Queue(mq.QueueConfig{Name: "audit"}), time.Second, nil), 4)

		t.RestartBroker()
		require.Zero(t, harness.Must(plain.Purge(t.Ctx)), "a new leader purges before it has read the IDs again")
		require.NoError(t, careful.Send(t.Ctx, twice("a")...))
		require.NoError(t, plain.Send(t.Ctx, twice("b")...))
		require.Equal(t, []string{"b/1", "b/1"}, t.Receive(plain, 10*time.Second, nil))
	})
}

func TestReceiversWindowHoldsForEverySender(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		require.NoError(t, t.Queue(mq.QueueConfig{}).Send(t.Ctx, twice("a")...))
		require.Equal(t, []string{"a/1"}, t.Receive(t.Queue(mq.QueueConfig{DuplicateWindow: time.Hour}), time.Second, nil))
	})
}

func TestSendersOrderHoldsOnlyForItsMessages(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		plain := t.Queue(mq.QueueConfig{})
		require.NoError(t, t.Queue(mq.QueueConfig{OrderByKey: true}).Send(t.Ctx, jobsOfKey("k", "first", "second")...))
		require.NoError(t, plain.Send(t.Ctx, jobsOfKey("k", "unordered")...))
		require.Equal(t, []string{"first/1", "unordered/1", "first/2", "second/1"}, t.Receive(plain, 5*time.Second, failsOnce("first")))
	})
}

func jobsOfKey(key string, values ...string) (jobs []*mq.Message) {
	for _, value := range values {
		jobs = append(jobs, &mq.Message{Key: []byte(key), Value: []byte(value)})
	}
	return jobs
}

// failsOnce returns a handler that fails the first delivery of one value.
func failsOnce(value string) func(context.Context, *mq.Message) error {
	return func(_ context.Context, m *mq.Message) error {
		if string(m.Value) == value && m.Deliveries == 1 {
			return errors.New("not yet")
		}
		return nil
	}
}

func TestSendersConfigurationTakesNoSpaceFromItsMessages(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		value := make([]byte, 1_000_000)
		send := func(cfg mq.QueueConfig, size int) error {
			q := t.Queue(cfg)
			defer q.Close()
			return q.Send(t.Ctx, &mq.Message{ID: "a", Value: value[:size]})
		}
		tooLarge := len(value) - 256 + sort.Search(256, func(i int) bool { return send(mq.QueueConfig{}, len(value)-256+i) != nil })

		careful := mq.QueueConfig{DuplicateWindow: time.Hour, OrderByKey: true}
		require.NoError(t, send(careful, tooLarge-1))
		require.ErrorIs(t, send(careful, tooLarge), mq.ErrMessageTooLarge)
	})
}

// actAsRelease16 has the broker hide wire.MarksTag.
func actAsRelease16(cluster *mqtest.Cluster) (upgrade func()) {
	old := cluster.Inject(kmsg.ApiVersions, mqtest.Fault{Times: mqtest.Always, Handle: func(r *mqtest.Request) kmsg.Response {
		resp := r.Serve().(*kmsg.ApiVersionsResponse)
		var others kmsg.Tags
		resp.UnknownTags.Each(func(tag uint32, value []byte) {
			if tag != wire.MarksTag {
				others.Set(tag, value)
			}
		})
		resp.UnknownTags = others
		return resp
	}})
	return func() { old.Remove() }
}

func TestQueueRefusesBrokersThatAreTooOld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		cfg := mq.JobQueue("mail")
		cfg.DuplicateWindow = time.Hour
		observer := harness.Must(cluster.Connect().NewQueue(cfg))
		require.NoError(t, observer.Send(ctx, &mq.Message{ID: "dead"}))
		receiving, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		require.NoError(t, observer.Receive(receiving, harness.RejectAll))
		before := harness.Must(observer.Info(ctx))
		require.EqualValues(t, 1, before.Dead)

		upgrade := actAsRelease16(cluster)
		q := harness.Must(cluster.Connect().NewQueue(cfg))
		schedule := &mq.Message{ID: "daily", Repeat: &mq.Schedule{Every: 24 * time.Hour}}
		_, redriveErr := q.Redrive(ctx)
		_, deleteErr := q.Delete(ctx)
		for call, err := range map[string]error{
			"window":  q.Send(ctx, twice("a")...),
			"Replace": q.Send(ctx, &mq.Message{ID: "charge", Key: []byte("k"), Replace: true, Delay: time.Hour}),
			"Repeat":  q.Send(ctx, schedule),
			"Declare": q.Declare(ctx),
			"Receive": q.Receive(ctx, harness.RejectAll),
			"Redrive": redriveErr,
			"Delete":  deleteErr,
		} {
			require.ErrorIs(t, err, errors.ErrUnsupported, call)
			require.ErrorContains(t, err, "upgrade every broker", call)
		}
		after := harness.Must(observer.Info(ctx))
		require.Zero(t, after.Unfinished())
		require.Equal(t, before.Dead, after.Dead)

		upgrade()
		require.NoError(t, q.Send(ctx, schedule), "the client needs no new connection")
	})
}

// declareAsOldSender stores guarantees for the whole queue, as the senders of release 16 have done.
func declareAsOldSender(t *testing.T, client *mq.Client, queue string, guarantees share.Guarantees) {
	placeholder := share.ReceiverConfig{Topic: queue, Declares: true, Placeholder: true, Jobs: true, Senders: guarantees}
	join := &kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: queue, MemberID: "old", SubscribedTopicNames: []string{queue}}
	join.UnknownTags.Set(wire.ReceiverConfigTag, []byte(share.JSON(&placeholder)))
	leave := &kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: queue, MemberID: "old", MemberEpoch: -1}
	for _, req := range []kmsg.Request{join, leave} {
		resp, err := client.RoundTrip(t.Context(), 1, req)
		require.NoError(t, err)
		require.Zero(t, resp.(*kmsg.ShareGroupHeartbeatResponse).ErrorCode)
	}
}

func TestTwoDeclarationsEndTheGuaranteesThatASenderHasStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		client := cluster.Connect()
		cfg := mq.JobQueue("mail")
		cfg.Concurrency = 1
		plain := harness.Must(client.NewQueue(cfg))
		cfg.DuplicateWindow = time.Hour
		cfg.OrderByKey = true
		careful := harness.Must(client.NewQueue(cfg))

		// runs sends a repeated job and another of its key, and returns the deliveries. The first one fails.
		runs := func(id string) (values []string) {
			jobs := jobsOfKey("k", "first", "repeat", "other")
			jobs[0].ID = id
			jobs[1].ID = id
			require.NoError(t, plain.Send(t.Context(), jobs...))
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			require.NoError(t, plain.Receive(ctx, func(ctx context.Context, m *mq.Message) error {
				values = append(values, string(m.Value))
				return failsOnce("first")(ctx, m)
			}))
			return values
		}

		require.NoError(t, careful.Send(t.Context(), &mq.Message{Value: []byte("old")}))
		require.Equal(t, []string{"old"}, harness.TakeJobs(t.Context(), t, client, "mail"))
		declareAsOldSender(t, client, "mail", share.Guarantees{Ordered: true, DuplicateWindow: time.Hour.Milliseconds()})
		require.NoError(t, plain.Declare(t.Context()))
		require.Equal(t, []string{"first", "first", "other"}, runs("a"), "a declaration without them leaves them")

		require.NoError(t, careful.Declare(t.Context()))
		require.NoError(t, plain.Declare(t.Context()))
		require.Equal(t, []string{"first", "repeat", "other", "first"}, runs("b"))
	})
}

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

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/blackbox/harness"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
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

// actAsRelease16 has the broker hide the tag of release.Marks, as it does while an older one is registered.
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

func TestSenderDeclaresItsWindowOnlyBesideAnOldBroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		upgrade := actAsRelease16(cluster)
		client := cluster.Connect()

		// use returns how many of two equal jobs of another sender run, and how many jobs wait after a move.
		use := func(name string) (runs int, delayed int64) {
			cfg := mq.JobQueue(name)
			plain := harness.Must(client.NewQueue(cfg))
			cfg.DuplicateWindow = time.Hour
			careful := harness.Must(client.NewQueue(cfg))
			for _, replace := range []bool{false, true} {
				require.NoError(t, careful.Send(t.Context(), &mq.Message{ID: "charge", Key: []byte("k"), Replace: replace, Delay: time.Hour}))
			}
			require.NoError(t, plain.Send(t.Context(), twice("a")...))
			testwait.Sleep(time.Second)
			return len(harness.TakeJobs(t.Context(), t, client, name)), harness.Must(plain.Info(t.Context())).Delayed
		}

		runs, delayed := use("during")
		require.Equal(t, 1, runs)
		require.EqualValues(t, 2, delayed, "an old broker would take a notice for a job, so none is sent")

		upgrade()
		runs, delayed = use("after")
		require.Equal(t, 2, runs)
		require.EqualValues(t, 1, delayed)
	})
}

func TestTwoDeclarationsEndTheGuaranteesThatASenderHasStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		upgrade := actAsRelease16(cluster)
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
		upgrade()
		require.NoError(t, plain.Declare(t.Context()))
		require.Equal(t, []string{"first", "first", "other"}, runs("a"), "a declaration without them leaves them")

		require.NoError(t, careful.Declare(t.Context()))
		require.NoError(t, plain.Declare(t.Context()))
		require.Equal(t, []string{"first", "repeat", "other", "first"}, runs("b"))
	})
}

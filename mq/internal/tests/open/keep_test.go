//go:build integration

package open_test

import (
	"cmp"
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// These tests show that neither a subscriber nor a default deletes records that were meant to stay (R38).

const (
	keepDay = 24 * time.Hour
	// twoChecks is a little more than two checks of retention.
	twoChecks = 11 * time.Minute
	// aWeek gives the brokers a retention.
	aWeek = "?retention=168h"
)

// keepTest is a service that is stopped for days, and started again.
type keepTest struct {
	*testing.T
	ctx     context.Context
	address string // without options
	client  *mq.Client
	log     *testlog.Buffer
}

// withService opens an address in a bubble. It adds a new directory to "file:".
func withService(t *testing.T, address, options string, fn func(t *keepTest)) {
	if address == "file:" {
		address += t.TempDir()
	}
	harness.InBubble(t, 100*keepDay, func(ctx context.Context, t *testing.T) {
		service := &keepTest{T: t, ctx: ctx, address: address}
		service.client, service.log = harness.OpenBus(ctx, t, address+options)
		fn(service)
	})
}

// connectService returns a service that is a client of a cluster.
func connectService(ctx context.Context, t *testing.T, cluster *mq.Cluster) *keepTest {
	log := new(testlog.Buffer)
	client := harness.Must(cluster.ConnectWith(ctx, mq.ClientConfig{Logger: log.Logger()}))
	return &keepTest{T: t, ctx: ctx, client: client, log: log}
}

func (t *keepTest) pass(d time.Duration) { require.NoError(t, retry.Sleep(t.ctx, d)) }

// restartAfter returns when the new broker has applied its retention.
func (t *keepTest) restartAfter(pause time.Duration, options string) {
	require.NoError(t, t.client.Shutdown(t.ctx))
	t.pass(pause)
	t.client, t.log = harness.OpenBus(t.ctx, t.T, t.address+options)
	t.pass(twoChecks)
}

func (t *keepTest) create(topic string, settings ...string) {
	spec := mq.TopicSpec{Name: topic, Partitions: 1, Configs: map[string]string{}}
	for _, setting := range settings {
		key, value, _ := strings.Cut(setting, "=")
		spec.Configs[key] = value
	}
	require.NoError(t, t.client.CreateTopic(t.ctx, spec))
}

func (t *keepTest) publish(topic string, n int) {
	producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{AutoCreateTopics: true}))
	defer producer.Close()
	for range n {
		require.NoError(t, producer.SendSync(t.ctx, &mq.Record{Topic: topic, Key: []byte("ann")}))
	}
}

func (t *keepTest) queue(cfg mq.QueueConfig) *mq.Queue { return harness.Must(t.client.NewQueue(cfg)) }

func (t *keepTest) declare(cfg mq.QueueConfig) { require.NoError(t, t.queue(cfg).Declare(t.ctx)) }

// work receives during two checks of retention, and returns the number of messages.
func (t *keepTest) work(cfg mq.QueueConfig) int {
	ctx, cancel := context.WithTimeout(t.ctx, twoChecks)
	defer cancel()
	var handled atomic.Int32
	require.NoError(t, t.queue(cfg).Receive(ctx, func(context.Context, *mq.Message) error {
		handled.Add(1)
		return nil
	}))
	return int(handled.Load())
}

func (t *keepTest) consume(cfg mq.ConsumerConfig, handling mq.HandleConfig, result error) {
	consumer := harness.Must(t.client.NewConsumer(cfg))
	defer consumer.Close()
	ctx, cancel := context.WithTimeout(t.ctx, 10*time.Second)
	defer cancel()
	require.NoError(t, consumer.Handle(ctx, handling, func(context.Context, *mq.Record) error { return result }))
}

func (t *keepTest) left(topic string) (n int) {
	starts := harness.Must(t.client.ListOffsets(t.ctx, topic, mq.OffsetEarliest))
	for i, end := range harness.Must(t.client.ListOffsets(t.ctx, topic, mq.OffsetLatest)) {
		n += int(end.Offset - starts[i].Offset)
	}
	return n
}

func (t *keepTest) setting(topic, key string) string {
	return harness.ByName(harness.Must(t.client.DescribeTopicConfigs(t.ctx, topic)))[key].Value
}

func renamedJobQueue(name, topic string) mq.QueueConfig {
	cfg := mq.JobQueue(name)
	cfg.Topic = topic
	return cfg
}

func TestEventsStayForTheRetentionAndUntilTheyAreFinished(t *testing.T) {
	for warnings, shipping := range []mq.QueueConfig{mq.EventQueue("shipping", "orders"), renamedJobQueue("shipping", "orders")} {
		withService(t, "file:", aWeek, func(t *keepTest) {
			t.publish("orders", 5)
			require.Equal(t, 5, t.work(shipping))
			require.Equal(t, 5, t.left("orders"))
			require.Equal(t, warnings, t.log.Count("level=WARN"), t.log.String())
			require.Equal(t, warnings, t.log.Count("leaves finished jobs"))
			require.Equal(t, "604800000", t.setting("orders", "retention.ms"))

			t.publish("orders", 3)
			t.restartAfter(8*keepDay, aWeek)
			t.pass(twoChecks)
			require.Equal(t, 1, t.log.Count("a queue holds records"))
			require.Contains(t, t.log.String(), "queue=shipping")
			require.Equal(t, 3, t.work(shipping))
			require.Zero(t, t.left("orders"))
		})
	}
}

func TestGroupHoldsExpiredEvents(t *testing.T) {
	const options = aWeek + "&offsets.retention.minutes=100000"
	withService(t, "file:", options, func(t *keepTest) {
		t.create("orders")
		t.publish("orders", 2)
		t.consume(mq.ConsumerConfig{Group: "audit", Topics: []string{"orders"}}, mq.HandleConfig{}, nil)
		t.publish("orders", 3)
		require.Equal(t, 5, t.work(mq.EventQueue("shipping", "orders")))

		t.restartAfter(8*keepDay, options)
		require.Equal(t, 5, t.left("orders"))
		require.Regexp(t, "a group holds records .* group=audit .*DeleteGroups", t.log.String())
		require.NoError(t, t.client.DeleteGroups(t.ctx, "audit"))
		t.pass(twoChecks)
		require.Zero(t, t.left("orders"))
	})
}

func TestRunningFilterHoldsNoEventsThatItSkips(t *testing.T) {
	withService(t, "mem:", "?retention=1m", func(t *keepTest) {
		cfg := mq.EventQueue("refunds", "orders")
		cfg.Filter.Subjects = []string{"refund"}
		refunds := t.queue(cfg)
		t.client.Go(func(ctx context.Context) error { return refunds.Receive(ctx, harness.RejectAll) })
		t.pass(time.Minute)
		t.publish("orders", 3)
		t.pass(2 * time.Minute)
		require.Zero(t, t.left("orders"))
		require.Zero(t, t.log.Count("level=WARN"), t.log.String())
	})
}

func TestEventsWaitFromTheFirstDeclarationUntilTheLastQueueIsDeleted(t *testing.T) {
	withService(t, "file:", "", func(t *keepTest) {
		billing := mq.QueueConfig{Name: "billing", Topic: "orders"}
		shipping := mq.EventQueue("shipping", "orders")
		shipping.Priorities = 2
		t.send(shipping, &mq.Message{})
		t.restartAfter(8*keepDay, aWeek)
		require.Zero(t, t.left("orders"), "no queue is declared")

		t.declare(billing)
		t.declare(shipping)
		t.send(shipping, &mq.Message{}, &mq.Message{Priority: 1})
		require.Contains(t, harness.Must(t.queue(shipping).Delete(t.ctx)), "orders")
		t.restartAfter(8*keepDay, aWeek)
		require.Equal(t, 2, t.left("orders")+t.left("orders.priority1"))

		require.Contains(t, harness.Must(t.queue(billing).Delete(t.ctx)), "orders")
		t.pass(twoChecks)
		require.Zero(t, t.left("orders")+t.left("orders.priority1"))
	})
}

func TestWhichQueuesDeleteFinishedRecords(t *testing.T) {
	events := mq.EventQueue("q", "t")
	deletingEvents := events
	deletingEvents.DeleteFinished = true
	for name, c := range map[string]struct {
		address, options string
		settings         []string // nil: the queue creates the topic
		cfg              mq.QueueConfig
		left             int
		warning          string
	}{
		"events":                           {address: "file:", cfg: events, left: 3},
		"events with DeleteFinished":       {address: "file:", settings: []string{}, cfg: deletingEvents},
		"events on a deleting topic":       {address: "file:", settings: []string{"queue.delete.finished=true"}, cfg: events, warning: "the history of topic t"},
		"events in memory":                 {address: "mem:", cfg: events, left: 3},
		"the address has a retention":      {address: "mem:", options: "?retention=168h", cfg: events, left: 3},
		"the topic has a retention":        {address: "mem:", settings: []string{"retention.ms=-1"}, cfg: events, left: 3},
		"renamed jobs":                     {address: "file:", cfg: renamedJobQueue("q", "t")},
		"alert on a new topic":             {address: "file:", cfg: renamedJobQueue("q", "dlq.mail"), left: 3},
		"a literal with only a name":       {address: "file:", cfg: mq.QueueConfig{Name: "t"}},
		"a literal with a topic":           {address: "file:", cfg: mq.QueueConfig{Name: "t", Topic: "t"}, left: 3},
		"jobs on an unused topic":          {address: "file:", settings: []string{}, cfg: mq.JobQueue("t")},
		"jobs on a topic with a retention": {address: "file:", settings: []string{"retention.ms=-1"}, cfg: mq.JobQueue("t"), left: 3, warning: "leaves finished jobs"},
		"alert in memory":                  {address: "mem:", cfg: mq.EventQueue("q", "dlq.mail"), left: 3},
		"alert on an owned topic": {
			address: "file:", settings: []string{"queue.owned=true", "errors.deadletterqueue.group.enable=true"}, cfg: renamedJobQueue("q", "t"), left: 3,
		},
	} {
		t.Run(name, func(t *testing.T) {
			withService(t, c.address, c.options, func(t *keepTest) {
				topic := cmp.Or(c.cfg.Topic, c.cfg.Name)
				if c.settings != nil {
					t.create(topic, c.settings...)
				}
				t.declare(c.cfg)
				t.publish(topic, 3)
				require.Equal(t, 3, t.work(c.cfg))
				require.Equal(t, c.left, t.left(topic))
				if c.warning != "" {
					require.Equal(t, 1, t.log.Count(c.warning))
				}
			})
		})
	}
}

func TestEventQueueLiftsAnInheritedSizeAndReadsATable(t *testing.T) {
	withService(t, "mem:", "?log.retention.bytes=1000000", func(t *keepTest) {
		t.create("orders")
		t.declare(mq.EventQueue("shipping", "orders"))
		require.Equal(t, "-1", t.setting("orders", "retention.bytes"))

		t.create("prices", "cleanup.policy=compact")
		t.publish("prices", 1)
		require.Equal(t, 1, t.work(mq.EventQueue("cache", "prices")))
		require.Empty(t, t.setting("prices", "queue.keep.unfinished"))
	})
}

func TestJobsAndDeadLettersInheritNoCompaction(t *testing.T) {
	for policy, letterRetention := range map[string]string{"compact,delete": "604800000", "compact": "-1"} {
		withService(t, "mem:", "?log.cleanup.policy="+policy, func(t *keepTest) {
			t.declare(mq.JobQueue("jobs"))
			t.declare(mq.EventQueue("shipping", "orders"))
			t.declare(queueseam.Bare(mq.QueueConfig{Name: "plain", Topic: "plain", DeadLetters: "dlq.plain"}))
			t.publish("orders", 1)
			t.consume(mq.ConsumerConfig{Group: "g", Topics: []string{"orders"}}, mq.HandleConfig{DeadLetters: "dlq.g"}, mq.Reject(nil))
			for _, topic := range []string{"jobs", "dlq.jobs", "orders", "dlq.shipping", "dlq.plain", "dlq.g"} {
				require.Equal(t, "delete", t.setting(topic, "cleanup.policy"), topic)
			}
			require.Equal(t, letterRetention, t.setting("dlq.plain", "retention.ms"))
			require.Equal(t, letterRetention, t.setting("dlq.g", "retention.ms"))
			require.Equal(t, policy, t.setting("plain", "cleanup.policy"))

			t.create("inherits")
			t.create("chosen", "cleanup.policy=compact,delete")
			for _, topic := range []string{"inherits", "chosen"} {
				require.NoError(t, t.queue(mq.JobQueue(topic)).Send(t.ctx, &mq.Message{Key: []byte("ann")}))
				require.Equal(t, 1, t.log.Count("the compaction of topic "+topic))
			}
			require.Equal(t, strings.TrimPrefix(policy, "compact,"), t.setting("inherits", "cleanup.policy"))
			require.Equal(t, "compact,delete", t.setting("chosen", "cleanup.policy"))
		})
	}
}

func TestDeadLettersFitUnderTheLimitOfARequest(t *testing.T) {
	withService(t, "mem:", "?message.max.bytes=104857600", func(t *keepTest) {
		t.declare(mq.JobQueue("jobs"))
		require.Equal(t, "true", t.setting("dlq.jobs", "queue.owned"))
		t.publish("orders", 1)
		t.consume(mq.ConsumerConfig{Group: "g", Topics: []string{"orders"}}, mq.HandleConfig{DeadLetters: "dlq.g"}, mq.Reject(nil))
		require.Equal(t, 1, t.left("dlq.g"))
	})
}

func TestReaderIsToldOfDeletedRecords(t *testing.T) {
	const warning = "starts after records that were deleted"
	withService(t, "mem:", "", func(t *keepTest) {
		t.create("prices")
		t.publish("prices", 3)
		replay := mq.ConsumerConfig{Topics: []string{"prices"}}
		t.consume(replay, mq.HandleConfig{}, nil)
		harness.Must(t.client.DeleteRecords(t.ctx, "prices", map[int32]int64{0: 1}))
		t.consume(mq.ConsumerConfig{Topics: replay.Topics, AutoOffsetReset: mq.ResetLatest}, mq.HandleConfig{}, nil)
		t.consume(mq.ConsumerConfig{Partitions: map[mq.TopicPartition]int64{{Topic: "prices"}: mq.OffsetEarliest}}, mq.HandleConfig{}, nil)
		require.Zero(t, t.log.Count(warning))

		t.consume(replay, mq.HandleConfig{}, nil)
		t.consume(replay, mq.HandleConfig{}, nil)
		require.Equal(t, 1, t.log.Count(warning))
		t.consume(mq.ConsumerConfig{Group: "new", Topics: replay.Topics}, mq.HandleConfig{}, nil)
		require.Equal(t, 2, t.log.Count(warning))
	})
}

func TestRunningSubscriberRestoresItsSetting(t *testing.T) {
	for _, cfg := range []mq.QueueConfig{mq.EventQueue("shipping", "orders"), renamedJobQueue("shipping", "orders")} {
		withService(t, "mem:", "?retention=1m", func(t *keepTest) {
			t.publish("orders", 1)
			cfg.DuplicateWindow = time.Hour
			shipping := t.queue(cfg)
			t.client.Go(func(ctx context.Context) error { return shipping.Receive(ctx, harness.RejectAll) })
			require.NoError(t, shipping.Send(t.ctx, &mq.Message{ID: "1"}))
			t.pass(3 * time.Minute)
			require.NotZero(t, t.left("orders"))
			require.Zero(t, t.log.Count("holds records"), "only the duplicate window needs the record")

			require.NoError(t, t.client.AlterTopicConfigs(t.ctx, "orders", mq.ConfigChange{Name: "queue.keep.unfinished", Delete: true}))
			t.pass(time.Minute)
			require.Equal(t, "true", t.setting("orders", "queue.keep.unfinished"))
		})
	}
}

func TestSubscriberLeavesNoTopicWithoutABound(t *testing.T) {
	withService(t, "mem:", "?log.cleanup.policy=compact,delete&log.retention.ms=-1", func(t *keepTest) {
		t.create("prices")
		cache := t.queue(mq.EventQueue("cache", "prices"))
		require.NoError(t, cache.Declare(t.ctx))
		require.Equal(t, "compact,delete", t.setting("prices", "cleanup.policy"))

		require.Equal(t, []string{"prices"}, harness.Must(cache.Delete(t.ctx)))
		_, err := t.client.DescribeTopic(t.ctx, "dlq.cache")
		require.ErrorIs(t, err, mq.ErrUnknownTopicOrPartition)
	})
}

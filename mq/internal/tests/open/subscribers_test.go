//go:build integration

package open_test

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// These tests show that a subscriber's calls change no other reader's events (R41).

// handle receives for ten seconds, and returns each message as "TOPIC VALUE".
func (t *keepTest) handle(cfg mq.QueueConfig, result error) (handled []string) {
	ctx, cancel := context.WithTimeout(t.ctx, 10*time.Second)
	defer cancel()
	require.NoError(t, t.queue(cfg).Receive(ctx, func(_ context.Context, m *mq.Message) error {
		handled = append(handled, m.Topic+" "+string(m.Value))
		return result
	}))
	return handled
}

func (t *keepTest) redrive(cfg mq.QueueConfig) int { return harness.Must(t.queue(cfg).Redrive(t.ctx)) }

func (t *keepTest) topicsOf(list iter.Seq2[*mq.ListedMessage, error]) (topics []string) {
	for m, err := range list {
		require.NoError(t, err)
		topics = append(topics, m.Topic)
	}
	return topics
}

func TestRedriveReturnsEachEventToItsTopic(t *testing.T) {
	withService(t, "file:", "", func(t *keepTest) {
		for _, topic := range []string{"orders", "refunds", "flat", "gone"} {
			cfg := mq.EventQueue("billing", topic)
			cfg.Priorities = 2
			t.send(cfg, &mq.Message{Value: []byte(topic)}, &mq.Message{Value: []byte(topic), Priority: 1})
			require.Len(t, t.handle(cfg, mq.Reject(nil)), 2)
		}
		require.NoError(t, t.client.DeleteTopics(t.ctx, "flat.priority1", "gone", "gone.priority1"))

		require.Equal(t, 8, t.redrive(mq.EventQueue("billing", "orders")))
		require.Zero(t, t.redrive(mq.EventQueue("billing", "refunds")))
		for topic, want := range map[string][]string{
			"orders":  {"orders orders", "orders.priority1 orders", "orders gone", "orders gone"},
			"refunds": {"refunds refunds", "refunds.priority1 refunds"},
			"flat":    {"flat flat", "flat flat"},
		} {
			require.ElementsMatch(t, want, t.handle(mq.EventQueue("billing", topic), nil))
		}
	})
}

func TestEventQueueManagesOnlyItsTopic(t *testing.T) {
	withService(t, "file:", "", func(t *keepTest) {
		orders := t.queue(mq.EventQueue("billing", "orders"))
		refunds := t.queue(mq.EventQueue("billing", "refunds"))
		for _, q := range []*mq.Queue{orders, refunds} {
			for _, result := range []error{mq.Reject(nil), mq.Postpone(time.Hour)} {
				t.send(q.Config(), &mq.Message{ID: "17"})
				t.handle(q.Config(), result)
			}
			t.send(q.Config(), &mq.Message{ID: "17"}, &mq.Message{ID: "17", Delay: time.Hour})
		}

		own := []string{"refunds"}
		require.Equal(t, own, t.topicsOf(refunds.Waiting(t.ctx)))
		require.Equal(t, own, t.topicsOf(refunds.Retrying(t.ctx)))
		require.Equal(t, own, t.topicsOf(refunds.Delayed(t.ctx)))
		require.Equal(t, []string{"refunds", "refunds", "refunds", "refunds"}, t.topicsOf(refunds.Find(t.ctx, "17")))
		require.ElementsMatch(t, []string{"orders", "refunds"}, t.topicsOf(refunds.DeadLetters(t.ctx)))
		require.Len(t, t.topicsOf(t.queue(queueseam.Bare(mq.QueueConfig{Name: "billing", Topic: "refunds"})).Find(t.ctx, "17")), 8)

		for m := range orders.Waiting(t.ctx) {
			require.Zero(t, harness.Must(refunds.CancelListed(t.ctx, m.Ref)))
		}
		for m := range orders.Delayed(t.ctx) {
			require.Zero(t, harness.Must(refunds.CancelDelayed(t.ctx, m.Ref)))
		}
		require.Equal(t, 1, harness.Must(refunds.RetryAllNow(t.ctx)))
		require.Equal(t, 3, harness.Must(refunds.Cancel(t.ctx, "17")))
		t.publish("refunds", 2)
		require.EqualValues(t, 2, harness.Must(refunds.Purge(t.ctx)))
		t.publish("invoices", 5)
		require.EqualValues(t, 5, harness.Must(t.queue(mq.EventQueue("billing", "invoices")).Purge(t.ctx)))
		require.Len(t, t.topicsOf(orders.Find(t.ctx, "17")), 4)

		_, err := refunds.Delete(t.ctx)
		require.ErrorIs(t, err, mq.ErrInvalidRequest)
		require.Len(t, t.topicsOf(orders.Find(t.ctx, "17")), 4)

		harness.Must(orders.Purge(t.ctx))
		for m := range orders.DeadLetters(t.ctx) {
			harness.Must(orders.DropLetters(t.ctx, m.Ref))
		}
		require.ElementsMatch(t, []string{"invoices", "orders", "refunds"}, harness.Must(refunds.Delete(t.ctx)))
	})
}

// waysToHandle call see for each record, until ctx ends.
var waysToHandle = map[string]func(ctx context.Context, c *mq.Consumer, p *mq.Producer, see func(context.Context, *mq.Record) error) error{
	"Consumer.Handle": func(ctx context.Context, c *mq.Consumer, _ *mq.Producer, see func(context.Context, *mq.Record) error) error {
		return c.Handle(ctx, mq.HandleConfig{}, see)
	},
	"Consumer.Records": func(ctx context.Context, c *mq.Consumer, _ *mq.Producer, see func(context.Context, *mq.Record) error) error {
		for r, err := range c.Records(ctx) {
			if err := cmp.Or(err, see(ctx, r)); err != nil {
				return err
			}
		}
		return c.Commit(context.WithoutCancel(ctx))
	},
	"Producer.Process": func(ctx context.Context, c *mq.Consumer, p *mq.Producer, see func(context.Context, *mq.Record) error) error {
		return p.Process(ctx, c, func(_ *mq.Transaction, r *mq.Record) error { return see(ctx, r) })
	},
	"Transaction.Handle": func(ctx context.Context, c *mq.Consumer, p *mq.Producer, see func(context.Context, *mq.Record) error) (err error) {
		for err == nil {
			err = p.Transact(ctx, func(tx *mq.Transaction) error { return tx.Handle(c, mq.HandleConfig{}, see) })
		}
		return err
	},
}

// readPrices returns how many new records a group's handler sees. The group must commit past all records.
func (t *keepTest) readPrices(group, way string) (seen int) {
	consumer := harness.Must(t.client.NewConsumer(mq.ConsumerConfig{Group: group, Topics: []string{"prices"}}))
	defer consumer.Close()
	producer := harness.TxnProducer(t.T, t.client)
	defer producer.Close()
	ctx, cancel := context.WithTimeout(t.ctx, 10*time.Second)
	defer cancel()
	err := waysToHandle[way](ctx, consumer, producer, func(context.Context, *mq.Record) error {
		seen++
		return nil
	})
	if !errors.Is(err, context.DeadlineExceeded) {
		require.NoError(t, err)
	}

	committed := harness.Must(t.client.CommittedOffsets(t.ctx, group))
	require.EqualValues(t, t.left("prices"), committed[mq.TopicPartition{Topic: "prices"}].Offset)
	return seen
}

func TestWhoSeesARedrivenRecord(t *testing.T) {
	search := mq.EventQueue("search", "prices")
	tool := queueseam.Bare(mq.QueueConfig{Name: "search", Topic: "prices", DeadLetters: "dlq.search"})
	for name, test := range map[string]struct {
		ofConsumer bool // a consumer group has written the letter
		redriver   mq.QueueConfig
	}{
		"a subscriber":                  {false, search},
		"a tool":                        {false, tool},
		"a group's letter":              {true, tool},
		"a group's letter, as an event": {true, search},
	} {
		for way := range waysToHandle {
			t.Run(name+" "+way, func(t *testing.T) {
				withService(t, "mem:", "?retention=1h", func(t *keepTest) {
					t.create("prices", "cleanup.policy=delete")
					t.publish("prices", 1)
					require.Equal(t, 1, t.readPrices("model", way))
					if test.ofConsumer {
						t.consume(mq.ConsumerConfig{Group: "search", Topics: []string{"prices"}}, mq.HandleConfig{DeadLetters: "dlq.search"}, mq.Reject(nil))
					} else {
						t.handle(search, mq.Reject(nil))
					}

					require.Equal(t, 1, t.redrive(test.redriver))
					require.Zero(t, t.readPrices("model", way))
					if test.ofConsumer {
						require.Equal(t, 1, t.readPrices("search", way))
					} else {
						require.Len(t, t.handle(search, nil), 1)
					}
				})
			})
		}
	}
}

func TestRedriveForARunningGroupReachesNoOther(t *testing.T) {
	withService(t, "mem:", "", func(t *keepTest) {
		t.publish("prices", 1)
		require.Equal(t, 1, t.readPrices("model", "Consumer.Handle"))
		search := harness.Must(t.client.NewConsumer(mq.ConsumerConfig{Group: "search", Topics: []string{"prices"}}))
		t.client.Go(func(ctx context.Context) error {
			return search.Handle(ctx, mq.HandleConfig{DeadLetters: "dlq.search"}, func(context.Context, *mq.Record) error { return mq.Reject(nil) })
		})
		t.pass(time.Minute)
		require.Equal(t, 1, t.redrive(mq.EventQueue("search", "prices")))
		require.Zero(t, t.readPrices("model", "Consumer.Handle"))
	})
}

func TestFailedRequestForSettingsRedrivesNothingToConsumers(t *testing.T) {
	for skipped := range 3 {
		onThreeBrokers(t, func(idle *idleTest, cluster *mqtest.Cluster) {
			t := &keepTest{T: idle.T, ctx: idle.ctx, client: idle.client}
			search := mq.EventQueue("search", "prices")
			t.create("prices", "retention.ms=3600000")
			t.publish("prices", 1)
			t.handle(search, mq.Reject(nil))

			cluster.Inject(kmsg.DescribeConfigs, mqtest.Fault{Err: mq.ErrUnknownServerError, Skip: skipped})
			if _, err := t.queue(search).Redrive(t.ctx); err != nil {
				require.Equal(t, 1, t.redrive(search))
			}
			require.Equal(t, 2, t.left("prices"))
			require.Equal(t, 1, t.readPrices("model", "Consumer.Handle"))
		})
	}
}

func TestRequestsForSettings(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		service := connectService(ctx, t, cluster)
		requestsOf := func(call func()) int64 {
			before := cluster.Broker(1).Stats().Requests["DescribeConfigs"].Count
			call()
			return cluster.Broker(1).Stats().Requests["DescribeConfigs"].Count - before
		}
		billing := mq.EventQueue("billing.orders", "orders")
		service.declare(billing)
		require.LessOrEqual(t, requestsOf(func() { service.declare(billing) }), requestsOf(func() { service.handle(billing, nil) }))

		redrive := func(letters int) int64 {
			service.publish("orders", letters)
			service.handle(billing, mq.Reject(nil))
			defer service.handle(billing, nil)
			return requestsOf(func() { require.Equal(t, letters, service.redrive(billing)) })
		}
		require.Equal(t, redrive(1), redrive(50))
	})
}

func TestOnlyANewSubscriptionIsWarned(t *testing.T) {
	withService(t, "file:", "", func(t *keepTest) {
		orders := mq.EventQueue("billing", "orders")
		refunds := mq.EventQueue("billing", "refunds")
		late := mq.EventQueue("audit.orders", "orders")
		t.publish("orders", 3)
		t.handle(orders, nil)
		t.handle(refunds, nil)
		require.Zero(t, t.log.Count("level=WARN"))

		t.outlastRetention()
		t.declare(late)
		t.handle(late, nil)
		require.Equal(t, 1, t.log.Count("queue audit.orders of topic orders starts after records that were deleted"))

		t.restartAfter(time.Minute, "")
		for _, cfg := range []mq.QueueConfig{orders, refunds, late} {
			t.declare(cfg)
			t.handle(cfg, nil)
		}
		require.Zero(t, t.log.Count("level=WARN"), t.log.String())
	})
}

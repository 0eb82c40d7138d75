//go:build integration

package ordinary_test

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

// keyed returns a record whose key spreads the units over the partitions.
func keyed(topic string, u unit) *mq.Record { return &mq.Record{Topic: topic, Key: u[:8], Value: u} }

// place identifies a record in its topic.
type place struct {
	partition int32
	offset    int64
}

// The quick group keeps up. The slow group takes a second for each record, has a backlog that exceeds its prefetch
// buffer, and also reads a quiet topic, which gets a refund now and then.
func eventsWithASlowGroup() load {
	const eventBytes, backlog, span = 1000, 50_000, time.Minute
	const round = 24 * time.Second // a record of each partition
	var slowlyHandled atomic.Int64
	var slowlySeen sync.Map // by place
	var refunds ledger
	return load{
		name: "events with a slow group",
		prepare: func(d *day, client *mq.Client) {
			topics := []mq.TopicSpec{{Name: "orders", Partitions: 24}, {Name: "refunds", Partitions: 1}}
			require.NoError(d, client.CreateTopics(d.Context(), topics...))
			producer := must(client.NewProducer(mq.ProducerConfig{BatchBytesMax: 16_000, Partitioner: mq.ManualPartitioner}))(d)
			defer producer.Close()
			zeros := make([]byte, eventBytes)
			for i := range int32(backlog) {
				require.NoError(d, producer.Send(d.Context(), &mq.Record{Topic: "orders", Partition: i % 24, Value: zeros}, nil))
			}
			require.NoError(d, producer.Flush(d.Context()))
		},
		serve: func(d *day, p *process) func(unit) error {
			handle := func(cfg mq.ConsumerConfig, handler func(*mq.Record)) {
				consumer := must(p.client.NewConsumer(cfg))(d)
				d.run(func() error {
					return consumer.Handle(d.Context(), mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error {
						handler(r)
						return nil
					})
				})
			}
			handle(mq.ConsumerConfig{Group: "quick", Topics: []string{"orders"}}, func(r *mq.Record) { d.done(r.Value) })
			handle(mq.ConsumerConfig{Group: "slow", Topics: []string{"orders", "refunds"}}, func(r *mq.Record) {
				if r.Topic == "refunds" {
					refunds.done(r.Value)
					return
				}
				if _, again := slowlySeen.LoadOrStore(place{r.Partition, r.Offset}, true); again {
					d.Errorf("the slow group gets offset %d of partition %d again", r.Offset, r.Partition)
				}
				testwait.Sleep(time.Second)
				slowlyHandled.Add(1)
			})

			producer := must(p.client.NewProducer(mq.ProducerConfig{}))(d)
			return func(u unit) error { return producer.SendSync(d.Context(), keyed("orders", u)) }
		},
		offer: func(d *day) {
			slowlyHandled.Store(0)
			producer := must(d.running()[0].client.NewProducer(mq.ProducerConfig{}))(d)
			d.background.Go(func() {
				for range 3 {
					d.expectSuccess(producer.SendSync(d.Context(), keyed("refunds", refunds.newUnit(eventBytes))))
					testwait.Sleep(round + 3*time.Second)
				}
			})
			d.offerSteadily(10, span, eventBytes)
		},
		check: func(d *day) {
			allowed := int64(len(d.processes)) * int64(span/time.Second)
			require.GreaterOrEqual(d, slowlyHandled.Load(), allowed*8/10, "the records that the slow group has handled")

			testwait.Within(d, 2*round, "the quiet topic's records are handled", refunds.allDone)
			var quiet figures
			refunds.report(&quiet)
			require.Less(d, quiet.wait, round+2*time.Second, "the longest wait in the quiet topic")
			require.Zero(d, refunds.repeated())
		},
	}
}

// Three senders import 150 MB, as fast as it is acknowledged.
func bulkImport() load {
	return bulkLoad("a bulk import", mq.TopicSpec{Name: "orders", Partitions: 32}, func(d *day) {
		var senders sync.WaitGroup
		for range 3 {
			senders.Go(func() {
				for range 1000 {
					d.request(d.newUnit(50_000))
				}
			})
		}
		senders.Wait()
	})
}

// 150 MB arrive in 1.5 s. The cache takes them, and the disk writes them back for some seconds more.
func relaxedBurst() load {
	relaxed := map[string]string{"flush.messages": "9223372036854775807"}
	return bulkLoad("a burst to a relaxed topic", mq.TopicSpec{Name: "clicks", Partitions: 8, Configs: relaxed}, func(d *day) {
		for range 1500 {
			d.request(d.newUnit(100_000))
			testwait.Sleep(time.Millisecond)
		}
		testwait.Sleep(10 * time.Second)
	})
}

// bulkLoad sends without waiting for each record. A unit is done when it is acknowledged.
func bulkLoad(name string, topic mq.TopicSpec, offer func(*day)) load {
	return load{
		name: name,
		prepare: func(d *day, client *mq.Client) {
			require.NoError(d, client.CreateTopic(d.Context(), topic))
			producer := must(client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner}))(d)
			defer producer.Close()
			for i := range 6 * topic.Partitions { // so that each partition has its files, as in a topic that is in use
				require.NoError(d, producer.SendSync(d.Context(), &mq.Record{Topic: topic.Name, Partition: int32(i % topic.Partitions)}))
			}
		},
		serve: func(d *day, p *process) func(unit) error {
			producer := must(p.client.NewProducer(mq.ProducerConfig{}))(d)
			return func(u unit) error {
				return producer.Send(d.Context(), keyed(topic.Name, u), func(_ *mq.Record, err error) {
					d.expectSuccess(err)
					d.done(u)
				})
			}
		},
		offer: offer,
	}
}

func thirtyBusyPartitions() load {
	const partitions = 30
	return load{
		name: "30 busy partitions",
		prepare: func(d *day, client *mq.Client) {
			require.NoError(d, client.CreateTopic(d.Context(), mq.TopicSpec{Name: "clicks", Partitions: partitions}))
			producer := must(client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner}))(d)
			defer producer.Close()
			for i := range int32(partitions) { // creates the files, which is no part of a steady day
				require.NoError(d, producer.SendSync(d.Context(), &mq.Record{Topic: "clicks", Partition: i}))
			}
		},
		serve: func(d *day, p *process) func(unit) error {
			producer := must(p.client.NewProducer(mq.ProducerConfig{}))(d)
			return func(u unit) error {
				if err := producer.SendSync(d.Context(), keyed("clicks", u)); err != nil {
					return err
				}
				d.done(u)
				return nil
			}
		},
		offer: func(d *day) { d.offerSteadily(2000, 2*time.Second, 200) },
	}
}

package bench

import (
	"context"
	"errors"
	"math"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/mq"
)

// kafkaRows compare the command vivarium with Apache Kafka: three brokers, which are not in the process of their client.
func kafkaRows() []Row {
	ours := func(name string, of commandOf) messageKind {
		return messageKind{name: "vivarium " + name, start: startCommand(of)}
	}
	var (
		memory      = ours("in memory", commandOf{rf: 3})
		cached      = ours("× 3, page cache", commandOf{rf: 3, disk: true, apart: true})
		synced      = ours("synced", commandOf{rf: 3, disk: true, fsync: true})
		syncedApart = ours("× 3, synced", commandOf{rf: 3, disk: true, fsync: true, apart: true})
		kafka       = messageKind{name: "Kafka", role: Peer, start: startKafka(3, false)}
		kafkaSynced = messageKind{name: "Kafka synced", role: Peer, start: startKafka(3, true)}
		null        = messageKind{name: "null broker", role: Ceiling, start: startNullBroker}
	)
	const rate = "messages/s"
	besideDisk := func(r Row, start func(context.Context, *Env) (*Bench, error)) Row {
		r.Subjects = append(r.Subjects, Subject{Name: "three files", Role: Ceiling, Start: start})
		return r
	}
	return append([]Row{
		messageRow("kafka/async-100B", "produce 100 B, R3", rate, produceMany(100), memory, cached, synced, kafka, kafkaSynced, natsR3, null),
		besideDisk(messageRow("kafka/async-1KB", "produce 1 KB, R3", rate, produceMany(1000), memory, cached, synced, kafka, kafkaSynced), threeFiles(1000)),
		messageRow("kafka/raw-read", "read 1 MiB batches, R1", "MB/s", readBatches, ours("in memory", commandOf{rf: 1}),
			ours("× 3, page cache", commandOf{rf: 1, disk: true, apart: true}), messageKind{name: "Kafka", role: Peer, start: startKafka(1, false)},
			messageKind{name: "null broker with sendfile", role: Ceiling, start: startSendfile}),
		besideDisk(messageRow("kafka/raw-write", "write 1 MiB batches, R3", "MB/s", writeBatches, synced, kafkaSynced), threeFiles(1e6)),
		messageRow("kafka/sync", "produce 100 B one by one, R3, p50", "µs", produceOneByOne, memory, cached, kafka, natsR3, null),
		besideDisk(messageRow("kafka/sync-synced", "produce 100 B one by one, R3, synced, p50", "µs", produceOneByOne, synced, kafka, kafkaSynced), threeSyncs),
		messageRow("kafka/embedded-produce", "our client in process: produce 100 B, R1", rate, produceMany(100), oursRF1, kfakeInMemory),
		messageRow("kafka/embedded-consume", "our client in process: consume 100 B, R1", rate, consumeAll(100), oursRF1, kfakeInMemory),
		unitTestRow(),
		messageRow("kafka/memory", "resident memory of a broker at 20,000 × 1 KiB a second, R3", "MB", residentUnderLoad, syncedApart, kafka),
	}, steadyRows()...)
}

// withTopic creates the topic, and writes a record to each partition: then all followers fetch. On an error it closes k.
func withTopic(ctx context.Context, k *kafka, partitions, rf int, fsync bool) (_ messageLog, err error) {
	defer func() {
		if err != nil {
			err = errors.Join(err, k.Close())
		}
	}()
	c, err := mq.Connect(ctx, mq.ClientConfig{Seeds: k.seeds})
	if err != nil {
		return nil, err
	}
	defer c.Close()
	spec := mq.TopicSpec{Name: mqTopic, Partitions: partitions, Replicas: rf, Configs: map[string]string{
		"flush.messages": strconv.FormatInt(math.MaxInt64, 10), "min.insync.replicas": strconv.Itoa(rf),
	}}
	if fsync {
		spec.Configs["flush.messages"] = "1"
	}
	if err := await(ctx, func() error { return c.CreateTopic(ctx, spec) }); err != nil { // the controller may not know all brokers yet
		return nil, err
	}
	p, err := c.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
	if err != nil {
		return nil, err
	}
	var first []*mq.Record
	for i := range int32(partitions) {
		first = append(first, &mq.Record{Topic: mqTopic, Partition: i})
	}
	if err := p.SendSync(ctx, first...); err != nil {
		return nil, err
	}
	k.topic, err = c.DescribeTopic(ctx, mqTopic)
	return k, err
}

// residentUnderLoad produces and consumes at a steady rate, and returns the most memory that it has seen a broker's process hold.
func residentUnderLoad(ctx context.Context, env *Env, l messageLog) (*Bench, error) {
	const perSecond, sampleEvery = 20_000, 1024
	k, value := l.(*kafka), payload(1024)
	p, err := warmProducer(ctx, l, value)
	if err != nil {
		return nil, err
	}
	run := func(ctx context.Context) (most float64, err error) {
		total := int(2 * env.Dur.Seconds() * perSecond)
		g, ctx := errgroup.WithContext(ctx)
		g.Go(func() error { return k.consume(ctx, total) })
		g.Go(func() (unread error) {
			begin := time.Now()
			_, err := sendAll(ctx, p, value, func(n int) bool {
				<-time.After(time.Until(begin.Add(time.Duration(n) * time.Second / perSecond)))
				if n%sampleEvery == 0 || n >= total {
					for _, b := range k.brokers {
						mb, err := b.residentMB()
						most, unread = max(most, mb), errors.Join(unread, err)
					}
				}
				return n < total
			})
			return errors.Join(err, unread)
		})
		err = g.Wait()
		return most, err
	}
	return &Bench{Run: run, Close: func() error { return errors.Join(p.Close(), l.Close()) }}, nil
}

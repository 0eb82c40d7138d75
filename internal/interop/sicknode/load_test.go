package sicknode

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

const (
	// partitions is that of each workload's topic: every node leads one.
	partitions = 3
	// smallPartitions is more than the nodes' log.pack.min.replicas, so that brokers keep a journal of packed partitions.
	smallPartitions = 210
	// pace is what each writer waits between two operations.
	pace = 250 * time.Millisecond
)

// load is the clients. Each workload has a client of its own, with default settings.
type load struct {
	records, transactions, jobs, compacted, small *topic
	register                                      *register

	stop    chan struct{} // asks the writers to end after their current operation
	writers sync.WaitGroup
	readers sync.WaitGroup
	turn    int // see assignment
}

// topic is a workload's topic, and what its clients have done and seen.
type topic struct {
	name       string
	partitions int
	check      func(h history, log []entry) []string

	mu      sync.Mutex
	lastID  int
	history history
}

func (l *load) topics() []*topic {
	return []*topic{l.records, l.transactions, l.jobs, l.compacted, l.small}
}

func startLoad(r *run) *load {
	l := &load{stop: make(chan struct{})}
	l.records = createTopic(r, "records", partitions, checkRecords, nil)
	l.transactions = createTopic(r, "transactions", partitions, checkTransactions, nil)
	l.jobs = createTopic(r, "jobs", partitions, checkQueue, nil)
	l.compacted = createTopic(r, "compacted", partitions, checkCompacted,
		map[string]string{"cleanup.policy": "compact", "segment.ms": "2000", "min.cleanable.dirty.ratio": "0.01"})
	r.t.Cleanup(func() {
		l.writers.Wait()
		l.readers.Wait()
	})
	l.startRecords(r)
	l.startTransactions(r)
	l.startQueue(r)
	l.startCompacted(r)
	l.register = startRegister(r, l)
	r.awaitService(patience) // so these partitions have files of their own before brokers begin to pack
	l.small = createTopic(r, "small", smallPartitions, checkRecords, nil)
	l.fillSmall(r)
	return l
}

func createTopic(r *run, name string, partitions int, check func(history, []entry) []string, configs map[string]string) *topic {
	r.awaitCall("the topic "+name, func(ctx context.Context) error {
		err := r.admin.CreateTopic(ctx, mq.TopicSpec{Name: name, Assignment: assignment(partitions, 0), Configs: configs})
		if errors.Is(err, mq.ErrTopicAlreadyExists) { // by an attempt that timed out
			return nil
		}
		return err
	})
	return &topic{name: name, partitions: partitions, check: check}
}

// repeat calls operation at its pace until the load stops or the test ends.
func (l *load) repeat(r *run, operation func(round int)) {
	l.writers.Go(func() {
		for round := 0; wait(l.stop, pace) && r.ctx.Err() == nil; round++ {
			operation(round)
		}
	})
}

// payload is the value of a write. Some are long, so that they use up what a full disk has allocated ahead.
func payload(id int) []byte {
	repeats := 20
	if id%16 == 0 {
		repeats = 4000
	}
	return bytes.Repeat(fmt.Append(nil, id, " "), repeats)
}

func entryOf(partition int32, offset int64, key, value []byte) entry {
	e := entry{partition: partition, offset: offset, key: string(key), id: tombstone}
	if value != nil {
		first, _, _ := bytes.Cut(value, []byte(" "))
		if e.id, _ = strconv.Atoi(string(first)); !bytes.Equal(value, payload(e.id)) {
			e.id = garbled
		}
	}
	return e
}

// newRecord returns a record with a value that the topic has not had yet.
func (t *topic) newRecord(partition int) *mq.Record {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lastID++
	return &mq.Record{Topic: t.name, Partition: int32(partition), Offset: noOffset, Value: payload(t.lastID)}
}

// wrote notes the outcome of one operation, which is a transaction if it has several records.
func (t *topic) wrote(err error, records ...*mq.Record) {
	w := write{outcome: refused}
	if err == nil {
		w.outcome = acknowledged
	} else if errors.Is(err, mq.ErrUnknownOutcome) {
		w.outcome = unknown
	}
	for _, r := range records {
		w.entries = append(w.entries, entryOf(r.Partition, r.Offset, r.Key, r.Value))
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.history.writes = append(t.history.writes, w)
}

func (t *topic) saw(d delivery) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.history.deliveries = append(t.history.deliveries, d)
}

func (t *topic) snapshot() history {
	t.mu.Lock()
	defer t.mu.Unlock()
	return history{slices.Clone(t.history.writes), slices.Clone(t.history.deliveries), t.history.followed}
}

func newProducer(r *run, client *mq.Client, transactionalID string) *mq.Producer {
	producer, err := client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner, TransactionalID: transactionalID})
	require.NoError(r.t, err)
	return producer
}

// fillSmall writes one record to each small partition. They stay packed.
func (l *load) fillSmall(r *run) {
	var records []*mq.Record
	for p := range l.small.partitions {
		records = append(records, l.small.newRecord(p))
	}
	ctx, cancel := context.WithTimeout(r.ctx, 2*patience)
	defer cancel()
	require.NoError(r.t, newProducer(r, r.admin, "").SendSync(ctx, records...))
	for _, record := range records {
		l.small.wrote(nil, record)
	}
}

// startRecords writes to each partition, and reads in a group that commits its offsets.
func (l *load) startRecords(r *run) {
	client := r.connect()
	producer := newProducer(r, client, "")
	for p := range partitions {
		writes := r.meter.flow("records", "write", p)
		l.repeat(r, func(int) {
			record := l.records.newRecord(p)
			err := producer.SendSync(r.ctx, record)
			l.records.wrote(err, record)
			writes.note(err)
		})
	}
	// With an AutoCommitInterval, Commit may run beside the loop.
	consumer := l.follow(r, client, l.records, mq.ConsumerConfig{Group: "readers", AutoCommitInterval: time.Hour})
	commits := r.meter.flow("records", "commit", 0)
	l.repeat(r, func(int) { commits.note(consumer.Commit(r.ctx)) })
}

// follow reads a topic while it is written.
func (l *load) follow(r *run, client *mq.Client, t *topic, cfg mq.ConsumerConfig) *mq.Consumer {
	cfg.Topics = []string{t.name}
	consumer, err := client.NewConsumer(cfg)
	require.NoError(r.t, err)
	reads := readFlows(r, t)
	l.readers.Go(func() {
		for record, err := range consumer.Records(r.ctx) {
			if err != nil {
				reads.fail(err)
				continue
			}
			t.saw(delivery{entry: entryOf(record.Partition, record.Offset, record.Key, record.Value)})
			reads[record.Partition].note(nil)
		}
	})
	return consumer
}

type flows []*flow

// readFlows returns a flow for each partition, and notes that a reader follows the topic.
func readFlows(r *run, t *topic) (reads flows) {
	for p := range t.partitions {
		reads = append(reads, r.meter.flow(t.name, "read", p))
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.history.followed = true
	return reads
}

func (all flows) fail(err error) {
	for _, f := range all {
		f.note(err)
	}
}

// startTransactions has two producers write to all partitions in each transaction. They abort every fifth.
func (l *load) startTransactions(r *run) {
	client := r.connect()
	errAbort := errors.New("aborted on purpose")
	for i := range 2 {
		producer := newProducer(r, client, fmt.Sprint("writer-", i))
		commits := r.meter.flow("transactions", "commit", i)
		l.repeat(r, func(round int) {
			var records []*mq.Record
			for p := range partitions {
				records = append(records, l.transactions.newRecord(p))
			}
			err := producer.Transact(r.ctx, func(tx *mq.Transaction) error {
				if err := tx.Send(records...); err != nil || round%5 != 4 {
					return err
				}
				return errors.Join(producer.Flush(r.ctx), errAbort)
			})
			l.transactions.wrote(err, records...)
			if !errors.Is(err, errAbort) {
				commits.note(err)
			}
		})
	}
	l.follow(r, client, l.transactions, mq.ConsumerConfig{Isolation: mq.ReadCommitted})
}

// startQueue sends messages to each partition, and accepts them one at a time.
func (l *load) startQueue(r *run) {
	queue, err := r.connect().NewQueue(mq.QueueConfig{Name: "workers", Topic: l.jobs.name})
	require.NoError(r.t, err)
	for p := range partitions {
		sends, key := r.meter.flow(l.jobs.name, "send", p), keyOf(p)
		l.repeat(r, func(int) {
			record := l.jobs.newRecord(p)
			record.Key = key
			err := queue.Send(r.ctx, &mq.Message{Key: key, Value: record.Value})
			l.jobs.wrote(err, record)
			sends.note(err)
		})
	}
	reads := readFlows(r, l.jobs)
	l.readers.Go(func() {
		for m, err := range queue.Messages(r.ctx) {
			if err != nil {
				reads.fail(err)
				continue
			}
			err = m.Settle(r.ctx, nil)
			l.jobs.saw(delivery{entryOf(m.Partition, m.Offset, m.Key, m.Value), err == nil})
			reads[m.Partition].note(err)
		}
	})
}

// keyOf returns a key that the default partitioner sends to a partition.
func keyOf(partition int) []byte {
	for i := 0; ; i++ {
		if key := fmt.Append(nil, i); mq.DefaultPartitioner(&mq.Record{Key: key}, partitions, 0) == int32(partition) {
			return key
		}
	}
}

// startCompacted overwrites and deletes keys. The keys change slowly, so that old ones keep their last values.
func (l *load) startCompacted(r *run) {
	producer := newProducer(r, r.connect(), "")
	for p := range partitions {
		writes := r.meter.flow(l.compacted.name, "write", p)
		l.repeat(r, func(round int) {
			record := l.compacted.newRecord(p)
			record.Key = fmt.Append(nil, p, "/", round/20+round%4)
			if round%7 == 6 {
				record.Value = nil
			}
			err := producer.SendSync(r.ctx, record)
			l.compacted.wrote(err, record)
			writes.note(err)
		})
	}
}

// readLog returns the committed records of a topic, up to its present end, by partition and offset.
func readLog(r *run, t *topic) (log []entry) {
	var ends map[int32]mq.ListedOffset
	r.awaitCall("the end of "+t.name, func(ctx context.Context) (err error) {
		ends, err = r.admin.ListOffsets(ctx, t.name, mq.OffsetLatest)
		return err
	})
	consumer, err := r.admin.NewConsumer(mq.ConsumerConfig{Topics: []string{t.name}, Isolation: mq.ReadCommitted})
	require.NoError(r.t, err)
	defer consumer.Close()
	var lastErr error
	r.await("the records of "+t.name, patience, func() string {
		ctx, cancel := context.WithTimeout(r.ctx, 2*clockTick)
		defer cancel()
		for record, err := range consumer.Records(ctx) {
			if err != nil {
				lastErr = err
				continue
			}
			log = append(log, entryOf(record.Partition, record.Offset, record.Key, record.Value))
		}
		for _, p := range slices.Sorted(maps.Keys(ends)) {
			if at, _ := consumer.Position(mq.TopicPartition{Topic: t.name, Partition: p}); at < ends[p].Offset {
				return fmt.Sprintf("partition %d is at %d of %d (last error: %v)", p, at, ends[p].Offset, lastErr)
			}
		}
		return ""
	})
	slices.SortStableFunc(log, func(a, b entry) int { return int(a.partition - b.partition) })
	return log
}

// eachReplica lets each replica lead in turn, and passes every topic's records to visit.
func (l *load) eachReplica(r *run, visit func(t *topic, log []entry)) {
	for i := range r.nodes {
		if i > 0 {
			l.turn++
			r.rotateLeaders(l.topics(), l.turn)
		}
		r.spreadLeaders()
		for _, t := range l.topics() {
			visit(t, readLog(r, t))
		}
		r.awaitWhole(patience)
	}
}

// audit reads all replicas while clients write. The checkers follow at the end.
func (l *load) audit(r *run) { l.eachReplica(r, func(*topic, []entry) {}) }

// finish stops the writers, and checks every replica against all that the clients were told.
func (l *load) finish(r *run) {
	close(l.stop)
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		l.writers.Wait()
	}()
	r.await("the writers' last operations", patience, func() string { return unless(!wait(stopped, clockTick), "one is under way") })
	for _, t := range l.topics() {
		r.await("the reader of "+t.name, patience, func() string { return summary(checkDelivered(t.snapshot())) })
	}
	written := l.compacted.snapshot().count(acknowledged)
	r.await("a compaction", patience, func() string { return unless(len(readLog(r, l.compacted)) < written, "all records are left") })

	l.eachReplica(r, func(t *topic, log []entry) {
		if violations := t.check(t.snapshot(), log); len(violations) > 0 {
			r.t.Fatalf("%s, with partition 0 led by node %d:\n%s", t.name, l.turn%3+1, summary(violations))
		}
	})
	for _, t := range l.topics() {
		h := t.snapshot()
		r.logf("%s: %d writes acknowledged, %d refused or aborted, %d unknown; %d deliveries; all replicas are right",
			t.name, h.count(acknowledged), h.count(refused), h.count(unknown), len(h.deliveries))
	}
	l.register.finish(r)
}

func summary(violations []string) string {
	const shown = 10
	if len(violations) > shown {
		violations = append(violations[:shown:shown], fmt.Sprint("and ", len(violations)-shown, " more"))
	}
	return strings.Join(violations, "\n")
}

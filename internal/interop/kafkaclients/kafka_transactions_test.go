package kafkaclients

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// kafkaTransactionFlows are the stories of mq.Client's transactions.
var kafkaTransactionFlows = []kafkaFlow{
	{name: "commit and abort", run: flowTransact},
	{name: "fenced", run: flowFenced},
	{name: "killed", run: flowKilledInTransaction},
	{name: "process", run: flowProcess},
}

// TestKafkaTransactionsOnApache tells them to Apache Kafka: to 4.4 as it is installed today, with an epoch for each transaction, to one that was
// upgraded and has not finalized that, and to older releases.
func TestKafkaTransactionsOnApache(t *testing.T) {
	if testing.Short() {
		t.Skip("starts JVMs")
	}
	kraft := func(release string, formatted bool) func(*testing.T) *harness.KafkaTarget {
		return func(t *testing.T) *harness.KafkaTarget {
			side := harness.StartKraftKafkasAs(t, release, 1, formatted)
			return &harness.KafkaTarget{Name: "apache", Seeds: side.Addrs, Brokers: 1, Replication: 1}
		}
	}
	for _, tc := range []struct {
		name  string
		start func(*testing.T) *harness.KafkaTarget
	}{
		{"4.4", kraft("4.4.0", true)},
		{"4.4 upgraded", kraft("4.4.0", false)},
		{"3.9", kraft("3.9.1", true)},
		{"2.8", func(t *testing.T) *harness.KafkaTarget {
			jars := harness.MavenJars(t, "kafka-"+harness.OldKafka, strings.ReplaceAll(harness.KafkaPOM, "2.7.1", harness.OldKafka))
			ens, err := zk.StartEnsemble(harness.Context(t), zk.EnsembleConfig{Servers: 1, Network: &harness.TCPNetwork{}})
			require.NoError(t, err)
			t.Cleanup(func() { ens.Close() })
			return harness.StartApacheKafkaOf(t, jars, 1, ens.Addrs()[0]+"/kafka")
		}},
	} {
		t.Run(tc.name, func(t *testing.T) { runFlows(t, tc.start(t), kafkaTransactionFlows) })
	}
}

// TestKafkaTransactionsOnOurs tells them to brokers of ours.
func TestKafkaTransactionsOnOurs(t *testing.T) {
	tg := harness.StartOurKafka(t, 3, true)
	runFlows(t, tg, kafkaTransactionFlows)
	runFlows(t, tg, []kafkaFlow{{name: "brokers killed", run: flowBrokersKilledInTransactions}})
}

// transactional gives a producer with a TransactionalID.
func transactional(t testing.TB, cl *mq.Client, id string) *mq.Producer {
	t.Helper()
	p, err := cl.NewProducer(mq.ProducerConfig{TransactionalID: id})
	require.NoError(t, err)
	return p
}

// counted returns records with the numbers from a to b-1 as values.
func counted(topic string, a, b int) []*mq.Record {
	records := make([]*mq.Record, 0, b-a)
	for i := a; i < b; i++ {
		records = append(records, &mq.Record{Topic: topic, Key: fmt.Append(nil, i), Value: fmt.Append(nil, i)})
	}
	return records
}

// visible returns the values that a reader of the topic sees, sorted. It reads to the end, past everything that is not to be seen.
func visible(t testing.TB, cl *mq.Client, topic string, isolation mq.Isolation) []string {
	t.Helper()
	ctx := harness.Context(t)
	ends, err := cl.ListOffsets(ctx, topic, mq.OffsetLatest)
	require.NoError(t, err)
	c, err := cl.NewConsumer(mq.ConsumerConfig{Topics: []string{topic}, Isolation: isolation})
	require.NoError(t, err)
	defer c.Close()
	reading, cancel := context.WithCancel(ctx)
	defer cancel()
	var values []string
	var wg sync.WaitGroup
	wg.Go(func() {
		for r, err := range c.Records(reading) {
			if err == nil {
				values = append(values, string(r.Value))
			}
		}
	})
	harness.Eventually(t, "the reader is at the end", func() bool {
		for i, end := range ends {
			position, err := c.Position(mq.TopicPartition{Topic: topic, Partition: int32(i)})
			if err != nil || position < end.Offset {
				return false
			}
		}
		return true
	})
	cancel()
	wg.Wait()
	slices.Sort(values)
	return values
}

func valuesOf(records ...[]*mq.Record) []string {
	var values []string
	for _, r := range slices.Concat(records...) {
		values = append(values, string(r.Value))
	}
	slices.Sort(values)
	return values
}

func flowTransact(t *testing.T, tg *harness.KafkaTarget) {
	ctx, cl := harness.Context(t), tg.Connect(t)
	a, b := tg.Topic(t, cl, 3), tg.Topic(t, cl, 1)
	p := transactional(t, cl, t.Name())
	var committed, aborted []*mq.Record
	for i := range 4 {
		in, out := counted(a, 100*i, 100*i+50), counted(a, 100*i+50, 100*i+100)
		require.NoError(t, p.Transact(ctx, func(tx *mq.Transaction) error {
			require.NoError(t, tx.Send(in...))
			return tx.Send(&mq.Record{Topic: b, Value: []byte("one of two topics")})
		}))
		require.GreaterOrEqual(t, in[49].Offset, int64(0))
		changed := errors.New("the user has changed his mind")
		require.Equal(t, changed, p.Transact(ctx, func(tx *mq.Transaction) error {
			require.NoError(t, tx.Send(out...))
			return changed
		}))
		committed, aborted = append(committed, in...), append(aborted, out...)
	}
	require.NoError(t, p.Transact(ctx, func(*mq.Transaction) error { return nil }))
	require.NoError(t, p.Close())
	require.Equal(t, valuesOf(committed), visible(t, cl, a, mq.ReadCommitted))
	require.Len(t, visible(t, cl, b, mq.ReadCommitted), 4)
	require.Subset(t, valuesOf(committed, aborted), visible(t, cl, a, mq.ReadUncommitted))
}

func flowFenced(t *testing.T, tg *harness.KafkaTarget) {
	ctx, cl := harness.Context(t), tg.Connect(t)
	topic := tg.Topic(t, cl, 2)
	zombie, successor := transactional(t, cl, t.Name()), transactional(t, cl, t.Name())
	require.NoError(t, zombie.Transact(ctx, func(tx *mq.Transaction) error { return tx.Send(counted(topic, 0, 10)...) }))
	err := zombie.Transact(ctx, func(tx *mq.Transaction) error {
		require.NoError(t, tx.Send(counted(topic, 10, 20)...))
		require.NoError(t, zombie.Flush(ctx))
		require.NoError(t, successor.Transact(ctx, func(tx *mq.Transaction) error { return tx.Send(counted(topic, 20, 30)...) }))
		return tx.Send(counted(topic, 30, 40)...)
	})
	require.ErrorIs(t, err, mq.ErrProducerFenced)
	require.NotErrorIs(t, err, mq.ErrUnknownOutcome)
	require.ErrorIs(t, zombie.Transact(ctx, func(*mq.Transaction) error { return nil }), mq.ErrProducerFenced)
	require.NoError(t, successor.Transact(ctx, func(tx *mq.Transaction) error { return tx.Send(counted(topic, 40, 50)...) }))
	require.Equal(t, valuesOf(counted(topic, 0, 10), counted(topic, 20, 30), counted(topic, 40, 50)), visible(t, cl, topic, mq.ReadCommitted))
}

// mortalNetwork is the network of a process that is killed: from then on nobody hears of it.
type mortalNetwork struct {
	mq.Network
	mu    sync.Mutex
	dead  bool
	conns []net.Conn
}

func (n *mortalNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := n.Network.DialContext(ctx, network, address)
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case err != nil:
		return nil, err
	case n.dead:
		conn.Close()
		return nil, net.ErrClosed
	}
	n.conns = append(n.conns, conn)
	return conn, nil
}

func (n *mortalNetwork) kill() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.dead = true
	for _, conn := range n.conns {
		conn.Close()
	}
}

// mortalClient gives a client whose process can be killed.
func mortalClient(t testing.TB, tg *harness.KafkaTarget) (*mq.Client, func()) {
	t.Helper()
	network := &mortalNetwork{Network: tg.Network}
	if tg.Network == nil {
		network.Network = &harness.TCPNetwork{}
	}
	cl, err := mq.Connect(harness.Context(t), tg.Login.Ours(mq.ClientConfig{Seeds: tg.Seeds, Network: network, Logger: harness.Logger(t)}))
	require.NoError(t, err)
	t.Cleanup(func() { cl.Close() })
	return cl, network.kill
}

func flowKilledInTransaction(t *testing.T, tg *harness.KafkaTarget) {
	ctx, cl := harness.Context(t), tg.Connect(t)
	topic := tg.Topic(t, cl, 2)
	first, kill := mortalClient(t, tg)
	p := transactional(t, first, t.Name())
	require.NoError(t, p.Transact(ctx, func(tx *mq.Transaction) error { return tx.Send(counted(topic, 0, 10)...) }))
	killed, cancel := context.WithCancel(ctx)
	require.Error(t, p.Transact(killed, func(tx *mq.Transaction) error {
		require.NoError(t, tx.Send(counted(topic, 10, 20)...))
		require.NoError(t, p.Flush(ctx))
		ends, err := cl.ListOffsets(ctx, topic, mq.OffsetLatest)
		require.NoError(t, err)
		stable, err := cl.ListStableOffsets(ctx, topic, mq.OffsetLatest)
		require.NoError(t, err)
		require.EqualValues(t, 10, ends[0].Offset+ends[1].Offset-stable[0].Offset-stable[1].Offset, "open records are no lag")
		kill()
		cancel()
		return nil
	}))
	require.NoError(t, transactional(t, cl, t.Name()).Transact(ctx, func(tx *mq.Transaction) error { return tx.Send(counted(topic, 20, 30)...) }))
	require.Equal(t, valuesOf(counted(topic, 0, 10), counted(topic, 20, 30)), visible(t, cl, topic, mq.ReadCommitted))
}

// flowProcess has two programs copy a topic. Both are started again and again: some runs end with an error, some are killed within a transaction, and each end and start
// is a rebalance for the other. Records of committed transactions are there once, and none of others.
func flowProcess(t *testing.T, tg *harness.KafkaTarget) {
	ctx, cl := harness.Context(t), tg.Connect(t)
	in, out := tg.Topic(t, cl, 4), tg.Topic(t, cl, 3)
	const batches, batchSize = 90, 40
	var want []string
	var wg sync.WaitGroup
	defer wg.Wait()
	produced := make(chan struct{})
	for i := range batches {
		if i%3 > 0 {
			want = append(want, valuesOf(counted(in, batchSize*i, batchSize*i+batchSize))...)
		}
	}
	wg.Go(func() {
		defer close(produced)
		source, err := cl.NewProducer(mq.ProducerConfig{TransactionalID: t.Name()})
		for i := 0; i < batches && err == nil; i++ {
			undo := errors.New("undo")
			err = source.Transact(ctx, func(tx *mq.Transaction) error {
				if err := tx.Send(counted(in, batchSize*i, batchSize*i+batchSize)...); err != nil || i%3 > 0 {
					return err
				}
				return undo
			})
			if errors.Is(err, undo) {
				err = nil
			}
		}
		if err != nil {
			t.Errorf("source: %v", err)
		}
	})
	work, stop := context.WithCancel(ctx)
	defer stop()
	for program := range 2 {
		const runs = 4
		clients, kills := make([]*mq.Client, runs), make([]func(), runs)
		for i := range runs {
			clients[i], kills[i] = mortalClient(t, tg)
		}
		wg.Go(func() {
			for i, cl := range clients {
				run := &copier{cl: cl, group: t.Name(), id: fmt.Sprintf("%s-%d", t.Name(), program), in: in, out: out, limit: 150 + 100*program}
				switch {
				case i == runs-1:
					run.limit = -1
				case (i+program)%2 == 0:
					run.kill = kills[i]
				}
				err := run.run(work)
				t.Logf("program %d, run %d: %d records: %v", program, i, run.done, err)
				if err != nil && !errors.Is(err, errEnough) && !errors.Is(err, context.Canceled) {
					t.Errorf("program %d: %v", program, err)
				}
			}
		})
	}
	<-produced
	awaitCopied(t, tg, cl, in)
	stop()
	for program := range 2 { // may not have been started again since it was killed
		require.NoError(t, transactional(t, cl, fmt.Sprintf("%s-%d", t.Name(), program)).Transact(ctx, func(*mq.Transaction) error { return nil }))
	}
	requireOnce(t, want, visible(t, cl, out, mq.ReadCommitted))
}

// flowBrokersKilledInTransactions kills one broker after the other while a program copies a topic: leaders of both topics, of the group and of the transactions.
func flowBrokersKilledInTransactions(t *testing.T, tg *harness.KafkaTarget) {
	ctx, cl := harness.Context(t), tg.Connect(t)
	in, out := tg.Topic(t, cl, 3), tg.Topic(t, cl, 3)
	work, stop := context.WithCancel(ctx)
	defer stop()
	var wg sync.WaitGroup
	defer wg.Wait()
	var copied atomic.Int64
	wg.Go(func() {
		run := &copier{cl: cl, group: t.Name(), id: t.Name(), in: in, out: out, limit: -1, copied: &copied}
		if err := run.run(work); !errors.Is(err, context.Canceled) {
			t.Errorf("copier: %v", err)
		}
	})
	source := transactional(t, cl, t.Name()+"-source")
	sent := 0
	send := func(n int) {
		for range n {
			require.NoError(t, source.Transact(ctx, func(tx *mq.Transaction) error { return tx.Send(counted(in, sent, sent+10)...) }))
			sent += 10
		}
	}
	for id := range int32(tg.Brokers) {
		send(10)
		before := copied.Load()
		harness.Eventually(t, "the program goes on", func() bool { return copied.Load() > before || copied.Load() >= int64(sent) })
		tg.Kill(t, id+1)
		send(10)
		tg.Restart(t, id+1)
		tg.AwaitInSync(t, cl, in, out)
	}
	awaitCopied(t, tg, cl, in)
	stop()
	requireOnce(t, valuesOf(counted(in, 0, sent)), visible(t, cl, out, mq.ReadCommitted))
}

// awaitCopied waits until the group that is named after the test has consumed a topic, markers and aborted records included.
func awaitCopied(t *testing.T, tg *harness.KafkaTarget, cl *mq.Client, topic string) {
	t.Helper()
	ctx := harness.Context(t)
	harness.Eventually(t, "all is processed", func() bool {
		ends, err := cl.ListOffsets(ctx, topic, mq.OffsetLatest)
		require.NoError(t, err)
		committed, err := cl.CommittedOffsets(ctx, t.Name())
		for i, end := range ends {
			if err != nil || committed[mq.TopicPartition{Topic: topic, Partition: i}].Offset != end.Offset {
				return false
			}
		}
		return true
	})
}

// requireOnce wants each value once.
func requireOnce(t *testing.T, want, got []string) {
	t.Helper()
	surplus := make(map[string]int)
	for _, v := range got {
		surplus[v]++
	}
	for _, v := range want {
		surplus[v]--
	}
	maps.DeleteFunc(surplus, func(_ string, n int) bool { return n == 0 })
	require.Empty(t, surplus, "by value, how much too often a record is there")
}

var errEnough = errors.New("enough")

// copier is a run of a program that copies a topic.
type copier struct {
	cl                 *mq.Client
	group, id, in, out string
	limit, done        int
	kill               func()        // instead of an error; nil: return one
	copied             *atomic.Int64 // counts, unless it is nil
}

func (run *copier) run(ctx context.Context) error {
	consumer, err := run.cl.NewConsumer(mq.ConsumerConfig{
		Group: run.group, Topics: []string{run.in}, Isolation: mq.ReadCommitted, SessionTimeout: time.Second,
	})
	if err != nil {
		return err
	}
	defer consumer.Close()
	producer, err := run.cl.NewProducer(mq.ProducerConfig{TransactionalID: run.id})
	if err != nil {
		return err
	}
	defer producer.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return producer.Process(ctx, consumer, func(tx *mq.Transaction, r *mq.Record) error {
		if run.copied != nil {
			run.copied.Add(1)
		}
		if run.done++; run.done == run.limit {
			if run.kill == nil {
				return errEnough
			}
			if err := producer.Flush(ctx); err != nil {
				return err
			}
			run.kill()
			cancel()
		}
		return tx.Send(&mq.Record{Topic: run.out, Key: r.Key, Value: r.Value})
	})
}

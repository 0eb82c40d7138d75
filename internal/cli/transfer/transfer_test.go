//go:build integration

package transfer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// pair is two clusters and a copy between them.
type pair struct {
	Config
	t      *testing.T
	source *mqtest.Cluster
	target *mqtest.Cluster
	log    strings.Builder
}

func withPair(t *testing.T, source, target mq.Config, fn func(*testing.T, *pair)) {
	synctest.Test(t, func(t *testing.T) {
		all := func(string) bool { return true }
		p := &pair{t: t, target: mqtest.Start(t, mq.ClusterConfig{Brokers: 2, Servers: 1, Broker: target, Seed: 1})}
		p.source = mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: source, Seed: 2})
		p.Config = Config{
			Source: p.source.Connect(), Target: p.target.Connect(),
			Dir: "state", FS: vfs.NewMem(), Topics: all, Groups: all, Timeout: time.Minute, Progress: func(_, _ int64) {},
			Logger: slog.New(slog.NewTextHandler(&p.log, nil)),
		}
		fn(t, p)
	})
}

func (p *pair) create(c *mq.Client, partitions int, configs map[string]string) {
	require.NoError(p.t, c.CreateTopic(p.t.Context(), mq.TopicSpec{Name: "t", Partitions: partitions, Configs: configs}))
}

func (p *pair) send(c *mq.Client, records ...*mq.Record) {
	producer, err := c.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner, Compression: mq.CompressionGzip})
	require.NoError(p.t, err)
	defer producer.Close()
	require.NoError(p.t, producer.SendSync(p.t.Context(), records...))
}

func numbered(partition int32, from, to int) (all []*mq.Record) {
	for i := from; i < to; i++ {
		all = append(all, &mq.Record{Topic: "t", Partition: partition, Key: fmt.Append(nil, i%7), Value: fmt.Append(nil, i)})
	}
	return all
}

// read returns what a consumer sees of the topic t, by partition: from the start, or from where a group is.
func (p *pair) read(c *mq.Client, group string) map[int32][]string {
	seen := map[int32][]string{}
	for _, r := range p.records(c, group) {
		seen[r.Partition] = append(seen[r.Partition], fmt.Sprintf("%#v %#v %#v %d", r.Key, r.Value, r.Headers, r.Timestamp.UnixMilli()))
	}
	return seen
}

func (p *pair) records(c *mq.Client, group string) (seen []*mq.Record) {
	info, err := c.DescribeTopic(p.t.Context(), "t")
	require.NoError(p.t, err)
	starts := map[mq.TopicPartition]int64{}
	for _, part := range info.Partitions {
		starts[mq.TopicPartition{Topic: "t", Partition: part.Partition}] = map[bool]int64{true: mq.OffsetEarliest, false: mq.OffsetCommitted}[group == ""]
	}
	consumer, err := c.NewConsumer(mq.ConsumerConfig{Group: group, Partitions: starts, Isolation: mq.ReadCommitted})
	require.NoError(p.t, err)
	defer consumer.Close()
	ctx, cancel := context.WithTimeout(p.t.Context(), time.Second)
	defer cancel()
	for r, err := range consumer.Records(ctx) {
		require.NoError(p.t, err)
		seen = append(seen, r)
	}
	return seen
}

func (p *pair) copy() Summary {
	p.t.Helper()
	sum, err := Copy(p.t.Context(), p.Config)
	require.NoError(p.t, err)
	return sum
}

func (p *pair) equal() Summary {
	p.t.Helper()
	require.Equal(p.t, p.read(p.Source, ""), p.read(p.Target, ""))
	sum, err := Verify(p.t.Context(), p.Config)
	require.NoError(p.t, err)
	return sum
}

func (p *pair) fails(do func(context.Context, Config) (Summary, error), says string) {
	p.t.Helper()
	_, err := do(p.t.Context(), p.Config)
	require.ErrorContains(p.t, err, says)
}

func (p *pair) commit(c *mq.Client, group string, offset int64) {
	require.NoError(p.t, c.CommitOffsets(p.t.Context(), group, offsets{{Topic: "t"}: {Offset: offset, LeaderEpoch: -1, Metadata: "m"}}))
}

// Whatever offset a group has committed, amid deleted records, markers and aborted records, it goes on with the same
// record.
func TestGapsAndPositions(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		p.create(p.Source, 1, nil)
		p.send(p.Source, append(numbered(0, 0, 2), &mq.Record{Topic: "t", Timestamp: time.UnixMilli(-1)},
			&mq.Record{Topic: "t", Key: []byte{}, Value: []byte{}, Timestamp: time.UnixMilli(0), Headers: []mq.Header{{Key: "a"}, {Key: "a", Value: []byte{}}}})...)
		_, err := p.Source.DeleteRecords(t.Context(), "t", map[int32]int64{0: 2})
		require.NoError(t, err)
		producer, err := p.Source.NewProducer(mq.ProducerConfig{TransactionalID: "x"})
		require.NoError(t, err)
		for i, outcome := range []error{nil, errors.New("abort"), nil} {
			require.ErrorIs(t, producer.Transact(t.Context(), func(tx *mq.Transaction) error {
				return errors.Join(tx.Send(numbered(0, 10*i, 10*i+2)...), producer.Flush(t.Context()), outcome)
			}), outcome)
		}
		for offset := range int64(14) {
			p.commit(p.Source, fmt.Sprint(offset), offset)
		}
		want := Summary{Topics: 1, Partitions: 1, Records: 6, Positions: 14}
		require.Equal(t, want, p.copy())
		require.Equal(t, want, p.equal())
		for offset := range 14 {
			require.Equal(t, p.read(p.Source, fmt.Sprint(offset)), p.read(p.Target, fmt.Sprint(offset)), offset)
		}
		require.Zero(t, p.copy().Records)
		require.Empty(t, p.log.String())

		p.commit(p.Target, "3", 5)
		p.copy()
		require.Contains(t, p.log.String(), "not moved back")
		p.fails(Verify, `group "3" is at offset 5 of t/0 in the target; its place in the source is offset 1 there`)
	})
}

func TestSettings(t *testing.T) {
	strict := mq.Config{Properties: map[string]string{"log.message.timestamp.difference.max.ms": "1000"}}
	withPair(t, mq.Config{LogRetention: -1}, strict, func(t *testing.T, p *pair) {
		p.create(p.Source, 1, map[string]string{"message.timestamp.type": "LogAppendTime", "max.message.bytes": "2000", "min.insync.replicas": "3"})
		for round := range 2 {
			p.send(p.Source, numbered(0, 0, 150)...)
			p.send(p.Source, &mq.Record{Topic: "t", Value: make([]byte, 20_000)}) // fits only when compressed
			p.send(p.Source, numbered(0, 0, 150)...)
			testwait.Sleep(3 * time.Second)
			require.EqualValues(t, 301, p.copy().Records, round)
			p.equal()
		}
		has, err := describeSettings(t.Context(), p.Target, "t")
		require.NoError(t, err)
		said := map[string]string{}
		for name, e := range has {
			if isTopicOverride(e) {
				said[name] = e.Value
			}
		}
		require.Equal(t, map[string]string{"message.timestamp.type": "LogAppendTime", "max.message.bytes": "2000", "min.insync.replicas": "1", "retention.ms": "-1"}, said)
		require.NoError(t, p.Target.AlterTopicConfigs(t.Context(), "t", mq.ConfigChange{Name: "retention.ms", Delete: true}))
		synctest.Wait() // until the target's other broker has the change too
		p.fails(Verify, `retention.ms is "-1" in the source and "604800000" in the target`)
	})
}

func TestCompactedTopic(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		p.create(p.Source, 1, map[string]string{"segment.bytes": "1024"})
		p.send(p.Source, &mq.Record{Topic: "t", Key: []byte("once")}, &mq.Record{Topic: "t"})
		require.NoError(t, p.Source.AlterTopicConfigs(t.Context(), "t", mq.ConfigChange{Name: "cleanup.policy", Value: "compact"}))
		for i := range 20 {
			p.send(p.Source, numbered(0, 20*i, 20*i+20)...)
		}
		copied := p.copy()
		require.EqualValues(t, 401, copied.Records)
		require.Equal(t, []Left{{Records, "records without a key in topic t", "the topic is compacted", 1}}, copied.Left)
		p.fails(Verify, copied.Left[0].String())
		p.Accept = []Kind{Records}
		testwait.Sleep(11 * time.Second)
		sum, err := Verify(t.Context(), p.Config)
		require.NoError(t, err)
		require.EqualValues(t, 401, sum.Records+sum.Removed)
		require.Greater(t, sum.Removed, sum.Records)
		require.Greater(t, sum.Records, int64(7))
	})
}

// The copier's machine loses power again and again, while a producer writes and the topic grows.
func TestCrashes(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		rng := rand.New(rand.NewPCG(1, 2))
		p.create(p.Source, 2, nil)
		var writer sync.WaitGroup
		var stop atomic.Bool
		writer.Go(func() {
			for i := 0; !stop.Load(); i += 10 {
				p.send(p.Source, append(numbered(0, i, i+10), numbered(1, i, i+3)...)...)
				testwait.Sleep(150 * time.Millisecond)
			}
		})
		for round := range 45 {
			if round == 20 {
				require.NoError(t, p.Source.CreatePartitions(t.Context(), "t", 3))
				p.send(p.Source, numbered(2, 0, 5)...)
			}
			disk, cfg := p.FS.(*vfs.Mem), p.Config
			var ops atomic.Int32
			cfg.Follow = true
			cfg.FS = vfs.Inject(disk, func(op vfs.Op) error {
				if op.Changes() && int(ops.Add(1)) > round {
					return errors.New("no power")
				}
				return nil
			})
			_, err := Copy(t.Context(), cfg)
			require.ErrorContains(t, err, "no power")
			p.FS = disk.CrashClone(rng)
		}
		stop.Store(true)
		writer.Wait()
		last := p.copy().Records
		require.Greater(t, p.equal().Records, 2*last)
	})
}

// The target's leader has records that it has not acknowledged when the copy gives up, and shows them only later.
func TestWritesThatArriveLate(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{ZookeeperSessionTimeout: 9 * time.Second, Properties: map[string]string{"fast.failover.enable": "false"}}, func(t *testing.T, p *pair) {
		p.create(p.Source, 1, nil)
		leader := p.target.Controller()
		require.NoError(t, p.Target.CreateTopic(t.Context(), mq.TopicSpec{Name: "t", Assignment: [][]int32{{leader, 3 - leader}}}))
		p.send(p.Source, numbered(0, 0, 5)...)
		p.copy()
		p.send(p.Source, numbered(0, 5, 10)...)
		p.target.Kill(3 - leader)
		p.Timeout = 2 * time.Second
		p.fails(Copy, "no progress for 2s in writing to the target")
		p.Timeout, p.Target = time.Minute, p.target.Connect()
		require.Zero(t, p.copy().Records)
		p.equal()
	})
}

func TestOpenTransaction(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		p.create(p.Source, 1, nil)
		producer, err := p.Source.NewProducer(mq.ProducerConfig{TransactionalID: "x"})
		require.NoError(t, err)
		p.Timeout = 2 * time.Second
		require.NoError(t, producer.Transact(t.Context(), func(tx *mq.Transaction) error {
			err := errors.Join(tx.Send(numbered(0, 0, 2)...), producer.Flush(t.Context()))
			p.fails(Copy, "t/0 at offset 0 of the source, where a transaction may be open")
			return err
		}))
		require.EqualValues(t, 2, p.copy().Records)
	})
}

func TestWhatIsRefused(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		drop := func(c *mq.Client) {
			require.NoError(t, c.DeleteTopics(t.Context(), "t"))
			testwait.Sleep(time.Second)
		}
		p.fails(Copy, "no topic")
		p.create(p.Source, 1, map[string]string{"retention.ms": "999999"})
		p.send(p.Source, numbered(0, 0, 5)...)
		p.create(p.Target, 2, nil)
		p.fails(Copy, "it has 2 partitions")
		drop(p.Target)
		p.create(p.Target, 1, nil)
		p.send(p.Target, numbered(0, 0, 1)...)
		p.fails(Copy, "partition 0 has records in the target")
		p.fails(Verify, `"604800000" in the target`) // another's topic is left as it was
		drop(p.Target)
		p.copy()
		p.send(p.Target, numbered(0, 0, 1)...)
		p.fails(Copy, "partition 0 has records in the target")
		drop(p.Target)
		require.EqualValues(t, 5, p.copy().Records)
		p.send(p.Source, numbered(0, 5, 8)...)
		sum, err := Verify(t.Context(), p.Config)
		require.NoError(t, err)
		require.EqualValues(t, 3, sum.Behind)
		drop(p.Source)
		p.create(p.Source, 1, nil)
		p.fails(Copy, "created another")
		p.Source, p.Target = p.Target, p.Source
		p.fails(Copy, "name another directory")
		p.Source = p.Target
		p.fails(Copy, "the same cluster")
	})
}

// Another record lands where the journal has planned one.
func TestDifferencesAreFound(t *testing.T) {
	for says, change := range map[string]func(*mq.Record){
		"another key":       func(r *mq.Record) { r.Key = []byte{} },
		"another value":     func(r *mq.Record) { r.Value = []byte("x") },
		"another timestamp": func(r *mq.Record) { r.Timestamp = r.Timestamp.Add(time.Millisecond) },
		"other headers":     func(r *mq.Record) { r.Headers = []mq.Header{{}} },
	} {
		withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
			p.create(p.Source, 1, nil)
			p.copy()
			record := &mq.Record{Topic: "t"}
			p.send(p.Source, record)
			_, err := withCopier(t.Context(), p.Config, copying, func(_ context.Context, c *copier) error { return c.plan([]*mq.Record{record}) })
			require.NoError(t, err)
			change(record)
			p.send(p.Target, record)
			p.fails(Verify, "the record at offset 0 of the source has "+says)
			p.fails(Copy, says)
		})
	}
}

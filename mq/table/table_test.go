package table_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/table"
	"github.com/vivarium-go/vivarium/mq/typed"
)

// stage is a cluster in a bubble, for tables of numbers on the topic "t".
type stage struct {
	*testing.T
	ctx     context.Context
	cluster *mqtest.Cluster
	client  *mq.Client
}

func withStage(t *testing.T, brokers int, fn func(s *stage)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		c := mqtest.Start(t, mq.ClusterConfig{
			Brokers: brokers, Servers: 1, Logger: slog.New(slog.DiscardHandler), Broker: mq.Config{LogRetentionCheckInterval: time.Second},
		})
		fn(&stage{t, ctx, c, c.Connect()})
	})
}

// create makes the topic. With brief, compaction removes records and tombstones within seconds.
func (s *stage) create(partitions int, brief bool) {
	configs := map[string]string{"cleanup.policy": "compact"}
	if brief {
		configs["max.compaction.lag.ms"], configs["delete.retention.ms"] = "1000", "1000"
	}
	require.NoError(s, s.client.CreateTopic(s.ctx, mq.TopicSpec{Name: "t", Partitions: partitions, Configs: configs}))
}

func (s *stage) open() *table.Table[int] { return s.openWith(s.client) }

func (s *stage) openWith(client *mq.Client) *table.Table[int] {
	tb, err := table.Open(s.ctx, client, table.Config[int]{Topic: "t"})
	require.NoError(s, err)
	s.Cleanup(func() { require.NoError(s, tb.Close()) })
	return tb
}

// awaitRecords waits until compaction has left n records in the topic.
func (s *stage) awaitRecords(n int) {
	for have := -1; have != n; {
		require.NoError(s, s.ctx.Err(), "the topic has %d records", have)
		c := must(s.client.NewConsumer(mq.ConsumerConfig{Topics: []string{"t"}}))
		ctx, cancel := context.WithTimeout(s.ctx, 2*time.Second)
		have = len(maps.Collect(c.Records(ctx)))
		cancel()
		require.NoError(s, c.Close())
	}
}

// mirror applies a watch to a map, and returns a function that compares that map once the bubble is idle.
func (s *stage) mirror(tb *table.Table[int]) func(want map[string]int) {
	var mu sync.Mutex
	seen := map[string]int{}
	go func() {
		for e := range tb.Watch(s.ctx, "") {
			mu.Lock()
			seen[e.Key] = e.Value
			if e.Deleted {
				delete(seen, e.Key)
			}
			mu.Unlock()
		}
	}()
	return func(want map[string]int) {
		s.Helper()
		synctest.Wait()
		mu.Lock()
		defer mu.Unlock()
		require.Equal(s, want, seen)
		require.Equal(s, want, content(tb.List("")))
	}
}

func content(entries iter.Seq2[table.Entry[int], error]) map[string]int {
	out := map[string]int{}
	for e, err := range entries {
		check(err)
		out[e.Key] = e.Value
	}
	return out
}

func record(key, value string) *mq.Record {
	return &mq.Record{Topic: "t", Key: []byte(key), Value: []byte(value)}
}

func TestReads(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.create(8, false) // most stay empty
		tb := s.open()
		for i, key := range []string{"", "a", "ab", "b"} {
			require.NoError(s, tb.Put(s.ctx, key, i))
			require.Equal(s, i, must(tb.Get(key)))
		}
		require.Equal(s, map[string]int{"a": 1, "ab": 2}, content(tb.Range("a", "b")))
		require.Equal(s, map[string]int{"ab": 2, "b": 3}, content(tb.Range("aa", "")))
		require.Equal(s, map[string]int{"a": 1, "ab": 2}, content(tb.List("a")))

		raw := must(table.Open(s.ctx, s.client, table.Config[[]byte]{Topic: "t", Codec: typed.Bytes{}}))
		require.NoError(s, raw.Put(s.ctx, "a", nil))
		require.Empty(s, must(raw.Get("a")), "an empty value is no tombstone")
		require.NoError(s, tb.Sync(s.ctx))
		_, err := tb.Get("a")
		require.ErrorContains(s, err, `read "a" in table t: cannot decode int`)
		require.Len(s, maps.Collect(tb.List("")), 4, "a bad value does not hide the others")

		require.NoError(s, s.client.Close())
		synctest.Wait()
		_, err = raw.Get("b")
		for _, err := range []error{err, raw.Err(), raw.Sync(s.ctx), raw.Delete(s.ctx, "b"), maps.Collect(tb.Watch(s.ctx, "x"))[table.Entry[int]{}]} {
			require.ErrorIs(s, err, mq.ErrClosed)
		}
	})
}

func TestALoopSeesOneState(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		tb := s.open()
		for round := range 3 { // the later rounds change rows that an earlier loop has seen
			before := map[string]int{"a": round, "b": round, "c": round}
			for key, n := range before {
				require.NoError(s, tb.Put(s.ctx, key, n))
			}
			seen := map[string]int{}
			for e, err := range tb.List("") {
				require.NoError(s, err)
				seen[e.Key] = e.Value
				require.NoError(s, errors.Join(tb.Put(s.ctx, "b", -1), tb.Delete(s.ctx, "c"), tb.Put(s.ctx, "d", -1)))
			}
			require.Equal(s, before, seen)
			require.Equal(s, map[string]int{"a": round, "b": -1, "d": -1}, content(tb.List("")))
			require.NoError(s, tb.Delete(s.ctx, "d"))
		}
	})
}

func TestOpenRefuses(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		require.NoError(s, s.client.CreateTopic(s.ctx, mq.TopicSpec{Name: "plain"}))
		for topic, want := range map[string]string{"": "needs a Topic", "plain": `cleanup.policy is "delete"`, "a b": "INVALID_TOPIC"} {
			_, err := table.Open(s.ctx, s.client, table.Config[int]{Topic: topic})
			require.ErrorContains(s, err, want)
		}
	})
}

func TestRights(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{
			Brokers: 1, Servers: 1, Logger: slog.New(slog.DiscardHandler),
			Broker: mq.Config{Authorizer: &mq.AuthorizerConfig{AllowEveryoneIfNoACLFound: true}},
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		s := &stage{t, ctx, c, c.Connect()}
		s.create(1, false)
		allow := func(op mq.ACLOperation) {
			require.NoError(s, s.client.CreateACLs(ctx, mq.ACL{Resource: mq.ACLTopic, Name: "t", Principal: "User:ANONYMOUS", Operation: op}))
		}
		allow(mq.ACLWrite)
		require.NoError(s, must(s.client.NewProducer(mq.ProducerConfig{})).SendSync(ctx, record("a", "1")))
		_, err := table.Open(ctx, s.client, table.Config[int]{Topic: "t"})
		require.ErrorIs(s, err, mq.ErrTopicAuthorizationFailed)
		allow(mq.ACLRead)
		require.NoError(s, s.open().Put(ctx, "a", 2), "Read and Write are enough")
	})
}

func TestTransactions(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.create(2, false)
		running := s.open()
		p := must(s.client.NewProducer(mq.ProducerConfig{TransactionalID: "txn"}))
		require.NoError(s, p.Transact(s.ctx, func(tx *mq.Transaction) error { return tx.Send(record("a", "1")) }))
		want := map[string]int{"a": 1}
		require.Equal(s, want, content(s.open().List("")), "the log ends in a marker")

		abort := errors.New("abort")
		require.Equal(s, abort, p.Transact(s.ctx, func(tx *mq.Transaction) error {
			require.NoError(s, errors.Join(tx.Send(record("a", "2")), p.Flush(s.ctx)))
			require.Equal(s, want, content(s.open().List("")), "an open transaction does not hold up Open")
			short, cancel := context.WithTimeout(s.ctx, time.Second)
			defer cancel()
			require.ErrorIs(s, running.Sync(short), context.DeadlineExceeded)
			return abort
		}))
		require.NoError(s, running.Sync(s.ctx))
		require.Equal(s, want, content(running.List("")))
		require.Equal(s, want, content(s.open().List("")))
	})
}

// A table that was cut off while a tombstone came and went still loses the key.
func TestCompaction(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		tb := s.open()
		for i := range 6 {
			require.NoError(s, tb.Put(s.ctx, strconv.Itoa(i%2), i))
		}
		far := s.openWith(must(s.cluster.ConnectWith(s.ctx, mq.ClientConfig{Network: s.cluster.Network.Host("far")})))
		mirrored := s.mirror(far)
		mirrored(map[string]int{"0": 4, "1": 5})

		require.NoError(s, s.client.AlterTopicConfigs(s.ctx, "t",
			mq.ConfigChange{Name: "max.compaction.lag.ms", Value: "1000"}, mq.ConfigChange{Name: "delete.retention.ms", Value: "1000"}))
		s.cluster.Network.Partition("far", mqtest.Host(1))
		time.Sleep(16 * time.Second)
		require.Error(s, far.Err())
		require.NoError(s, tb.Delete(s.ctx, "1"))
		s.awaitRecords(1)
		want := map[string]int{"0": 4}
		require.Equal(s, want, content(s.open().List("")), "the log ends in a removed tombstone")
		require.Equal(s, 5, must(far.Get("1")))

		s.cluster.Heal()
		time.Sleep(20 * time.Second)
		require.NoError(s, far.Err())
		mirrored(want)
	})
}

func TestAddedPartitions(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.create(2, true)
		tables, want := []*table.Table[int]{s.open(), s.open()}, map[string]int{}
		mirrored := s.mirror(tables[0])
		rng := rand.New(rand.NewPCG(1, 2))
		for partitions := 3; partitions <= 6; partitions++ {
			for i := range 30 {
				tb, key := tables[i/15], strconv.Itoa(rng.IntN(12))
				if i%15 == 0 {
					require.NoError(s, tb.Sync(s.ctx))
				}
				want[key] = rng.Int()
				if rng.IntN(3) == 0 {
					delete(want, key)
					require.NoError(s, tb.Delete(s.ctx, key))
				} else {
					require.NoError(s, tb.Put(s.ctx, key, want[key]))
				}
				require.Equal(s, want, content(tb.List("")))
			}
			require.NoError(s, s.client.CreatePartitions(s.ctx, "t", partitions))
			require.Equal(s, want, content(s.open().List("")))
		}
		for key := range maps.Clone(want) {
			require.NoError(s, s.open().Delete(s.ctx, key))
		}
		s.awaitRecords(0) // no old value is left to come back
		time.Sleep(6 * time.Second)
		mirrored(map[string]int{})
	})
}

func TestDeleteBeforeAddedPartitionsAreNoticed(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.create(1, true)
		early := s.open()
		require.NoError(s, s.client.CreatePartitions(s.ctx, "t", 7))
		time.Sleep(time.Second) // the broker learns of them; the first check is later
		late := s.open()
		for i := range 4 {
			require.NoError(s, late.Put(s.ctx, strconv.Itoa(i), i))
		}
		for i := range 4 {
			require.NoError(s, early.Delete(s.ctx, strconv.Itoa(i)))
		}
		s.awaitRecords(0) // no value is left to come back
	})
}

func TestOtherProducersAfterAddedPartitions(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.create(1, false)
		tb := s.open()
		mirrored := s.mirror(tb)
		p := must(s.client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner}))
		ahead := record("ahead", "1")
		ahead.Timestamp = time.Now().Add(time.Hour)
		require.NoError(s, p.SendSync(s.ctx, record("changed", "1"), record("deleted", "1"), ahead))
		require.NoError(s, s.client.CreatePartitions(s.ctx, "t", 7))
		time.Sleep(time.Millisecond)
		changed, deleted := record("changed", "2"), record("deleted", "")
		changed.Partition, deleted.Partition, deleted.Value = 1, 2, nil
		require.NoError(s, p.SendSync(s.ctx, changed, deleted))
		time.Sleep(6 * time.Second)
		require.NoError(s, tb.Put(s.ctx, "ahead", 2))
		mirrored(map[string]int{"changed": 2, "ahead": 2})
	})
}

func TestTopicCreatedAgain(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		tb := s.open()
		mirrored := s.mirror(tb)
		require.NoError(s, tb.Put(s.ctx, "old", 1))
		require.NoError(s, s.client.DeleteTopics(s.ctx, "t"))
		time.Sleep(16 * time.Second)
		require.ErrorIs(s, tb.Err(), mq.ErrUnknownTopicOrPartition)
		s.create(1, false)
		require.NoError(s, tb.Put(s.ctx, "new", 2))
		mirrored(map[string]int{"new": 2})
	})
}

func TestLeaderChanges(t *testing.T) {
	withStage(t, 3, func(s *stage) {
		s.create(3, false)
		tb, other, want := s.open(), s.open(), map[string]int{}
		mirrored := s.mirror(other)
		for round := range 3 {
			var wg sync.WaitGroup
			for writer := range 4 {
				key := strconv.Itoa(writer)
				want[key] = 100*round + 19
				wg.Go(func() {
					for n := 100 * round; n < 100*round+20; n++ {
						err := tb.Put(s.ctx, key, n)
						if got, _ := tb.Get(key); err != nil || got != n {
							s.Errorf("put %d, got %d: %v", n, got, err)
						}
					}
				})
			}
			leader := s.cluster.Leader("t", int32(round))
			s.cluster.Kill(leader)
			wg.Wait()
			require.NoError(s, other.Sync(s.ctx))
			mirrored(want)
			s.cluster.Restart(leader)
			for p := range int32(3) {
				s.cluster.WaitInSync("t", p, 3)
			}
		}
	})
}

func TestSlowWatcher(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		tb := s.open()
		require.NoError(s, tb.Put(s.ctx, "k/gone", 0))
		ctx, cancel := context.WithTimeout(s.ctx, 10*time.Second)
		defer cancel()
		var seen []table.Entry[int]
		for e, err := range tb.Watch(ctx, "k/") {
			require.NoError(s, err)
			if seen = append(seen, e); len(seen) > 1 {
				continue
			}
			records := []*mq.Record{record("other", "0")}
			for i := range 3000 {
				records = append(records, record("k/n", fmt.Sprint(i)))
			}
			require.NoError(s, must(s.client.NewProducer(mq.ProducerConfig{})).SendSync(s.ctx, records...))
			require.NoError(s, tb.Delete(s.ctx, "k/gone"), "the table does not wait for the loop")
		}
		require.Len(s, seen, 1+1024+2)
		require.Equal(s, []table.Entry[int]{{Key: "k/n", Value: 1023}, {Key: "k/gone", Deleted: true}, {Key: "k/n", Value: 2999}}, seen[1024:])
	})
}

func TestTableThatCannotFollowIsLogged(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		var log testlog.Buffer
		client := must(s.cluster.Cluster.ConnectWith(s.ctx, mq.ClientConfig{Logger: log.Logger()}))
		defer client.Close()
		s.openWith(client)

		require.NoError(s, s.client.DeleteTopics(s.ctx, "t"))
		testwait.Sleep(time.Minute)
		require.Equal(s, 1, log.Count("serves old rows"), log.String())
	})
}

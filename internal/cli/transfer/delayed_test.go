//go:build integration

package transfer

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

func (p *pair) queue(c *mq.Client, cfg mq.QueueConfig) *mq.Queue {
	cfg.Name, cfg.Topic = "mail", "t"
	q, err := c.NewQueue(cfg)
	require.NoError(p.t, err)
	return q
}

func (p *pair) post(q *mq.Queue, delay time.Duration, values ...string) {
	var all []*mq.Message
	for _, v := range values {
		all = append(all, &mq.Message{Value: []byte(v), Delay: delay})
	}
	require.NoError(p.t, q.Send(p.t.Context(), all...))
}

// values returns the values of the topic t, from the start, or from where a group is.
func (p *pair) values(c *mq.Client, group string) (all []string) {
	for _, r := range p.records(c, group) {
		all = append(all, string(r.Value))
	}
	return all
}

func (p *pair) waiting(c *mq.Client) []mq.DelayedMessage {
	all, err := c.DelayedMessages(p.t.Context(), p.Topics)
	require.NoError(p.t, err)
	return all
}

func (p *pair) verified() Summary {
	p.t.Helper()
	sum, err := Verify(p.t.Context(), p.Config)
	require.NoError(p.t, err)
	require.Zero(p.t, sum.Behind)
	require.Zero(p.t, sum.Removed)
	return sum
}

func TestDelayedMessagesKeepTheirTime(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		p.create(p.Source, 3, nil)
		q := p.queue(p.Source, mq.QueueConfig{})
		p.copy()
		require.NoError(t, q.Send(t.Context(), &mq.Message{Key: []byte("k"), Value: []byte("later"), Subject: "s", Delay: 2 * time.Minute}))
		p.post(q, time.Second, "soon")
		testwait.Sleep(time.Minute)
		p.fails(Verify, "left behind (delayed, count 1): delayed messages for topic t: they were not copied")
		p.Accept = []Kind{Delayed}
		sum, err := Verify(t.Context(), p.Config)
		require.NoError(t, err)
		require.Len(t, sum.Left, 1)
		p.Accept = nil

		require.Equal(t, Summary{Topics: 1, Partitions: 3, Records: 1, Delayed: 1}, p.copy())
		require.Zero(t, p.copy().Delayed)
		require.Equal(t, 1, p.verified().Delayed)
		original, copied := p.waiting(p.Source)[0], p.waiting(p.Target)[0]
		require.WithinRange(t, copied.Due, original.Due, original.Due.Add(100*time.Millisecond))
		require.Equal(t, []string{"soon"}, p.values(p.Target, ""))
		testwait.Sleep(time.Minute)
		p.verified()
		delivered := p.records(p.Target, "")
		later := delivered[slices.IndexFunc(delivered, func(r *mq.Record) bool { return r.Key != nil })]
		require.Equal(t, original.Partition, later.Partition)
		require.Equal(t, []mq.Header{{Key: "vivarium.subject", Value: []byte("s")}}, later.Headers)
		require.Zero(t, p.copy().Records)
		require.ElementsMatch(t, []string{"soon", "later"}, p.values(p.Target, ""))
		require.Empty(t, p.waiting(p.Target))
		p.verified()
	})
}

// The target delivers a message while the copy pauses, and so before records that come earlier in the source.
func TestDeliveryInAnotherOrder(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		q := p.queue(p.Source, mq.QueueConfig{})
		p.post(q, 0, "a")
		p.post(q, 20*time.Second, "m")
		p.copy()
		p.post(q, 0, "m", "b") // equal to the delayed message, and early
		require.Len(t, p.receive(q, nil), 3)
		testwait.Sleep(20 * time.Second)
		p.post(q, 0, "c")
		for offset := range int64(6) {
			p.commit(p.Source, fmt.Sprint(offset), offset)
		}
		require.Empty(t, p.copy().Left)
		p.verified()
		require.Equal(t, []string{"a", "m", "b", "m", "c"}, p.values(p.Source, ""))
		require.Equal(t, []string{"a", "m", "m", "b", "c"}, p.values(p.Target, ""))
		for offset, want := range []string{"ammbc", "mmbc", "mmbc", "mmbc", "c", ""} { // a group repeats rather than misses
			require.Equal(t, want, strings.Join(p.values(p.Target, fmt.Sprint(offset)), ""), offset)
		}
		require.Equal(t, []string{"c/1", "m/1"}, p.receive(p.queue(p.Target, mq.QueueConfig{}), nil)) // a queue does neither
	})
}

// A queue with a filter reads the delayed message itself, and the repeated messages are counted.
func TestDeliveryInAnotherOrderWithFilter(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		cfg := mq.QueueConfig{Filter: mq.Filter{Subjects: []string{"wanted"}}}
		q := p.queue(p.Source, cfg)
		p.post(q, 20*time.Second, "unwanted")
		p.copy()
		require.NoError(t, q.Send(t.Context(), &mq.Message{Value: []byte("b"), Subject: "wanted"}))
		require.Len(t, p.receive(q, nil), 1)
		testwait.Sleep(20 * time.Second)
		require.Len(t, p.copy().Left, 1)
		p.fails(Verify, `(queues, count 1): the delivery state of the messages that queue "mail" reads again`)
		require.Equal(t, []string{"b/1"}, p.receive(p.queue(p.Target, cfg), nil))
	})
}

// The source moves a waiting message to another offset when most of its log has left.
func TestMovedMessageIsHandedOverOnce(t *testing.T) {
	one := mq.Config{Properties: map[string]string{"share.coordinator.state.topic.num.partitions": "1"}}
	withPair(t, one, mq.Config{}, func(t *testing.T, p *pair) {
		q := p.queue(p.Source, mq.QueueConfig{})
		p.post(q, time.Hour, "twin")
		require.Equal(t, 1, p.copy().Delayed)
		p.post(q, 2*time.Hour, "twin")
		for _, n := range []int{10_100, 1} {
			p.post(q, time.Millisecond, make([]string, n)...)
			testwait.Sleep(2 * time.Second)
		}
		require.True(t, p.waiting(p.Source)[0].Moved)
		require.Equal(t, 1, p.copy().Delayed)
		require.Zero(t, p.copy().Delayed)
		require.Equal(t, 2, p.verified().Delayed)
	})
}

func TestDelayedMessagesAfterStartingOver(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		q := p.queue(p.Source, mq.QueueConfig{})
		p.post(q, 10*time.Second, "dropped")
		p.post(q, time.Minute, "kept")
		require.Equal(t, 2, p.copy().Delayed)
		for _, state := range []vfs.FS{p.FS, vfs.NewMem()} {
			require.NoError(t, p.Target.DeleteTopics(t.Context(), "t"))
			testwait.Sleep(11 * time.Second)
			if p.FS == state {
				p.fails(Verify, "delayed messages that the target lacks: 1")
			}
			p.FS = state
			require.Equal(t, Summary{Topics: 1, Partitions: 1, Records: 1}, p.copy())
			require.Equal(t, 1, p.verified().Delayed)
		}
		testwait.Sleep(time.Minute)
		require.Zero(t, p.copy().Records)
		require.Equal(t, []string{"dropped", "kept"}, p.values(p.Target, ""))
	})
}

// The copier follows, and loses power at every kind of step, while delayed messages fall due in both clusters. Some
// are equal to one another and to plain records.
func TestDelayedMessagesThroughCrashes(t *testing.T) {
	for _, seed := range sim.Seeds(t, "0-1", "0-1") {
		withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
			p.create(p.Source, 2, nil)
			q, rng := p.queue(p.Source, mq.QueueConfig{}), rand.New(rand.NewPCG(seed, 1))
			var sent []string
			var writer sync.WaitGroup
			var stop atomic.Bool
			writer.Go(func() {
				for rng := rand.New(rand.NewPCG(seed, 2)); !stop.Load(); testwait.Sleep(time.Duration(rng.IntN(3)) * 250 * time.Millisecond) {
					value := []string{"same", fmt.Sprint(len(sent))}[rng.IntN(2)]
					p.post(q, time.Duration(rng.IntN(2)*rng.IntN(100))*250*time.Millisecond, value)
					sent = append(sent, value)
				}
			})
			handed := 0
			for range 25 {
				disk, cfg, power := p.FS.(*vfs.Mem), p.Config, rng.Int32N(80)
				var ops atomic.Int32
				cfg.Follow = rng.IntN(4) > 0
				cfg.FS = vfs.Inject(disk, func(op vfs.Op) error {
					if op.Changes() && ops.Add(1) > power {
						return errors.New("no power")
					}
					return nil
				})
				sum, err := Copy(t.Context(), cfg)
				handed += sum.Delayed
				if err != nil {
					require.ErrorContains(t, err, "no power", "seed %d", seed)
				}
				p.FS = disk.CrashClone(rng)
				testwait.Sleep(time.Duration(rng.IntN(4)) * time.Second)
			}
			stop.Store(true)
			writer.Wait()
			t.Log("seed", seed)
			require.Empty(t, p.copy().Left)
			p.verified()
			testwait.Sleep(30 * time.Second)
			require.Equal(t, slices.Sorted(slices.Values(sent)), slices.Sorted(slices.Values(p.values(p.Target, ""))))
			require.Greater(t, handed, 10)
			p.verified()
		})
	}
}

// The target delivers a message between the plan and the write of a record.
func TestDeliveryAmidWrites(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		q := p.queue(p.Source, mq.QueueConfig{})
		p.post(q, 20*time.Second, "m")
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		p.Follow = true
		var writer sync.WaitGroup
		writer.Go(func() {
			for range 100 {
				p.post(q, 0, "x")
				testwait.Sleep(250 * time.Millisecond)
			}
		})
		sum, err := Copy(ctx, p.Config)
		writer.Wait()
		require.NoError(t, err)
		require.Equal(t, Summary{Topics: 1, Partitions: 1, Records: 100, Delayed: 1}, sum)
		require.ElementsMatch(t, p.values(p.Source, ""), p.values(p.Target, ""))
		p.verified()
	})
}

// While a message waits, the target's partition may have one record that is no copy, and no more.
func TestOtherRecordsBesideDeliveries(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		q := p.queue(p.Source, mq.QueueConfig{})
		p.post(q, 20*time.Second, "removed")
		p.post(q, time.Hour, "later")
		p.copy()
		testwait.Sleep(21 * time.Second)
		_, err := p.Target.DeleteRecords(t.Context(), "t", map[int32]int64{0: 1})
		require.NoError(t, err)
		require.Zero(t, p.copy().Records)
		p.send(p.Target, numbered(0, 0, 1)...)
		require.Equal(t, 1, p.verified().Delayed)
		p.fails(Copy, "the record at offset 1 of the target is neither a copy nor a delayed message")
	})
}

// The header that names a message's origin makes one message too large for its topic.
func TestRefusedDelayedMessageIsCounted(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		p.create(p.Source, 1, map[string]string{"max.message.bytes": "1000"})
		q := p.queue(p.Source, mq.QueueConfig{})
		p.post(q, time.Minute, "small", strings.Repeat("x", 830), "small")
		sum := p.copy()
		require.Equal(t, []Left{{Delayed, "delayed messages for topic t", "the target refuses them: INVALID_RECORD", 1}}, sum.Left)
		require.Equal(t, 2, sum.Delayed)
		p.fails(Verify, "(delayed, count 1)")
		testwait.Sleep(time.Minute)
		require.EqualValues(t, 1, p.copy().Records)
		p.verified()
	})
}

func TestEqualMessagesAreAligned(t *testing.T) {
	var l handoverTable
	l.put(handover{ID: "first", Due: 1, Confirmed: true, Source: undelivered, Target: 5})
	l.put(handover{ID: "second", Due: 2, Source: undelivered, Target: undelivered})
	l.rematchDeliveries(map[string]*mq.DelayedMessage{"first": {}})
	require.EqualValues(t, undelivered, l.byID["first"].Target)
	require.Equal(t, &handover{ID: "second", Due: 2, Confirmed: true, Source: undelivered, Target: 5}, l.inPartition(mq.TopicPartition{}).target.deliveredAt[5])
}

// A copier died before it sent the first of two equal messages, and the target has delivered the second.
func TestDeliveryIsNotTakenForAnUnsureMessage(t *testing.T) {
	var l handoverTable
	r := &mq.Record{Offset: 5}
	l.put(handover{ID: "unsure", Digest: digestOf(r), Due: 1, Source: undelivered, Target: undelivered})
	l.put(handover{ID: "sure", Digest: digestOf(r), Due: 2, Confirmed: true, Source: undelivered, Target: undelivered})
	require.True(t, l.noteIfTargetDelivery(r))
	require.EqualValues(t, 5, l.byID["sure"].Target)
	require.False(t, l.byID["unsure"].Confirmed)
}

// A copier died before it sent a record, and the target has delivered an equal message with the same timestamp.
func TestDeliveryIsNotTakenForACopy(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		p.post(p.queue(p.Source, mq.QueueConfig{}), 20*time.Second, "same")
		p.copy()
		record := &mq.Record{Topic: "t", Value: []byte("same"), Timestamp: p.waiting(p.Target)[0].Due}
		p.send(p.Source, record)
		_, err := withCopier(t.Context(), p.Config, copying, func(_ context.Context, c *copier) error { return c.plan([]*mq.Record{record}) })
		require.NoError(t, err)
		testwait.Sleep(21 * time.Second)
		require.Equal(t, record.Timestamp, p.records(p.Target, "")[0].Timestamp)
		require.EqualValues(t, 1, p.copy().Records)
		require.Equal(t, []string{"same", "same"}, p.values(p.Target, ""))
		p.verified()
	})
}

// The target delivers a message while the copy pauses, and then gets a record with its key that is older in the source.
func TestDeliveryInAnotherOrderOfACompactedTopic(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		p.create(p.Source, 1, map[string]string{"cleanup.policy": "compact"})
		q := p.queue(p.Source, mq.QueueConfig{})
		send := func(key, value string, delay time.Duration) {
			require.NoError(t, q.Send(t.Context(), &mq.Message{Key: []byte(key), Value: []byte(value), Delay: delay}))
		}
		send("overtaken", "last", 20*time.Second)
		send("alone", "last", 20*time.Second)
		p.copy()
		send("overtaken", "first", 0)
		testwait.Sleep(21 * time.Second)
		p.copy()
		p.fails(Verify, "(records, count 1): the newest values of keys in topic t")
		send("overtaken", "last", 0)
		p.copy()
		p.verified()
	})
}

func TestSchedulesAreLeftBehindAndTheirTicksCopied(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		p.create(p.Source, 1, nil)
		q := p.queue(p.Source, mq.QueueConfig{})
		require.NoError(t, q.Send(t.Context(), &mq.Message{ID: "a", Replace: true, Delay: time.Hour}))
		require.Equal(t, 1, p.copy().Delayed)

		testwait.Sleep(10 * time.Second)
		require.NoError(t, q.Send(t.Context(),
			&mq.Message{ID: "b", Value: []byte("tick"), Repeat: &mq.Schedule{Every: time.Minute}},
			&mq.Message{ID: "a", Repeat: &mq.Schedule{Cron: "@yearly"}}))
		testwait.Sleep(2 * time.Minute)
		left := p.copy().Left
		require.Len(t, left, 1)
		require.Equal(t, Left{Delayed, `schedules for topic t ("a", "b")`, left[0].Why, 2}, left[0])
		p.fails(Verify, left[0].String())

		testwait.Sleep(2 * time.Minute)
		require.Equal(t, []string{"tick", "tick"}, p.values(p.Target, ""))
		require.Empty(t, p.waiting(p.Target), "a schedule has replaced the job that was copied")
	})
}

package coordinator_test

import (
	"encoding/binary"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/coordinator"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// counters are a small state machine: numbers by name, each a record of its newest value.
type counters struct {
	fsm.Calendar
	values  map[string]uint64
	waiting []add // oldest first
	ready   fsm.Ready
}

// add is an addition in flight to the log.
type add struct {
	id    uint64
	token fsm.Token
	name  string
	value uint64
}

// counted is the reply to an addition.
type counted struct {
	value uint64
	code  kerr.Code
}

func newCounters() *counters { return &counters{values: map[string]uint64{}} }

func (c *counters) Load(_ int64, key, value []byte) error {
	if len(value) != 8 {
		return errors.New("no number")
	}
	c.values[string(key)] = binary.BigEndian.Uint64(value)
	return nil
}

func (c *counters) Tick(int64) {}

func (c *counters) Ready() (fsm.Ready, bool) {
	rd := c.ready
	c.ready = fsm.Ready{}
	return rd, len(rd.Writes)+len(rd.Replies) > 0
}

func (c *counters) Written(id uint64, _ int64, code kerr.Code) {
	a := c.waiting[0]
	c.waiting = c.waiting[1:]
	if a.id != id {
		panic("out of order")
	}
	if code == kerr.None {
		c.values[a.name] = a.value
	}
	c.ready.Replies = append(c.ready.Replies, fsm.Reply{Token: a.token, Value: counted{a.value, code}})
}

func (c *counters) Fail(code kerr.Code) {
	for _, a := range c.waiting {
		c.ready.Replies = append(c.ready.Replies, fsm.Reply{Token: a.token, Value: counted{code: code}})
	}
}

// Add adds to a counter, behind the additions that are in flight.
func (c *counters) Add(token fsm.Token, name string, n uint64) {
	a := add{id: uint64(token), token: token, name: name, value: c.values[name] + n}
	for _, w := range c.waiting {
		if w.name == name {
			a.value = w.value + n
		}
	}
	c.waiting = append(c.waiting, a)
	record := fsm.Record{Key: []byte(name), Value: binary.BigEndian.AppendUint64(nil, a.value)}
	c.ready.Writes = append(c.ready.Writes, fsm.Write{ID: a.id, Records: []fsm.Record{record}})
}

// memoryLog is a partition in memory. The test decides when appended records count as replicated.
type memoryLog struct {
	mu       sync.Mutex
	epoch    int32
	batches  [][]byte
	end      int64
	held     bool
	pending  []func()
	guards   []uint64 // of each batch appended
	failures int      // how often reading still fails
}

func (l *memoryLog) Bounds() (start, end int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return 0, l.end
}

func (l *memoryLog) Read(dst []byte, from int64, _ int, _ int64) ([]byte, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.failures > 0 {
		l.failures--
		return dst, errors.New("disk on fire")
	}
	for _, b := range l.batches {
		if base := int64(binary.BigEndian.Uint64(b)); base >= from {
			dst = append(dst, b...)
		}
	}
	return dst, nil
}

func (l *memoryLog) Append(epoch int32, records []byte, guard uint64, done func(int64, kerr.Code)) {
	records = append([]byte(nil), records...)
	l.mu.Lock()
	defer l.mu.Unlock()
	if epoch != l.epoch {
		go done(-1, kerr.NotLeaderOrFollower)
		return
	}
	base := l.end
	binary.BigEndian.PutUint64(records, uint64(base))
	l.batches, l.guards = append(l.batches, records), append(l.guards, guard)
	l.end += int64(binary.BigEndian.Uint32(records[57:])) // how many records it has
	ack := func() { done(base, kerr.None) }
	if l.held {
		l.pending = append(l.pending, ack)
	} else {
		go ack()
	}
}

func (l *memoryLog) Replicated(_ int32, _ int64, done func(bool)) { done(true) }

func (l *memoryLog) Unreadable(error) {}

// lead begins a leader epoch.
func (l *memoryLog) lead(epoch int32) *memoryLog {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.epoch = epoch
	return l
}

// hold pauses replication, and release resumes it.
func (l *memoryLog) hold() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.held = true
}

func (l *memoryLog) release() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.held = false
	for _, ack := range l.pending {
		go ack()
	}
	l.pending = nil
}

func start(t *testing.T) *coordinator.Coordinator[*counters] {
	c := coordinator.New(coordinator.Config[*counters]{New: newCounters, Logger: slog.New(slog.DiscardHandler)})
	c.Start()
	t.Cleanup(c.Close)
	return c
}

// ask starts an addition, whose reply appears in the channel.
func ask(s *coordinator.Shard[*counters], name string, n uint64) <-chan counted {
	reply := make(chan counted, 1)
	code := coordinator.Ask(s, func(m *counters, _ int64, token fsm.Token) { m.Add(token, name, n) }, func(r counted) { reply <- r })
	if code != kerr.None {
		reply <- counted{code: code}
	}
	return reply
}

// A state machine that has nothing to do with groups is carried from leader to leader.
func TestASecondMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := start(t), &memoryLog{}
		require.Nil(t, c.Shard(3))
		c.Lead(3, log.lead(1), 1)
		synctest.Wait()
		s := c.Shard(3)
		require.Equal(t, counted{value: 5}, <-ask(s, "a", 5))
		require.Equal(t, counted{value: 7}, <-ask(s, "a", 2))

		log.hold()
		first, second := ask(s, "a", 1), ask(s, "b", 1)
		synctest.Wait()
		require.Empty(t, first, "it is not replicated yet")
		s.Do(func(m *counters, _ int64) { require.Equal(t, uint64(7), m.values["a"]) })
		log.release()
		require.Equal(t, counted{value: 8}, <-first)
		require.Equal(t, counted{value: 1}, <-second)

		next := start(t)
		next.Lead(3, log.lead(2), 2)
		synctest.Wait()
		require.Equal(t, counted{value: 9}, <-ask(next.Shard(3), "a", 1))
		late := <-ask(s, "a", 100) // the first leader has not heard yet
		require.Equal(t, kerr.NotCoordinator, late.code)
		c.Resign(3)
		synctest.Wait()
		require.Nil(t, c.Shard(3))
		require.Equal(t, counted{code: kerr.NotCoordinator}, <-ask(s, "a", 1))
		require.Equal(t, counted{value: 10}, <-ask(next.Shard(3), "a", 1))
	})
}

// Requests wait until their partition can be read, and waiting requests fail when the partition moves.
func TestLoadingAndMoving(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := start(t), &memoryLog{}
		c.Lead(0, log.lead(1), 1)
		synctest.Wait()
		require.Equal(t, counted{value: 5}, <-ask(c.Shard(0), "a", 5))

		log.failures = 1
		c.Lead(0, log.lead(2), 2)
		synctest.Wait()
		s := c.Shard(0)
		require.Equal(t, counted{code: kerr.CoordinatorLoadInProgress}, <-ask(s, "a", 1))
		s.AwaitLoad(time.Millisecond)
		require.Equal(t, kerr.CoordinatorLoadInProgress, s.Available())
		late := time.Now().Add(time.Hour) // virtual
		s.AwaitLoad(time.Hour)
		require.Zero(t, s.Available())
		require.True(t, time.Now().Before(late))
		log.hold()
		waiting := ask(s, "a", 1)
		c.Retire()
		require.Equal(t, counted{code: kerr.NotCoordinator}, <-waiting)
		c.Lead(0, log.lead(3), 3)
		synctest.Wait()
		require.Nil(t, c.Shard(0), "it has retired for good")
	})
}

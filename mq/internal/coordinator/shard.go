package coordinator

import (
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A machine is a coordinator's state for one partition of an internal topic, and does no I/O. After each call its Ready
// method returns writes to append to the partition, replies to the requests that tokens identify, and effects, which
// are any other work and go to Config.Effect. A Shard carries all these out. Its goroutine, run in log.go, loads the
// machine from the partition, and then appends the writes.

// Shard is one machine, on one partition, for one leader epoch. All methods are safe for concurrent use.
//
// Its mutex guards the machine and is never held during an append or a reply: one goroutine at a time appends the
// queued writes in order, and the goroutine that called the machine delivers the replies after unlocking.
type Shard[M fsm.Machine] struct {
	role            // the partition's log and leader epoch
	cfg             *Config[M]
	alarm           *wake.Alarm // brings the coordinator's next tick forward
	partition       int32
	appendRequested chan struct{} // tells run to append the queued writes
	done            chan struct{} // closed by Close
	loaded          chan struct{} // closed when the machine is loaded
	pausedMillis    int64         // how long the process had been paused in all at the last readClock
	builder         batch.Builder // belongs to the goroutine that is appending

	mu struct {
		sync.Mutex
		machine M
		loaded  bool
		closed  bool
		token   fsm.Token // of the latest request
		// waiting holds the callbacks of requests that await their replies.
		waiting map[fsm.Token]func(any)
		// queuedWrites holds the writes to append, oldest first.
		queuedWrites []fsm.Write
		// appending is set while a goroutine drains queuedWrites; it checks them again before it stops.
		appending bool
		// inFlight holds, in log order, the batches whose outcome the machine has not been told yet.
		inFlight []*pendingBatch
		// deferredReports wait for the machine to be loaded.
		deferredReports []func(m M, now int64)
		// effects are pending, oldest first; runningEffects is set while a goroutine runs them.
		effects        []any
		runningEffects bool
	}
}

func newShard[M fsm.Machine](cfg *Config[M], alarm *wake.Alarm, partition int32, r role) *Shard[M] {
	s := &Shard[M]{role: r, cfg: cfg, alarm: alarm, partition: partition, appendRequested: make(chan struct{}, 1), done: make(chan struct{}), loaded: make(chan struct{})}
	s.pausedMillis = cfg.Clock.Running().Paused().Milliseconds()
	s.mu.machine = cfg.New()
	s.mu.waiting = map[fsm.Token]func(any){}
	return s
}

// Epoch returns the shard's leader epoch.
func (s *Shard[M]) Epoch() int32 { return s.epoch }

// Partition returns the shard's partition index.
func (s *Shard[M]) Partition() int32 { return s.partition }

// Available returns None if the shard accepts requests, or else the error for the client.
func (s *Shard[M]) Available() kerr.Code {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.availableLocked()
}

// AwaitLoad waits, within a limit, while the machine is being loaded.
func (s *Shard[M]) AwaitLoad(limit time.Duration) {
	select {
	case <-s.loaded:
	case <-s.done:
	case <-time.After(limit):
	}
}

func (s *Shard[M]) availableLocked() kerr.Code {
	switch {
	case s.mu.closed:
		return kerr.NotCoordinator
	case !s.mu.loaded:
		return kerr.CoordinatorLoadInProgress
	}
	return kerr.None
}

// Do calls fn with the machine and the time in milliseconds, then processes Ready. On an error fn was not called.
func (s *Shard[M]) Do(fn func(m M, now int64)) kerr.Code {
	s.mu.Lock()
	if code := s.availableLocked(); code != kerr.None {
		s.mu.Unlock()
		return code
	}
	fn(s.mu.machine, s.readClock(s.mu.machine))
	s.unlockAndDeliver()
	return kerr.None
}

// readClock returns the machine's time: monotonic milliseconds, less the pauses of the process (see fsm.Pausable). It
// also tells the machine of a new pause, and how to convert its time to wall-clock dates. The caller holds mu.
func (s *Shard[M]) readClock(m M) (now int64) {
	r, paused := s.cfg.Clock.ReadPaused()
	if pausable, ok := any(m).(fsm.Pausable); ok && paused != s.pausedMillis {
		pausable.Paused(paused - s.pausedMillis)
	}
	s.pausedMillis = paused

	now = r.Steady - paused
	// The machine's time plus DateLead is the date. Its time plus SafeLead is the date by which old data may safely be
	// deleted. History has the periods in which the wall clock was behind.
	m.SetCalendar(fsm.Calendar{DateLead: r.Now - now, SafeLead: r.Safe - now, History: r.History, ReadAt: r.Now})
	return now
}

// Report is like Do for an event in the partition's log that the machine must not miss, such as a transaction's marker.
// During loading fn is deferred, and may repeat what the machine has just read. A closed shard drops fn: the next
// machine reads the log itself.
func (s *Shard[M]) Report(fn func(m M, now int64)) {
	s.mu.Lock()
	if !s.mu.closed && !s.mu.loaded {
		s.mu.deferredReports = append(s.mu.deferredReports, fn)
		s.mu.Unlock()
		return
	}
	s.mu.Unlock()
	s.Do(fn)
}

// Ask is like Do for a request with an asynchronous reply, which goes to done, on any goroutine and perhaps at once. If
// Ask returns an error, done is never called.
func Ask[R any, M fsm.Machine](s *Shard[M], request func(m M, now int64, token fsm.Token), done func(R)) kerr.Code {
	return s.Do(func(m M, now int64) { request(m, now, expectLocked(s, done)) })
}

// AskNow is like Ask for a caller that may block on the disk: it appends a batch itself if no other goroutine does.
func AskNow[R any, M fsm.Machine](s *Shard[M], request func(m M, now int64, token fsm.Token), done func(R)) kerr.Code {
	callerAppends := false
	code := s.Do(func(m M, now int64) {
		callerAppends = !s.mu.appending
		s.mu.appending = true // keeps requestAppendLocked from handing the request's writes to run
		request(m, now, expectLocked(s, done))
	})
	if callerAppends {
		s.appendQueued()
	}
	return code
}

// expectLocked returns the token for a new request, and registers done to receive its reply.
func expectLocked[R any, M fsm.Machine](s *Shard[M], done func(R)) fsm.Token {
	s.mu.token++
	s.mu.waiting[s.mu.token] = func(reply any) { done(reply.(R)) }
	return s.mu.token
}

// requestAppendLocked makes run append the queued writes, unless a goroutine is already appending.
func (s *Shard[M]) requestAppendLocked() {
	if len(s.mu.queuedWrites) > 0 && !s.mu.appending {
		s.mu.appending = true
		s.appendRequested <- struct{}{} // never blocks: run took the last signal before appending was cleared
	}
}

// unlockAndDeliver queues the machine's writes, releases the mutex, and then delivers the replies and runs the effects.
func (s *Shard[M]) unlockAndDeliver() {
	type reply struct {
		deliver func(any)
		value   any
	}

	replies := make([]reply, 0, 4)
	for rd, ok := s.mu.machine.Ready(); ok; rd, ok = s.mu.machine.Ready() {
		for _, r := range rd.Replies {
			if deliver := s.mu.waiting[r.Token]; deliver != nil {
				delete(s.mu.waiting, r.Token)
				replies = append(replies, reply{deliver, r.Value})
			}
		}
		if s.mu.closed {
			continue
		}
		s.mu.effects = append(s.mu.effects, rd.Effects...)
		if len(rd.Writes) > 0 {
			s.mu.queuedWrites = append(s.mu.queuedWrites, rd.Writes...)
			s.requestAppendLocked()
		}
	}
	if len(s.mu.waiting) > 0 {
		s.alarm.Ring() // a waiting request may depend on a timeout, so the machine needs a tick soon
	}
	s.mu.Unlock()

	for _, r := range replies {
		r.deliver(r.value)
	}
	s.runEffects()
}

// runEffects runs the pending effects, unless another call, possibly up this stack, is running them: that keeps their
// order.
func (s *Shard[M]) runEffects() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.runningEffects {
		return
	}
	s.mu.runningEffects = true
	for len(s.mu.effects) > 0 {
		effect := s.mu.effects[0]
		s.mu.effects = s.mu.effects[1:]
		s.mu.Unlock()
		s.cfg.Effect(s, effect)
		s.mu.Lock()
	}
	s.mu.runningEffects = false
}

// Close ends the shard, and tells waiting requests that the coordinator has moved. It is idempotent.
func (s *Shard[M]) Close() {
	s.mu.Lock()
	if s.mu.closed {
		s.mu.Unlock()
		return
	}
	s.mu.closed = true
	s.mu.queuedWrites = nil
	s.mu.inFlight = nil
	s.mu.deferredReports = nil
	s.mu.effects = nil
	close(s.done)
	s.mu.machine.Fail(kerr.NotCoordinator)
	s.unlockAndDeliver()
}

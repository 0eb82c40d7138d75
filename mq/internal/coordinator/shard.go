package coordinator

import (
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// Shard is one machine, on one partition, for one leader epoch. All methods are safe for concurrent use.
//
// Its mutex guards the machine and is never held while anything is appended or answered: one goroutine at a time appends what was queued, in order, and
// replies are delivered by the goroutine that called the machine, after the mutex is released.
type Shard[M fsm.Machine] struct {
	role
	cfg       *Config[M]
	alarm     *alarm
	partition int32
	wake      chan struct{}
	done      chan struct{} // closed by Close
	loaded    chan struct{} // closed when the machine is loaded
	builder   batch.Builder // belongs to the goroutine that is appending

	mu struct {
		sync.Mutex
		machine M
		loaded  bool
		closed  bool
		token   fsm.Token
		// waiting are the requests that wait for their replies.
		waiting map[fsm.Token]func(any)
		// queue are writes to be appended, oldest first.
		queue []fsm.Write
		// appending says that a goroutine takes from queue, and looks at it again afterwards.
		appending bool
		// appended are the batches that the log has not told of, and those behind them; oldest first.
		appended []*appended
		// reports wait for the machine to be loaded.
		reports []func(m M, now int64)
		// effects are to be carried out, oldest first; acting says that a goroutine is at it.
		effects []any
		acting  bool
	}
}

func newShard[M fsm.Machine](cfg *Config[M], alarm *alarm, partition int32, r role) *Shard[M] {
	s := &Shard[M]{role: r, cfg: cfg, alarm: alarm, partition: partition, wake: make(chan struct{}, 1), done: make(chan struct{}), loaded: make(chan struct{})}
	s.mu.machine, s.mu.waiting = cfg.New(), map[fsm.Token]func(any){}
	return s
}

// Epoch is the leader epoch that the shard is for.
func (s *Shard[M]) Epoch() int32 { return s.epoch }

// Partition is the number of the shard's partition.
func (s *Shard[M]) Partition() int32 { return s.partition }

// Available is None if the shard takes requests, else what a client is told.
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

// Do calls fn with the machine and the time in milliseconds, and carries out what the machine wants. If it returns another code than None it
// has not called fn.
func (s *Shard[M]) Do(fn func(m M, now int64)) kerr.Code {
	s.mu.Lock()
	if code := s.availableLocked(); code != kerr.None {
		s.mu.Unlock()
		return code
	}
	fn(s.mu.machine, time.Now().UnixMilli())
	s.unlock()
	return kerr.None
}

// Report calls fn as Do does, with what has become of the partition's records: it must not get lost. While the machine is being loaded fn waits
// for that, and may tell what the machine has just read. The next machine reads it itself, so a shard that is closed forgets fn.
func (s *Shard[M]) Report(fn func(m M, now int64)) {
	s.mu.Lock()
	if !s.mu.closed && !s.mu.loaded {
		s.mu.reports = append(s.mu.reports, fn)
		s.mu.Unlock()
		return
	}
	s.mu.Unlock()
	s.Do(fn)
}

// Ask is Do for a request whose reply comes later, perhaps at once: done is called with it, on any goroutine. If Ask returns another code than
// None, done is never called.
func Ask[R any, M fsm.Machine](s *Shard[M], request func(m M, now int64, token fsm.Token), done func(R)) kerr.Code {
	return s.Do(func(m M, now int64) { request(m, now, expectLocked(s, done)) })
}

// AskNow is Ask for a caller that may wait for the disk: unless another goroutine is appending, it appends one batch itself.
func AskNow[R any, M fsm.Machine](s *Shard[M], request func(m M, now int64, token fsm.Token), done func(R)) kerr.Code {
	mine := false
	code := s.Do(func(m M, now int64) {
		mine, s.mu.appending = !s.mu.appending, true
		request(m, now, expectLocked(s, done))
	})
	if mine {
		s.appendQueued()
	}
	return code
}

func expectLocked[R any, M fsm.Machine](s *Shard[M], done func(R)) fsm.Token {
	s.mu.token++
	s.mu.waiting[s.mu.token] = func(reply any) { done(reply.(R)) }
	return s.mu.token
}

// wakeLocked has run append what is queued, unless a goroutine is at it.
func (s *Shard[M]) wakeLocked() {
	if len(s.mu.queue) > 0 && !s.mu.appending {
		s.mu.appending = true
		s.wake <- struct{}{} // it has room: run has taken the last one before appending ended
	}
}

// unlock releases the mutex, once it has queued what the machine wants written, and then delivers the machine's replies and carries out its
// effects.
func (s *Shard[M]) unlock() {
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
			s.mu.queue = append(s.mu.queue, rd.Writes...)
			s.wakeLocked()
		}
	}
	if len(s.mu.waiting) > 0 {
		s.alarm.ring()
	}
	s.mu.Unlock()
	for _, r := range replies {
		r.deliver(r.value)
	}
	s.act()
}

// act carries out the effects that wait, unless another goroutine is at it, or this one further up: that call takes them all, so that they keep
// their order.
func (s *Shard[M]) act() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.acting {
		return
	}
	s.mu.acting = true
	for len(s.mu.effects) > 0 {
		effect := s.mu.effects[0]
		s.mu.effects = s.mu.effects[1:]
		s.mu.Unlock()
		s.cfg.Effect(s, effect)
		s.mu.Lock()
	}
	s.mu.acting = false
}

// Close ends the shard: requests that wait are told that the coordinator is elsewhere. It may be called again.
func (s *Shard[M]) Close() {
	s.mu.Lock()
	if s.mu.closed {
		s.mu.Unlock()
		return
	}
	s.mu.closed, s.mu.queue, s.mu.appended, s.mu.reports, s.mu.effects = true, nil, nil, nil, nil
	close(s.done)
	s.mu.machine.Fail(kerr.NotCoordinator)
	s.unlock()
}

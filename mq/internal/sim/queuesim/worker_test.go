package queuesim

import (
	"fmt"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/core/receive"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// worker is a process with one receiver. It does what package mq does for a receive.Receiver.
type worker struct {
	*fleet
	id      string
	core    *receive.Receiver
	started time.Duration
	crashed bool
	ticking bool
	permit  permit
	// waiting has, for each handler that waits to be woken, since when it has had no job.
	waiting []int64
}

type permit struct{ taken bool }

func (p *permit) Available() bool { return !p.taken }
func (p *permit) Release()        { p.taken = false }

func (p *permit) TryAcquire() (acquired bool) {
	acquired = !p.taken
	p.taken = true
	return acquired
}

func (f *fleet) startWorker(i int) {
	w := &worker{fleet: f, id: fmt.Sprint("worker ", f.rng.Uint32()), started: f.engine.Now()}
	handlers := 2 + f.rng.IntN(6)
	w.core = receive.New(0, receive.Config{Handlers: handlers, Concurrency: handlers, OnVivarium: true, LastTry: &w.permit})
	w.core.AddMember(0)
	f.workers[i] = w
	w.after(0, w.route)
	for range handlers {
		w.after(0, func() { w.next(f.now()) })
	}
}

func (w *worker) clock() int64 { return (w.engine.Now() - w.started).Microseconds() }

// after calls the core later, and then acts on its events.
func (w *worker) after(d time.Duration, call func()) {
	w.engine.After(d, func() {
		if w.crashed {
			return
		}
		call()
		for e := w.core.NextEvent(); e != nil; e = w.core.NextEvent() {
			w.applyEvent(*e)
		}
		if !w.ticking && !w.core.Idle() {
			w.ticking = true
			w.after(receive.TickPeriod*time.Microsecond, w.tick)
		}
	})
}

func (w *worker) applyEvent(e receive.Event) {
	switch e.Kind {
	case receive.EventOpen:
		w.connect(e.Session)
	case receive.EventSend, receive.EventWake, receive.EventWakeLater:
		w.after(time.Duration(e.After)*time.Microsecond, func() { w.sendRequests(e.Session) })
	case receive.EventWakeHandler:
		w.wakeHandlers(1)
	case receive.EventWakeHandlers:
		w.wakeHandlers(len(w.waiting))
	case receive.EventRefresh:
		w.after(10*time.Millisecond, w.route)
	case receive.EventLost:
		j := e.Lease.Handle.(*fleetJob)
		w.assert(j.runner != w, "%v loses its lock, although its worker reaches the leader in time", j)
	}
}

func (w *worker) tick() {
	w.ticking = false
	w.core.Tick(w.clock())
	for s := range w.core.Sessions() {
		w.sendRequests(s)
	}
}

func (w *worker) route() {
	var topic receive.Topic
	for _, p := range w.partitions {
		topic.Partitions = append(topic.Partitions, receive.Placement{Part: p.part, Leader: p.leader, LeaderEpoch: p.epoch})
	}
	w.core.Route(w.clock(), 0, topic)
}

func (w *worker) connect(s *receive.Session) {
	w.after(time.Duration(w.rng.IntN(100))*time.Millisecond, func() {
		s.Handle = newConnection(w, s)
		s.Connect(true)
		w.sendRequests(s)
	})
}

func (w *worker) sendRequests(s *receive.Session) {
	for req := s.NextRequest(w.clock()); req != nil; req = s.NextRequest(w.clock()) {
		s.Handle.(*connection).send(req)
	}
}

func (w *worker) disconnected(s *receive.Session) {
	s.Disconnect(w.clock(), nil)
	if !s.RemoveIfUnassigned() {
		w.connect(s)
	}
}

func (w *worker) crash() {
	w.crashed = true
	for _, c := range slices.Clone(w.connections) {
		if c.worker == w {
			c.fail()
		}
	}
	for _, j := range w.jobs {
		if j.runner == w {
			j.runner = nil
		}
	}
}

func (w *worker) hasBeenIdleFor(millis int64) bool {
	return slices.ContainsFunc(w.waiting, func(since int64) bool { return w.now()-since >= millis })
}

func (w *worker) wakeHandlers(n int) {
	n = min(n, len(w.waiting))
	for _, freeSince := range w.waiting[:n] {
		w.after(0, func() {
			w.core.EndIdle(w.clock())
			w.next(freeSince)
		})
	}
	w.waiting = w.waiting[n:]
}

// next lets a free handler run a job, or wait.
func (w *worker) next(freeSince int64) {
	l, wait := w.core.Next(w.clock())
	if l == nil {
		w.assert(wait == receive.WaitIdle, "a handler is told %d", wait)
		w.core.BeginIdle(w.clock())
		w.waiting = append(w.waiting, freeSince)
		return
	}

	j := l.Handle.(*fleetJob)
	w.assert(j.runner == nil, "%v runs twice at a time", j)
	w.assert(l.IsLastTry() == (l.Crashes.Count() >= share.CrashesToWait), "%v runs after %d crashes", j, l.Crashes.Count())
	if l.IsLastTry() {
		w.engine.Mark("last try")
	}
	j.runner = w
	w.after(j.takes, func() {
		w.core.Settle(w.clock(), l, w.finish(j))
		w.core.HandlerReturned()
		w.next(w.now())
	})
}

func (w *worker) finish(j *fleetJob) receive.Outcome {
	j.runner = nil
	if j.failures == 0 {
		j.done = true
		return receive.Outcome{Kind: share.Accept}
	}
	const backoff = 300
	j.failures--
	j.available = w.now() + backoff
	return receive.Outcome{Kind: share.Release, Remark: share.Remark{Wait: backoff}, Failed: true}
}

package queuesim

import (
	"fmt"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/client/receive"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// worker is a process with one receiver. It does what package mq does for a receive.Receiver.
type worker struct {
	*fleet
	id      string
	core    *receive.Receiver
	started time.Duration
	stage   stage
	ticking bool
	permit  permit
	running int // jobs
	// limitedAt is when the worker last ran as many jobs as InFlightMax or Credit allow.
	limitedAt int64
	waiting   []waitingHandler
}

type stage uint8

const (
	receiving stage = iota
	draining
	closing
	crashed
)

// waitingHandler is a handler that waits to be woken.
type waitingHandler struct {
	freeSince int64
	idle      bool // otherwise the worker is at its limit of unsettled jobs
}

type permit struct{ taken bool }

func (p *permit) Available() bool { return !p.taken }
func (p *permit) Release()        { p.taken = false }

func (p *permit) TryAcquire() (acquired bool) {
	acquired = !p.taken
	p.taken = true
	return acquired
}

func (f *fleet) startWorker() *worker {
	w := &worker{fleet: f, id: fmt.Sprint("worker ", f.rng.Uint32()), started: f.engine.Now()}
	if sim.Chance(f.rng, 0.3) { // the client is older than its receiver, and than any suspect's wait
		w.started -= time.Hour
	}
	cfg := f.cfg.receiver
	cfg.LastTry = &w.permit
	w.core = receive.New(w.clock(), cfg)
	for range f.cfg.priorities {
		w.core.AddMember(w.clock())
	}

	w.after(0, w.route)
	for range cfg.Handlers {
		w.after(0, func() { w.next(f.now()) })
	}
	return w
}

func (w *worker) clock() int64 { return (w.engine.Now() - w.started).Microseconds() }

// after calls the core later, and then acts on its events.
func (w *worker) after(d time.Duration, call func()) {
	w.engine.After(d, func() {
		if w.stage == crashed {
			return
		}
		call()
		w.closeIfDrained()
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
	topics := make([]receive.Topic, w.cfg.priorities)
	for _, p := range w.partitions {
		topic := &topics[p.priority]
		topic.Partitions = append(topic.Partitions, receive.Placement{Part: p.part, Leader: p.leader, LeaderEpoch: p.epoch})
	}
	for priority, topic := range topics {
		w.core.Route(w.clock(), priority, topic)
	}
}

func (w *worker) connect(s *receive.Session) {
	w.after(time.Duration(w.rng.IntN(100))*time.Millisecond, func() {
		if w.stage == closing {
			return
		}
		s.Handle = newConnection(w, s)
		s.Connect(true)
		w.sendRequests(s)
	})
}

func (w *worker) sendRequests(s *receive.Session) {
	for req := s.NextRequest(w.clock()); req != nil; req = s.NextRequest(w.clock()) {
		s.Handle.(*connection).send(req)
	}
	if s.Closed() {
		s.Handle.(*connection).end()
		s.Disconnect(w.clock(), nil)
	}
}

func (w *worker) disconnected(s *receive.Session) {
	s.Disconnect(w.clock(), nil)
	if !s.RemoveIfUnassigned() {
		w.connect(s)
	}
}

// drain is what Shutdown does, and the end of the context of Receive.
func (w *worker) drain() {
	w.draining = append(w.draining, w)
	w.after(0, func() {
		w.stage = draining
		w.core.Drain()
	})
}

func (w *worker) closeIfDrained() {
	if !w.core.Drained() {
		return
	}
	w.assert(w.running == 0, "a worker closes with %d running jobs", w.running)
	w.stage = closing
	w.core.Close(receive.Ending{})
	w.draining = slices.DeleteFunc(w.draining, func(other *worker) bool { return other == w })
	w.engine.Mark("drained")
}

func (w *worker) crash() {
	w.stage = crashed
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
	if w.atLimit() || w.now()-w.limitedAt < millis {
		return false
	}
	return slices.ContainsFunc(w.waiting, func(h waitingHandler) bool { return w.now()-h.freeSince >= millis })
}

func (w *worker) atLimit() bool {
	limit := w.cfg.receiver.InFlightMax
	return limit > 0 && w.running >= limit
}

func (w *worker) wakeHandlers(n int) {
	n = min(n, len(w.waiting))
	for _, h := range w.waiting[:n] {
		w.after(0, func() {
			if h.idle {
				w.core.EndIdle(w.clock())
			}
			w.next(h.freeSince)
		})
	}
	w.waiting = w.waiting[n:]
}

// next lets a free handler run a job, or wait.
func (w *worker) next(freeSince int64) {
	l, wait := w.core.Next(w.clock())
	switch wait {
	case receive.NoWait:
		w.start(l)
	case receive.WaitIdle:
		w.core.BeginIdle(w.clock())
		w.waiting = append(w.waiting, waitingHandler{freeSince, true})
	case receive.WaitAtLimit:
		w.assert(w.atLimit(), "a handler is stopped by a limit, beside %d running jobs", w.running)
		w.waiting = append(w.waiting, waitingHandler{freeSince, false})
	default:
		w.assert(wait == receive.Stopped && w.stage != receiving, "a handler is told %d", wait)
	}
}

func (w *worker) start(l *receive.Lease) {
	j := l.Handle.(*fleetJob)
	credit := w.cfg.receiver.Credit
	w.assert(w.stage == receiving, "%v starts in a drain", j)
	w.assert(credit == 0 || w.running < credit, "%v exceeds the credit", j)
	w.assert(j.runner == nil, "%v runs twice at a time", j)
	w.assert(j.doneBy == nil || j.doneBy.stage == crashed, "%v runs again, although the worker that finished it has not crashed", j)
	w.assert(l.IsLastTry() == (l.Crashes.Count() >= w.cfg.crashesToLastTry()), "%v runs after %d crashes", j, l.Crashes.Count())
	if l.IsLastTry() {
		w.engine.Mark("last try")
	}
	if w.onStart != nil {
		w.onStart(j)
	}
	j.runner = w
	w.running++

	takeNext := func() {
		w.core.HandlerReturned()
		w.next(w.now())
	}
	if w.cfg.iterates() {
		l.EndBody()
		w.after(0, takeNext)
	}
	w.after(j.takes, func() {
		w.core.Settle(w.clock(), l, w.finish(j))
		if !w.cfg.iterates() {
			takeNext()
		}
	})
}

func (w *worker) finish(j *fleetJob) receive.Outcome {
	if w.atLimit() {
		w.limitedAt = w.now()
	}
	w.running--
	j.runner = nil

	awaited := w.cfg.iterates() // Message.Settle waits for the broker
	if j.failures == 0 {
		j.doneBy = w
		return receive.Outcome{Kind: share.Accept, Awaited: awaited}
	}
	j.failures--
	j.available = w.now() + j.backoff
	return receive.Outcome{Kind: share.Release, Wait: j.backoff, Failed: true, Awaited: awaited}
}

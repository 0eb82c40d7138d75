package exchange

import (
	"context"
	"iter"
	"maps"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// Queues, exchanges and bindings are stored as znodes, and the catalog is this gateway's copy of them. The sweeper
// looks through the catalog for work that no client's request triggers, and starts a task for each such znode:
//
//	finding                                                       task
//	a queue's creation or deletion is unfinished after graceTime  maintainQueue finishes or undoes it
//	a shared queue is broken: a topic or its group needs repair   maintainQueue repairs it
//	a shared queue is marked Consumed, and has no consumer        maintainQueue auto-deletes it, or starts x-expires
//	a shared queue has been unused for its x-expires              maintainQueue deletes it
//	an exclusive queue has been unused for its x-expires          deleteExclusive
//	a binding is dangling: its source or destination is gone      removeDangling
//	an auto-delete exchange has lost its last binding             autoDelete
//
// A shared queue lives in topics, and an exclusive queue in the memory of the gateway that has its owner's connection.
// Consumed is set in the znode of a queue with auto-delete or x-expires when the queue gets a consumer.
//
// The sweeper is also the timer of the connections, and of the sources, which fetch a queue's messages for consumers.
// It runs every 100 ms (sweepPeriod) while anything is pending, and otherwise every five seconds (checkPeriod).

const (
	sweepPeriod = 100 * time.Millisecond
	// tasksMax is how many tasks a sweeper does at a time.
	tasksMax = 16
	// graceTime is how long a sweeper leaves a creation or a deletion to the gateway that has begun it.
	graceTime = 2 * time.Second
	// expiryLag is how long the brokers may take to make a dead letter of an expired message.
	expiryLag = 3 * time.Second
)

// sweeper does the periodic cleanup, and finishes the work of gateways that have ended. Every gateway has a sweeper,
// because an elected gateway could be the one that cannot reach the brokers. The backend's mutex guards the fields.
type sweeper struct {
	*session
	znodes  *znodeStore
	catalog *catalog
	conns   iter.Seq[*Connection]
	tasks   sweepTasks
	wake    chan struct{} // see sweepSoon

	sources map[*source]struct{} // those with a receiver
	watched map[string]struct{}  // the znodes of the queues that may need work
	// maybeDangling has the bindings that may have lost their source or destination, and the exchanges that may have
	// lost their last binding.
	maybeDangling map[znodeName]struct{}

	running   int                     // the number of tasks
	notBefore map[znodeName]time.Time // the earliest next start of each znode's task; zero while it runs

	sweptBindings, prunedCaches time.Time
}

// sweepTasks is the work that a sweeper schedules.
type sweepTasks interface {
	maintainQueue(ctx context.Context, lock *znodeLock, key string) error
	deleteExclusive(ctx context.Context, q *queue) error
	removeDangling(ctx context.Context, binding *topology.Binding) error
	autoDelete(ctx context.Context, vhost, exchange string) error
	pruneCachesLocked()
}

func newSweeper(s *session, znodes *znodeStore, catalog *catalog, conns iter.Seq[*Connection], tasks sweepTasks) *sweeper {
	return &sweeper{
		session: s, znodes: znodes, catalog: catalog, conns: conns, tasks: tasks, wake: make(chan struct{}, 1),
		sources: map[*source]struct{}{}, watched: map[string]struct{}{},
		maybeDangling: map[znodeName]struct{}{}, notBefore: map[znodeName]time.Time{},
	}
}

// watchQueueLocked has the sweeper check the queue with a znode, for as long as the queue may need work.
func (w *sweeper) watchQueueLocked(key string) { w.watched[key] = struct{}{} }

func (w *sweeper) addSourceLocked(s *source)    { w.sources[s] = struct{}{} }
func (w *sweeper) removeSourceLocked(s *source) { delete(w.sources, s) }

// sweepSoon tells the sweeper that it may have work. It does not block.
func (w *sweeper) sweepSoon() { wake.Up(w.wake) }

// run is the sweeper's goroutine.
func (w *sweeper) run() {
	for w.ctx.Err() == nil {
		w.mu.Lock()
		w.sweepOnceLocked()
		w.mu.Unlock()

		select {
		case <-w.wake:
			_ = retry.Sleep(w.ctx, sweepPeriod) // a sweep with pending work wakes itself, and would otherwise spin
		case <-time.After(checkPeriod):
		case <-w.ctx.Done():
		}
	}
}

// sweepOnceLocked does what is due. It calls sweepSoon if anything may become due within a checkPeriod.
func (w *sweeper) sweepOnceLocked() {
	for s := range w.sources {
		if s.needsSweepLocked() {
			s.sweepLocked()
			w.sweepSoon()
		}
	}

	for c := range w.conns {
		c.timeOutIncomplete() // a message of which the client has sent only a part
		// awaitsRetry says that a quota or a limit has held up the connection's deliveries.
		if c.awaitsRetry && time.Until(c.user.consumeThrottledUntil) <= 0 {
			c.awaitsRetry = false
			c.dispatchLocked()
		}
		if c.awaitsRetry || c.incompleteSince.Load() != nil {
			w.sweepSoon()
		}
	}

	// Any entry in notBefore blocks its znode's task. Remove those whose pause is over.
	maps.DeleteFunc(w.notBefore, func(_ znodeName, until time.Time) bool { return !until.IsZero() && time.Until(until) < 0 })
	w.sweepQueuesLocked()

	if time.Since(w.sweptBindings) >= time.Second {
		w.sweptBindings = time.Now()
		w.sweepBindingsLocked()
	}
	if len(w.maybeDangling) > 0 {
		w.sweepSoon()
	}

	if time.Since(w.prunedCaches) >= 2*checkPeriod {
		w.prunedCaches = time.Now()
		w.tasks.pruneCachesLocked()
	}
}

// beginLocked starts the task for a znode, unless that task runs or has just run, or tasksMax tasks are running.
func (w *sweeper) beginLocked(n znodeName, task func(context.Context) error) {
	if _, tooEarly := w.notBefore[n]; tooEarly || w.running >= tasksMax {
		return
	}

	w.running++
	w.notBefore[n] = time.Time{}
	w.goLocked(func() {
		ctx, cancel := context.WithTimeout(w.ctx, stepTimeout)
		defer cancel()
		err := task(ctx)
		w.warnOfCluster("cannot clean up a znode, and keeps trying", err, "path", w.znodes.Path(n.dir, n.name))
		w.mu.Lock()
		defer w.mu.Unlock()
		rest := sweepPeriod // the pause before this znode's next task; longer if this one has not succeeded
		e := w.catalog.entries[n.dir][n.name]
		unfinished := e != nil && e.Queue != nil && e.Queue.State != topology.Ready
		if err != nil || unfinished {
			rest = checkPeriod
		}
		w.running--
		w.notBefore[n] = time.Now().Add(rest)
	})
}

// sweepQueuesLocked starts the tasks of the watched queues that are due, and stops watching those that need none.
func (w *sweeper) sweepQueuesLocked() {
	for key := range w.watched {
		e := w.catalog.entries[topology.QueuesDir][key]
		if e == nil || e.Queue == nil {
			delete(w.watched, key)
			continue
		}
		q := w.catalog.queues[e.Queue.ID]
		needsWatching := q != nil && (q.broken || e.Queue.Consumed || q.options().ExpiresMillis != topology.None)
		switch {
		case e.Queue.State != topology.Ready || e.Queue.Closing: // unfinished; Closing begins a deletion with if-empty
			if e.olderThan(graceTime) {
				w.beginMaintenanceLocked(key)
			}
			w.sweepSoon()
		case !needsWatching:
			delete(w.watched, key)
		case q.exclusive():
			w.expireExclusiveLocked(key, q)
		case q.broken || q.lostLastConsumerLocked(e) || q.expiresWithinLocked(e, 0):
			w.beginMaintenanceLocked(key)
			w.sweepSoon()
		case q.expiresWithinLocked(e, checkPeriod):
			w.sweepSoon()
		}
	}
}

func (w *sweeper) beginMaintenanceLocked(key string) {
	w.beginLocked(znodeName{topology.QueuesDir, key}, func(ctx context.Context) error {
		return w.tasks.maintainQueue(ctx, w.znodes.lockOf(topology.QueuesDir, key), key)
	})
}

// expireExclusiveLocked applies x-expires to an exclusive queue, if this gateway has its owner.
func (w *sweeper) expireExclusiveLocked(key string, q *queue) {
	if q.owner == nil || q.consumersLocked() > 0 {
		return
	}
	left := millis(q.options().ExpiresMillis) - time.Since(q.used)
	if left < 0 {
		w.beginLocked(znodeName{topology.QueuesDir, key}, func(ctx context.Context) error { return w.tasks.deleteExclusive(ctx, q) })
	}
	if left < checkPeriod {
		w.sweepSoon()
	}
}

// lostLastConsumerLocked reports whether a shared queue has no consumer, although its znode e is marked Consumed.
func (q *queue) lostLastConsumerLocked(e *entry) bool {
	return e.Queue.Consumed && q.consumersLocked() == 0
}

// expiresWithinLocked reports whether the x-expires of a shared queue with the znode e is counting, and ends within d.
func (q *queue) expiresWithinLocked(e *entry, d time.Duration) bool {
	if q.options().ExpiresMillis == topology.None || e.Queue.Consumed || q.consumersLocked() > 0 {
		return false
	}
	// A use of the queue rewrites its znode, but only once in a touchPeriod. So the last use may be that much more
	// recent than the znode's age suggests.
	life := millis(q.options().ExpiresMillis) + q.touchPeriod()
	if q.options().DeadLetterExchange != nil {
		// Let the messages that expire with the queue become dead letters first.
		life += expiryLag
	}
	return e.olderThan(life - d)
}

// markMaybeDanglingLocked marks the bindings and exchanges that sweepBindingsLocked must check after a znode has
// changed.
func (w *sweeper) markMaybeDanglingLocked(n znodeName, before topology.Znode) {
	if n.dir == topology.BindingsDir || n.dir == topology.ExchangesDir {
		w.maybeDangling[n] = struct{}{}
	}
	var id string // of the exchange or queue that the znode held before, if any; its bindings may dangle now
	switch {
	case before.Binding != nil:
		w.maybeDangling[znodeName{topology.ExchangesDir, topology.Key(before.Binding.VirtualHost, before.Binding.Source)}] = struct{}{}
	case before.Exchange != nil:
		id = before.Exchange.ID
	case before.Queue != nil:
		id = before.Queue.ID
	}
	for _, binding := range w.catalog.table.Bindings(id) {
		w.maybeDangling[znodeName{topology.BindingsDir, binding.Znode()}] = struct{}{}
	}
}

// sweepBindingsLocked removes the bindings whose source or destination is gone, and the auto-delete exchanges that have
// lost their last binding.
func (w *sweeper) sweepBindingsLocked() {
	for n := range w.maybeDangling {
		e := w.catalog.entries[n.dir][n.name]
		wasBound := e != nil && e.Exchange != nil && e.Exchange.Bound // set only for an auto-delete exchange
		switch {
		case e != nil && e.Binding != nil && w.catalog.deletedEndLocked(e.Binding) != "":
			w.beginLocked(n, func(ctx context.Context) error { return w.tasks.removeDangling(ctx, e.Binding) })
		case wasBound && !w.catalog.table.IsSource(e.Exchange):
			w.beginLocked(n, func(ctx context.Context) error {
				return w.tasks.autoDelete(ctx, e.Exchange.VirtualHost, e.Exchange.Name)
			})
		default:
			delete(w.maybeDangling, n)
		}
	}
}

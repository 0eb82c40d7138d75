package exchange

import (
	"context"
	"maps"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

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
	b         *backend
	running   int
	notBefore map[znodeName]time.Time // the earliest next start of each znode's task; zero while it runs

	sweptBindings, prunedCaches time.Time
}

// sweepSoon tells the sweeper that it may have work. It does not block.
func (b *backend) sweepSoon() { wake.Up(b.sweepWake) }

// sweep runs sweepOnceLocked in each sweepPeriod while there is work, and otherwise in each checkPeriod.
func (b *backend) sweep() {
	w := &sweeper{b: b, notBefore: map[znodeName]time.Time{}}
	for b.ctx.Err() == nil {
		b.mu.Lock()
		w.sweepOnceLocked()
		b.mu.Unlock()

		select {
		case <-b.sweepWake:
			_ = retry.Sleep(b.ctx, sweepPeriod)
		case <-time.After(checkPeriod):
		case <-b.ctx.Done():
		}
	}
}

// sweepOnceLocked does what is due. It calls sweepSoon if anything may become due within a checkPeriod.
func (w *sweeper) sweepOnceLocked() {
	b := w.b
	for s := range b.mu.sources {
		if !s.needsNoSweepLocked() {
			s.releaseUnusedLocked()
			b.sweepSoon()
		}
	}

	for c := range b.mu.conns {
		c.timeOutIncomplete()
		if c.throttled && time.Until(c.user.consumedUntil) <= 0 {
			c.throttled = false
			c.dispatchLocked()
		}
		if c.throttled || c.incompleteSince.Load() != nil {
			b.sweepSoon()
		}
	}

	maps.DeleteFunc(w.notBefore, func(_ znodeName, until time.Time) bool { return !until.IsZero() && time.Until(until) < 0 })
	w.sweepQueuesLocked()

	if time.Since(w.sweptBindings) >= time.Second {
		w.sweptBindings = time.Now()
		w.sweepBindingsLocked()
	}
	if len(b.mu.maybeDangling) > 0 {
		b.sweepSoon()
	}

	if time.Since(w.prunedCaches) >= 2*checkPeriod {
		w.prunedCaches = time.Now()
		b.pruneCachesLocked()
	}
}

// beginLocked starts the task for a znode, unless that task runs or has just run, or tasksMax tasks are running.
func (w *sweeper) beginLocked(n znodeName, task func(context.Context) error) {
	b := w.b
	if _, tooEarly := w.notBefore[n]; tooEarly || w.running >= tasksMax {
		return
	}

	w.running = w.running + 1
	w.notBefore[n] = time.Time{}
	b.goLocked(func() {
		ctx, cancel := context.WithTimeout(b.ctx, stepTimeout)
		defer cancel()
		err := task(ctx)
		b.warnOfCluster("cannot clean up a znode, and keeps trying", err, "path", b.znodes.Path(n.dir, n.name))
		b.mu.Lock()
		defer b.mu.Unlock()
		rest := sweepPeriod
		e := b.mu.znodes[n.dir][n.name]
		unfinished := e != nil && e.Queue != nil && e.Queue.State != topology.Ready
		if err != nil || unfinished {
			rest = checkPeriod
		}
		w.running = w.running - 1
		w.notBefore[n] = time.Now().Add(rest)
	})
}

func (w *sweeper) sweepQueuesLocked() {
	b := w.b
	for key := range b.mu.watched {
		e := b.mu.znodes[topology.QueuesDir][key]
		if e == nil || e.Queue == nil {
			delete(b.mu.watched, key)
			continue
		}
		n := znodeName{topology.QueuesDir, key}
		q := b.mu.queues[e.Queue.ID]
		needsWatching := func() bool { return q.broken || e.Queue.Consumed || q.options().ExpiresMillis != topology.None }
		var due, dueSoon bool
		task := func(ctx context.Context) error { return b.maintainQueue(ctx, b.lockOf(topology.QueuesDir, key), key) }
		switch {
		case e.Queue.State != topology.Ready || e.Queue.Closing:
			due = e.olderThan(graceTime)
			dueSoon = true
		case q == nil || !needsWatching():
			delete(b.mu.watched, key)
		case !q.exclusive():
			due = q.broken || q.dueLocked(e, 0)
			dueSoon = q.dueLocked(e, checkPeriod)
		case q.owner != nil && q.consumersLocked() == 0:
			left := millis(q.options().ExpiresMillis) - time.Since(q.used)
			due, dueSoon = left < 0, left < checkPeriod
			task = func(ctx context.Context) error { return b.deleteQueue(ctx, nil, q) }
		}

		if due {
			w.beginLocked(n, task)
		}
		if due || dueSoon {
			b.sweepSoon()
		}
	}
}

// dueLocked reports whether a shared queue with auto-delete or x-expires has lost its last consumer, or expires within
// some time.
func (q *queue) dueLocked(e *entry, within time.Duration) bool {
	if (!e.Queue.Consumed && q.options().ExpiresMillis == topology.None) || q.consumersLocked() > 0 {
		return false
	}
	life := millis(q.options().ExpiresMillis) + q.touchPeriod()
	if q.options().DeadLetterExchange != nil {
		life += expiryLag
	}
	return e.Queue.Consumed || e.olderThan(life-within)
}

// maintainQueue does what is due for the shared queue with a znode. The caller may have taken its lock already.
func (b *backend) maintainQueue(ctx context.Context, lock *znodeLock, key string) error {
	return b.changeUnder(ctx, lock, topology.QueuesDir, key, func(lock *znodeLock, e *entry) error {
		if e == nil || e.Queue == nil || e.Queue.Topic == "" {
			return nil
		}
		def := *e.Queue
		if def.State != topology.Ready {
			return b.finishStateChange(ctx, &def)
		} else if def.Closing { // its deleter has lost the lock
			def.Closing = false
			return b.setState(def, topology.Ready)
		}
		b.mu.Lock()
		q := b.mu.queues[def.ID]
		due := q != nil && q.dueLocked(e, 0)
		broken := q != nil && q.broken
		if broken {
			q.broken = false
		}
		b.mu.Unlock()
		switch {
		case due && def.Consumed && !def.AutoDelete:
			def.Consumed = false
			return b.setState(def, topology.Ready)
		case due:
			return b.deleteQueue(ctx, lock, q)
		case broken:
			return q.provision(ctx)
		}
		return nil
	})
}

// finishStateChange finishes the creation or the deletion of a shared queue. The caller holds the lock of its znode.
func (b *backend) finishStateChange(ctx context.Context, def *topology.Queue) error {
	if def.State != topology.Creating {
		if err := b.announce(ctx); err != nil {
			return err
		}
		return b.finishDeletion(ctx, def)
	}

	def = new(*def) // provision may change it
	switch err := b.newQueue(def, b.host(def.VirtualHost)).provision(ctx); {
	case err == nil:
		return b.setState(*def, topology.Ready)
	case AsError(err).Code == InternalError:
		return err
	}
	// The topics stay, since they may have been there before.
	return b.remove(topology.QueuesDir, topology.Key(def.VirtualHost, def.Name))
}

// markMaybeDanglingLocked marks the bindings and exchanges that sweepBindingsLocked must check after a znode has
// changed.
func (b *backend) markMaybeDanglingLocked(n znodeName, before topology.Znode) {
	if n.dir == topology.BindingsDir || n.dir == topology.ExchangesDir {
		b.mu.maybeDangling[n] = struct{}{}
	}
	var id string
	switch {
	case before.Binding != nil:
		b.mu.maybeDangling[znodeName{topology.ExchangesDir, topology.Key(before.Binding.VirtualHost, before.Binding.Source)}] = struct{}{}
	case before.Exchange != nil:
		id = before.Exchange.ID
	case before.Queue != nil:
		id = before.Queue.ID
	}
	for _, binding := range b.mu.table.Bindings(id) {
		b.mu.maybeDangling[znodeName{topology.BindingsDir, binding.Znode()}] = struct{}{}
	}
}

// sweepBindingsLocked removes the bindings whose source or destination is gone, and the auto-delete exchanges that have
// lost their last binding.
func (w *sweeper) sweepBindingsLocked() {
	b := w.b
	for n := range b.mu.maybeDangling {
		e := b.mu.znodes[n.dir][n.name]
		wasBound := e != nil && e.Exchange != nil && e.Exchange.Bound
		switch {
		case e != nil && e.Binding != nil && b.lostEndLocked(e.Binding) != "":
			w.beginLocked(n, func(ctx context.Context) error { return b.removeDangling(ctx, e.Binding) })
		case wasBound && !b.mu.table.IsSource(e.Exchange):
			w.beginLocked(n, func(ctx context.Context) error { return b.autoDelete(ctx, e.Exchange.VirtualHost, e.Exchange.Name) })
		default:
			delete(b.mu.maybeDangling, n)
		}
	}
}

// removeDangling removes all bindings of the deleted queue or exchange that a binding refers to.
func (b *backend) removeDangling(ctx context.Context, binding *topology.Binding) error {
	if err := b.sync(ctx); err != nil {
		return err
	}
	b.mu.Lock()
	id := b.lostEndLocked(binding)
	b.mu.Unlock()
	return b.unbindAll(ctx, id)
}

// lostEndLocked returns the id of a binding's source or destination if that no longer exists, and otherwise "". It does
// not go by the table, which lacks what this gateway cannot read, and may lack a virtual host that it does not serve.
func (b *backend) lostEndLocked(binding *topology.Binding) string {
	lost := func(dir, name, id string) bool {
		key := topology.Key(binding.VirtualHost, name)
		switch e := b.mu.znodes[dir][key]; {
		case e == nil:
			return id != key // otherwise it is a built-in exchange
		case e.Exchange != nil:
			return e.Exchange.ID != id
		case e.Queue != nil:
			return e.Queue.ID != id || e.Queue.State != topology.Ready
		}
		return false
	}

	dir := topology.QueuesDir
	if binding.ToExchange {
		dir = topology.ExchangesDir
	}

	if lost(topology.ExchangesDir, binding.Source, binding.SourceID) {
		return binding.SourceID
	} else if lost(dir, binding.Destination, binding.DestinationID) {
		return binding.DestinationID
	}
	return ""
}

package replicas

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/partition"
	"github.com/vivarium-go/vivarium/mq/internal/replica"
)

// Replica is this broker's replica of one partition: its log, its replica core, and the requests that wait for either.
//
// The log's lock is held by the goroutine that changes the log, from the core's Begin to its End, also across I/O. The mutex guards the
// core and is never held across I/O; it may be taken while the log is locked, not the other way round. A change of role found under
// the mutex is applied to the log by the goroutine that locks it next, before anything else (settle).
type Replica struct {
	host    *Host
	topic   string
	key     logdir.Key
	log     *partition.Partition
	disk    atomic.Pointer[logdir.Dir] // where the log is
	logLock chan struct{}
	leads   atomic.Bool             // the core's role is Leader
	relaxed atomic.Bool             // the topic leaves acknowledged records to the page cache
	fetcher atomic.Pointer[fetcher] // that copies it, nil if none does
	used    atomic.Bool             // among the host's used
	serving atomic.Int32            // calls of AppendAlone that will tell the followers of all that is appended
	traffic trafficCounters
	// setAsideAfter ends the pause after records could not be set aside. The log's lock guards it.
	setAsideAfter time.Time

	mu struct {
		sync.Mutex
		core *replica.Replica
		// role waits to be applied to the log.
		role *replica.Role
		// applied is the role that the log is in.
		applied  replica.Role
		version  int32                   // of the partition's state, as those that watch know it
		savedMax int64                   // the high watermark on disk is no higher
		behind   bool                    // among the host's behind
		settings brokercfg.TopicSettings // what it was configured with
		replicas []int32                 // likewise: the assignment
		acks     map[uint64]ackWaiter
		token    uint64
		watchers []watcher
		closed   bool
		referred bool // consumers were sent to followers, which need to hear of the high watermark at once
		retains  bool // old records are removed
		// flushMillis is topicSettings.flushMillis; flushed is when the log was last flushed for its sake.
		flushMillis, flushed int64
	}
}

// ackWaiter is a producer that waits for its batch to be replicated.
type ackWaiter struct {
	done func(backend.AppendResult)
	res  backend.AppendResult
}

// watcher is a fetch that waits for more.
type watcher struct {
	w        backend.Watcher
	follower bool
}

// Topic returns the name of the replica's topic.
func (p *Replica) Topic() string { return p.topic }

// Key identifies the replica's partition.
func (p *Replica) Key() logdir.Key { return p.key }

// Dir returns the data directory that holds the replica.
func (p *Replica) Dir() *logdir.Dir { return p.disk.Load() }

// Log returns the replica's log, for reading. Only this package changes it.
func (p *Replica) Log() *partition.Partition { return p.log }

// Role returns the role that the core has given the replica.
func (p *Replica) Role() replica.Role {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.core.Role()
}

// Pause waits for the change of the log that is under way, and holds up further ones until resume is called.
func (p *Replica) Pause() (resume func()) {
	p.lockLog()
	return p.unlockLog
}

// lockLog locks the log, and applies a role that waits.
func (p *Replica) lockLog() {
	p.logLock <- struct{}{}
	p.settle()
}

// unlockLog unlocks the log.
func (p *Replica) unlockLog() { <-p.logLock }

// settle applies the newest role to the log. The log is locked.
func (p *Replica) settle() {
	p.mu.Lock()
	role := p.mu.role
	p.mu.role = nil
	closed := p.mu.closed
	p.mu.Unlock()
	if role == nil || closed {
		return
	}
	var err error
	switch role.Kind {
	case replica.Leader:
		err = p.beginLeading(role)
	case replica.Follower:
		err = p.log.Follow(role.Epoch)
	case replica.Waiting, replica.Failed, replica.Comparing:
		// Nothing changes the log. A waiting replica may turn out to lead this very epoch: it is elected as soon as its broker is
		// registered, and hears of its new incarnation only then.
	}
	if err != nil {
		p.host.log.Error("a change of role failed", "topic", p.topic, "partition", p.key.Index, "role", role.Kind.String(), "err", err)
	}
	p.mu.Lock()
	compared := p.mu.applied.Kind == replica.Comparing
	p.mu.applied = *role
	p.mu.Unlock()
	p.host.roleChanged(p, *role)
	if compared {
		p.host.progressed()
	}
}

// beginLeading prepares the log for a leader's epoch. The log is locked.
func (p *Replica) beginLeading(role *replica.Role) error {
	if err := p.log.StartEpoch(role.Epoch); err != nil {
		return err
	}
	if role.LogStart > p.log.LogStart() {
		if err := p.log.DeleteRecordsBefore(role.LogStart); err != nil {
			return err
		}
	}
	return p.lowerWatermark()
}

// lockSettled locks the mutex when the log is in the core's role. Until a new leader's log has begun its epoch it does not know
// where the epochs before ended, and a follower that asked would be told to throw away everything it has.
func (p *Replica) lockSettled() {
	p.mu.Lock()
	for !p.mu.closed && p.mu.applied != p.mu.core.Role() {
		p.mu.Unlock()
		p.lockLog()
		p.unlockLog()
		p.mu.Lock()
	}
}

// with calls the core under the mutex and carries out what it wants afterwards.
func (p *Replica) with(fn func(core *replica.Replica)) {
	fx := p.call(fn)
	p.carryOut(&fx)
}

// withLogLocked is with for a caller that has locked the log: a change of role is applied at once.
func (p *Replica) withLogLocked(fn func(core *replica.Replica)) {
	fx := p.call(fn)
	if fx.role {
		fx.role = false
		p.settle()
	}
	p.carryOut(&fx)
}

// withSettled is with for a call that may change the role. The log is in the new role when it returns.
func (p *Replica) withSettled(fn func(core *replica.Replica)) {
	p.lockLog()
	p.withLogLocked(fn)
	p.unlockLog()
}

// call calls the core under the mutex, unless the partition is closed, and returns what is to be carried out.
func (p *Replica) call(fn func(core *replica.Replica)) effects {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.closed {
		return effects{}
	}
	fn(p.coreLocked())
	return p.drainLocked()
}

// coreLocked returns the core, which knows what time it is.
func (p *Replica) coreLocked() *replica.Replica {
	p.mu.core.At(int(p.host.ticks.Load()))
	return p.mu.core
}

// use notes that the log is not as it was at the last checkpoint, or read.
func (p *Replica) use() {
	if !p.used.Load() && !p.used.Swap(true) {
		p.host.used.add(p)
	}
}

// synced is told by the log that more of it is on disk.
func (p *Replica) synced() {
	p.with(func(c *replica.Replica) { c.Synced(p.log.SyncedEnd()) })
}

// Fail is told by the log that it takes no more appends.
func (p *Replica) Fail(err error) {
	p.host.log.Error("a partition's log failed", "topic", p.topic, "partition", p.key.Index, "err", err)
	p.with(func(c *replica.Replica) { c.Fail() })
	if err := p.disk.Load().Distrust(); err != nil {
		p.host.log.Warn("the disk cannot be marked as failed", "err", err)
	}
	p.host.markSoon() // a note on the disk that has failed may not last
}

// lost reports whether the replica has lost its log, and with it any prospect of leading.
func (p *Replica) lost() bool { return p.Role().Kind == replica.Failed }

// verified reports whether the log has caught up with a leader, or has won a comparison, since the broker started.
func (p *Replica) verified() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.core.Verified()
}

// highWatermark is what the replica knows of the high watermark.
func (p *Replica) highWatermark() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	hw, _ := p.mu.core.HighWatermark()
	return hw
}

// close ends the replica on this broker: requests that wait for it are answered, and the log is closed, cleanly or as a crash would leave it.
func (p *Replica) close(clean bool) error {
	p.lockLog()
	defer p.unlockLog()
	p.mu.Lock()
	if p.mu.closed {
		p.mu.Unlock()
		return nil
	}
	p.mu.closed = true
	acks := p.mu.acks
	p.mu.acks = map[uint64]ackWaiter{}
	p.wakeLocked(true)
	p.mu.Unlock()
	for _, a := range acks {
		a.done(refused(kerr.NotLeaderOrFollower))
	}
	if !clean || p.disk.Load().Failure() != nil {
		p.log.Abort()
		return nil
	}
	return p.log.Close()
}

package clock

import (
	"cmp"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/pause"
	"github.com/vivarium-go/vivarium/internal/base/slowclock"
	"github.com/vivarium-go/vivarium/internal/base/wake"
)

// Reports of other clocks arrive at different moments, so their dates cannot be compared directly. A Clock compares
// levels instead. A clock's level is the date that it shows, minus this process's monotonic time (Reading.Steady),
// which starts at the machine's date. So this machine's level starts at 0, and a peer that is an hour ahead has a level
// of one hour for as long as both clocks run evenly. A level changes only when its clock steps, that is, jumps by more
// than stepMin. Two clocks agree if their levels are within tolerance.
//
// If two peers both have a level of one hour, the machine is outvoted. Its own level stays 0, but the date (Now) is
// Steady plus that hour. The vote takes three steps:
//
//  1. Hear stores the level of a peer's clock as that peer's vote. Asked then says how many peers gave none.
//  2. update counts the votes, and publishes a verdict: which level is the date, and how far deletion must lag behind
//     it.
//  3. Read applies the verdict without a lock. If the machine's clock has stepped, or the verdict is old, it first
//     calls update.

// Reading holds the times of one call of Read, in milliseconds.
type Reading struct {
	// Steady is monotonic time, for timeouts. It never steps.
	Steady int64
	// Now is the date.
	Now int64
	// Expiry is the date by which times to live end. It lags behind Now while absent peers could outvote Now.
	Expiry int64
	// Safe is the date up to which old data may be deleted. It lags as Expiry does, and also after a forward step.
	Safe int64
	// Level is the level of Now. It starts at 0, so it is the sum of the steps that Now has made. It is exactly the
	// same in all readings between two steps.
	Level int64
	// History tells which stored dates may come from a slow clock. It is nil before Resume.
	History *slowclock.History
}

// Clock tells the time by the machine's wall clock, unless the clocks of other processes outvote it.
// It is safe for concurrent use. A nil Clock reads the wall clock for all its times, which is for tools and for
// tests of single parts.
type Clock struct {
	machine *Machine
	running *pause.Clock
	log     *slog.Logger
	// Steady is originMillis at origin.
	origin       time.Time
	originMillis int64
	stepped      chan struct{}
	verdict      atomic.Pointer[verdict]

	mu struct {
		sync.Mutex
		votes
	}
}

// New returns a clock on a machine, or on that of the process if machine is nil. Expiry and Safe are 0, so that
// nothing expires, until the first call of Asked. An owner that uses neither need not call Asked.
func New(machine *Machine, log *slog.Logger) *Clock {
	c := &Clock{machine: cmp.Or(machine, Process), log: log, stepped: make(chan struct{}, 1)}
	now := c.machine.now()
	c.origin = now.Add(-time.Duration(now.Nanosecond()) % time.Millisecond) // a whole millisecond, like originMillis
	c.originMillis = now.UnixMilli() + c.machine.errorMillis.Load()
	c.mu.byPeer = map[int64]vote{}
	c.mu.absentPeers = notAsked
	c.mu.startedAt = c.originMillis
	c.recount()
	return c
}

// readMachine reads the machine's wall clock and its monotonic clock. The wall time includes the error that Machine.Set
// simulates.
func (c *Clock) readMachine() (wall, steady int64) {
	now := c.machine.now()
	return now.UnixMilli() + c.machine.errorMillis.Load(), c.originMillis + now.Sub(c.origin).Milliseconds()
}

// Read returns the time. It takes no lock and allocates nothing, unless the machine's clock has stepped or the verdict
// is due for review.
func (c *Clock) Read() Reading {
	if c == nil {
		now := time.Now().UnixMilli()
		return Reading{Steady: now, Now: now, Expiry: now, Safe: now}
	}
	for {
		v := c.verdict.Load()
		wall, steady := c.readMachine()
		machineStepped := distance(wall-steady, v.ownLevel) > stepMin
		if machineStepped || steady >= v.reviewAt {
			c.recount()
			continue
		}
		now := wall
		if v.outvoted {
			now = steady + v.level
		}
		return Reading{Steady: steady, Now: now, Expiry: max(now-v.expiryLag, 0), Safe: max(now-v.safeLag, 0), Level: v.level, History: v.history}
	}
}

// SetRunning gives the clock the detector of pauses, which may be nil. The owner calls it before it shares the clock.
func (c *Clock) SetRunning(running *pause.Clock) { c.running = running }

// Running returns the clock that leaves out the pauses of this process, such as a breakpoint. Parties within the
// process use it so that they do not time each other out.
func (c *Clock) Running() *pause.Clock {
	if c == nil {
		return nil
	}
	return c.running
}

// ReadPaused is like Read, and also returns for how many milliseconds of Steady the process was paused. It reads again
// if a pause falls between the two measurements.
func (c *Clock) ReadPaused() (_ Reading, paused int64) {
	for {
		before := c.Running().Noticed() // the sum of the known pauses; Paused also looks for a new one
		r := c.Read()
		if c.Running().Paused() == before {
			return r, before.Milliseconds()
		}
	}
}

// Now is short for Read().Now.
func (c *Clock) Now() int64 { return c.Read().Now }

// Steady is Read().Steady at half the cost.
func (c *Clock) Steady() int64 {
	if c == nil || c.machine.simulated != nil {
		return c.Read().Steady
	}
	return c.originMillis + time.Since(c.origin).Milliseconds()
}

// Earliest returns Now, unless half of the clocks show a date that is earlier by more than tolerance. Then it returns
// that date plus tolerance. It needs no call of Asked.
func (c *Clock) Earliest() int64 {
	now := c.Read()
	return min(now.Now, now.Steady+c.verdict.Load().lowerMedianLevel+tolerance)
}

// Report returns what to tell other processes: the machine's own time, even if that is outvoted.
func (c *Clock) Report() Report {
	wall, _ := c.readMachine()
	return Report{Machine: c.machine.id, Millis: wall}
}

// Hear takes a report that a peer has just made. It returns false if the peer is in this process, whose clock has only
// one vote.
func (c *Clock) Hear(peer int64, r Report) bool {
	otherProcess := r.Machine != c.machine.id
	c.update(func(v *votes, steady int64) {
		delete(v.byPeer, peer)
		if otherProcess {
			v.byPeer[peer] = vote{machine: r.Machine, level: r.Millis - steady, heardAt: steady}
		}
	})
	return otherProcess
}

// HeardWithin reports whether a peer's last report is younger than d.
func (c *Clock) HeardWithin(peer int64, d time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	p, ok := c.mu.byPeer[peer]
	return ok && c.Steady()-p.heardAt < d.Milliseconds()
}

// Asked records that all peers have been asked for their reports, and how many of them are down or silent.
func (c *Clock) Asked(absent int) {
	c.update(func(v *votes, _ int64) { v.absentPeers = absent })
}

// Compared reports whether Asked has been called.
func (c *Clock) Compared() bool {
	if c == nil {
		return true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.absentPeers > notAsked // notAsked is -1, and Asked stores a count
}

// Stepped is signalled when the machine's clock, Now or Expiry has stepped, or the History has changed. It is for one
// receiver.
func (c *Clock) Stepped() <-chan struct{} { return c.stepped }

// Offsets returns by how much the machine's clock, and those of its peers, are ahead of Now. Clocks that agree with
// Now count as 0, and such peers are left out.
func (c *Clock) Offsets() (own time.Duration, peers map[int64]time.Duration) {
	c.Read() // brings the verdict up to date
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.outvoted {
		own = roundedDuration(c.mu.ownLevel - c.mu.level)
	}
	peers = map[int64]time.Duration{}
	for peer, p := range c.mu.byPeer {
		if distance(p.level, c.mu.level) > tolerance {
			peers[peer] = roundedDuration(p.level - c.mu.level)
		}
	}
	return own, peers
}

// recount publishes a new verdict from the stored votes and the machine's present clock.
func (c *Clock) recount() { c.update(func(*votes, int64) {}) }

// update calls change under the mutex, and publishes the new verdict.
func (c *Clock) update(change func(v *votes, steady int64)) {
	c.mu.Lock()
	before := c.mu.votes
	wall, steady := c.readMachine()
	ownLevel := wall - steady
	if distance(ownLevel, before.ownLevel) <= stepMin {
		ownLevel = before.ownLevel // a smaller difference is drift
	}
	change(&c.mu.votes, steady)
	c.mu.decide(steady, ownLevel)
	c.mu.updateHistory(steady, &before.verdict)
	after := c.mu.votes
	c.verdict.Store(new(after.verdict))
	c.mu.Unlock()

	c.logChanges(&before, &after)
	stepped := after.ownLevel != before.ownLevel || after.level != before.level || after.expiryLag != before.expiryLag
	if stepped || after.history != before.history {
		wake.Up(c.stepped)
	}
}

// logChanges tells the operator what an update has changed.
func (c *Clock) logChanges(before, after *votes) {
	if after.ownLevel != before.ownLevel {
		c.log.Warn("the clock of this machine has stepped, or the machine has slept", "by", roundedDuration(after.ownLevel-before.ownLevel))
	}
	// correctionDeadline is set while Safe stays behind after a forward step that no peer has confirmed. Before the
	// first call of Asked nothing is deleted anyway, so the wait is not logged then.
	waitBegan := after.correctionDeadline != 0 && before.correctionDeadline == 0
	if waitBegan && after.absentPeers > notAsked {
		c.log.Warn("retention waits, so that the clock can be corrected first", "for", roundedDuration(correctionWait),
			"cure", "correct the machine's clock if it is wrong; otherwise the wait ends by itself")
	}
	if after.outvoted && !before.outvoted {
		c.log.Warn("the clock of this machine differs from most others, whose time is used instead", "ahead by", roundedDuration(after.ownLevel-after.level))
	} else if before.outvoted && !after.outvoted {
		c.log.Info("the clock of this machine is used again")
	}
	c.logSuspicion(&before.verdict, &after.verdict)
}

// roundedDuration converts milliseconds to whole seconds, up to the 292 years that a Duration holds.
func roundedDuration(millis int64) time.Duration {
	const most = (1<<63 - 1) / int64(time.Millisecond)
	return (time.Duration(min(max(millis, -most), most)) * time.Millisecond).Round(time.Second)
}

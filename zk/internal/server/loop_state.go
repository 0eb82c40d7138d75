package server

import (
	"math/rand/v2"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/zk/internal/digest"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/reaper"
	"github.com/vivarium-go/vivarium/zk/internal/snapshot"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/watch"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// loop is a Server plus the state that only the loop goroutine may use. Other goroutines reach its fields and methods
// only through Server.onLoop and the mailbox. Before the loop runs, the goroutine that starts the server owns it.
type loop struct {
	*Server

	// Replication.
	zab              *zab.Peer
	rand             *rand.Rand
	role             zab.Role
	lead             *leadership // nil unless this server leads, and has synchronized a quorum
	outstandingWrite *zab.Write  // the disk write in progress
	diskTaskRunning  bool        // the disk goroutine runs a task that needs the files to itself
	applied          zab.Zxid
	batch            batch // what is applied, but not yet visible to readers

	// Requests of this server's clients that go through the leader.
	requests        map[uint64]*submission // those without an outcome yet, by sequence number
	lastRequestSeq  uint64
	syncs           []pendingSync   // syncs that wait for a zxid to be applied here
	refusedForSpace []*submission   // writes that did not fit; their errors wait for the replies to earlier writes
	reconfigReplies []reconfigReply // held until a later entry proves that the reconfiguration is committed
	fence           fence           // finds out from a new leader which requests were lost, and must be sent again

	// The ensemble's configuration. The one in force is members.Active.
	pendingConfig  *membership.Membership // proposed, not known to be committed; may be nil
	reportedConfig *membership.Membership // reported by another server; may be nil or out of date
	configFlawed   bool                   // the stored text lacks election ports, or has a wildcard client address

	// A leader's work for learners that are catching up.
	historyReads    map[zab.ServerID]*zab.HistoryWanted // reads of the log, by learner; may be nil
	unsentSnapshots []*snapshot.Handle                  // offered to zab; the loop releases those that zab does not send

	digests    *digest.Checker // compares this server's tree with those of its peers
	reaper     *reaper.Reaper  // deletes expired TTL znodes and empty containers
	leases     renewer         // keeps the sessions of this server's clients alive
	snapshots  snapshotter
	spaceGuard spaceGuard // decides whether memory and disks have space for a write

	votingState   // what is known of this server's history and its peers'
	moveState     // for a move of the ensemble to new addresses
	forkState     // for copies of the history that have gone another way
	divergedState // for histories that differ between servers
	repairState   // for damaged files

	// Scheduling of the loop.
	cachedTime      stepClock
	yieldsLeft      int // for so many more iterations the loop yields the processor first, to let events accumulate
	ticker          beat.Timer
	ticks           int // the ticks for which the loop has woken up; only tests read it
	idleSleep       idleSleep
	activeSinceTick bool // something other than pings and session renewals has happened since the last tick
	hasOldVersions  bool // the tree still has superseded versions of znodes to free

	// These times are uptimes: durations since the server's start.
	sessionClockAt   time.Duration // when the clock by which sessions expire last advanced
	lastHousekeeping time.Duration
	leaderLostAt     time.Duration
	shortSleepsUntil time.Duration // the loop has woken late, and takes no long idleSleep until then
	lookingSince     time.Duration // when the current election began
	noLeaderLoggedAt time.Duration
	quotaWarnings    loglimit.Throttle
	stallWarnings    loglimit.Throttle

	// These buffers are reused to save allocations.
	proposalTxn     tree.Txn
	appliedTxn      tree.Txn
	appliedResult   tree.Result
	watchers        []*watch.Watcher[*conn]
	watchEventFrame []byte
	expiredSessions []int64
}

// stepClock reads the time at most once for each step of the loop: handling the events, writing, applying. A lone write
// asks for the time about twenty times on its way through three servers.
type stepClock struct {
	now  time.Time
	date int64 // the wall clock, in ms since 1970; 0: not read in this step
}

// read returns the time at which this step first asked.
func (c *stepClock) read() time.Time {
	if c.now.IsZero() {
		c.now = time.Now()
	}
	return c.now
}

// readDate is like read, but returns the wall clock's time in ms since 1970.
func (c *stepClock) readDate(dates *clock.Clock) int64 {
	if c.date == 0 {
		c.date = dates.Now()
	}
	return c.date
}

// invalidate ends a step, so that the next read asks for the time again.
func (c *stepClock) invalidate() { *c = stepClock{} }

// idleSleep is a run of ticks that an idle loop sleeps through. The clocks still count them, and a sleep begins only if
// no timeout can expire during it. Any event other than a ping or a session renewal ends it.
type idleSleep struct {
	until       time.Duration // the tick that ends it, as an uptime; 0: not sleeping
	ticksLeft   int           // earlier ticks that the protocol has not been told of
	touchesLeft int           // how many more times the loop may ask the leader to renew sessions without ending the sleep
}

package server

import (
	"math/rand/v2"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/clock"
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

	zab              *zab.Peer
	rand             *rand.Rand
	role             zab.Role
	outstandingWrite *zab.Write // the write in progress
	applied          zab.Zxid
	requests         map[uint64]*submission              // without an outcome yet, by seq
	seq              uint64                              // of the newest request
	syncs            []pendingSync                       // clients' syncs that wait for a zxid to be applied here
	refusedForSpace  []*submission                       // refused by the leader; they wait for earlier writes of their connections
	reconfigReplies  []reconfigReply                     // they wait for the entry after their reconfiguration
	fence            fence                               // the exchange with a leader that settles the fate of earlier requests
	lead             *leadership                         // nil unless an established leader
	pendingConfig    *membership.Membership              // proposed, not known to be committed; may be nil
	reportedConfig   *membership.Membership              // reported by another server; may be nil or out of date
	configFlawed     bool                                // the active configuration's stored text has to be corrected
	batch            batch                               // what is applied, but not yet visible to readers
	historyReads     map[zab.ServerID]*zab.HistoryWanted // log reads for learners, in the current role; may be nil
	unsentSnapshots  []*snapshot.Handle                  // given to the protocol, which may have no use for them

	digests    *digest.Checker
	reaper     *reaper.Reaper
	leases     renewer // keeps the sessions of this server's clients alive
	snapshots  snapshotter
	spaceGuard spaceGuard // decides whether memory and disks have space for a write

	votingState   // what is known of this server's history and its peers'
	moveState     // for a move of the ensemble to new addresses
	divergedState // for histories that differ between servers
	repairState   // for damaged files

	clock           stepClock
	yieldsLeft      int // iterations that will still yield first, so that more events join a batch
	ticker          beat.Timer
	ticks           int // the ticks for which the loop has woken up
	idleSleep       idleSleep
	activeSinceTick bool // an event other than a sign of life came since the last tick
	hasOldVersions  bool // the tree has more old versions to free

	diskTaskRunning bool // the disk goroutine runs a task that needs the store to itself

	// These times are uptimes: durations since the server's start.
	tickedAt         time.Duration // when the session clock last advanced
	housekeepingAt   time.Duration // when housekeep last ran
	leaderLostAt     time.Duration
	shortSleepsUntil time.Duration // the loop has woken late, and takes no long idleSleep until then
	lookingSince     time.Duration // when the current election began
	noLeaderLoggedAt time.Duration
	quotaWarnedAt    time.Duration // when an exceeded quota was last logged
	stallLogAt       time.Duration // when a stalled disk may next be logged

	// These buffers are reused to save allocations.
	txn, proposalTxn tree.Txn
	result           tree.Result
	watchers         []*watch.Watcher[*conn]
	frame            []byte // of an event
	expired          []int64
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
// no timeout can expire during it. Any event other than a sign of life ends it.
type idleSleep struct {
	until       time.Duration // the tick that ends it, as an uptime; 0: not sleeping
	ticksLeft   int           // earlier ticks that the protocol has not been told of
	touchesLeft int           // session touches that may still be sent during it
}

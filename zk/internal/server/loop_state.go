package server

import (
	"math/rand/v2"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/watch"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// loop is a server as its loop knows it. Its methods, and what it has beside the Server, belong to that goroutine: others
// reach it by Server.onLoop and the mailbox only. Before it runs, it belongs to whoever starts the server.
type loop struct {
	*Server

	peer     *zab.Peer
	rand     *rand.Rand
	role     zab.Role
	writing  *zab.Write // at the disk
	applied  zab.Zxid
	requests map[uint64]*submission // by seq: no outcome yet
	seq      uint64
	syncs    []pendingSync
	held     []heldReply
	fence    fence
	lead     *leadership // nil unless an established leader
	pending  *Membership // proposed, and not known to be agreed upon; may be nil
	told     *Membership // by another server; may be nil, or older than what is known by now
	batch    batch
	reading  map[zab.ServerID]*zab.HistoryWanted // from the log, for whom; of the present role; may be nil
	digestState
	identityState
	asideState

	ticker  beat.Timer
	ticks   int // that the loop was woken for
	rest    rest
	stirred bool // by more than signs of life, since the last tick
	unswept bool // the tree has more old versions to give up

	reaper       reaper
	quotaWarned  time.Duration // since started
	lookingSince time.Duration // since started
	tickedAt     time.Duration // since started
	waitingSaid  time.Duration // since started
	housekept    time.Duration // since started
	strandedAt   time.Duration
	appliedSince int // the last snapshot
	appliedBytes int
	purgedAt     time.Duration // since started
	snapshotting bool

	// scratch
	txn, admitting tree.Txn
	res            tree.Result
	watchers       []*watch.Watcher[*conn]
	frame          []byte // of an event
	touched        []int64
	expired        []int64
}

// rest is a run of ticks that an idle loop sleeps through. The clocks count them all the same, and a rest begins only
// if no limit can run out in it. Any event but a sign of life ends it.
type rest struct {
	until   time.Duration // since started: the tick that ends it; 0: the loop does not rest
	ticks   int           // before that one, which the protocol has not been told of
	touches int           // how often the leader may still be told of clients in it
}

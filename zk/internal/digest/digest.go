package digest

import (
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/zk/internal/logentry"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A digest is a hash of the whole tree at a zxid. A server polls the voters for their digests in two cases: when
// another server's digest differs from its own (a dispute), and before it sends a learner a snapshot. The messages of a
// poll carry the digest in Work.Seq. A poll ends in one of three ways:
//
//   - A quorum shares this server's digest. The tree is right, and the waiting learners get their snapshots.
//   - A quorum shares another digest. The tree is wrong, and the server stops.
//   - A dispute finds no quorum within Host.Timeout. The tree may be wrong, and the server stops too.

// Kept is the number of recent digests that a server remembers. It is a power of two.
const Kept = 4096

// Voters tells whose digests count. *zab.Peer implements it.
type Voters interface {
	Memberships() zab.Memberships
	Votes(zab.ServerID) bool
	Quorum(agrees func(zab.ServerID) bool) bool
}

// Host is what a Checker needs from its server.
type Host struct {
	ID         zab.ServerID
	Log        *slog.Logger
	Started    time.Time     // the origin of the Checker's times
	Timeout    time.Duration // how long a dispute may stay undecided
	Mismatches *atomic.Int64 // counts the disputes

	Voters       func() Voters
	Leads        func() bool // whether the server is an established leader
	Send         func(to zab.ServerID, w *peer.Work)
	SendSnapshot func(zab.SnapshotWanted)
	Fail         func(error) // stops the server
}

// Checker compares one server's digests with those of its peers. It is not safe for concurrent use.
type Checker struct {
	host            Host
	applied         zab.Zxid   // the zxid of the last Record
	digests         []digestAt // indexed by zxid modulo Kept; grows on demand
	poll            poll
	unanswered      map[zab.ServerID]digestAt // peers' polls about zxids that are not applied yet; may be nil
	disputeLog      loglimit.Throttle
	waitingLearners []waitingLearner // oldest first
}

// New returns a Checker that knows no digest yet.
func New(host Host) *Checker { return &Checker{host: host} }

// Reset forgets the digests and the poll, after the server has replaced its tree.
func (c *Checker) Reset() {
	clear(c.digests)
	c.poll = poll{}
}

// Applied returns the zxid that was last passed to Record.
func (c *Checker) Applied() zab.Zxid { return c.applied }

// Disputed reports whether a voter has contradicted this server's tree, and no quorum has decided yet.
func (c *Checker) Disputed() bool { return c.poll.disputed }

// Idle reports whether no poll is open and no learner waits for a snapshot.
func (c *Checker) Idle() bool { return !c.poll.open && len(c.waitingLearners) == 0 }

// All yields the remembered digests, in no particular order.
func (c *Checker) All(yield func(zab.Zxid, uint64) bool) {
	for _, d := range c.digests {
		if d.zxid != 0 && !yield(d.zxid, d.digest) {
			return
		}
	}
}

// digestAt is the digest of this server's tree at a zxid.
type digestAt struct {
	zxid   zab.Zxid
	digest uint64
}

// poll is the question whether a quorum holds the same digest at a zxid as this
// server. There is at most one at a time.
type poll struct {
	open            bool
	own             digestAt
	since           time.Duration           // when it began, counted from Host.Started
	disputed        bool                    // a voter has a different digest, so the poll has a deadline
	forgotten       bool                    // a voter no longer has its digest at own.zxid
	digests         map[zab.ServerID]uint64 // digests at own.zxid, this server's among them
	learnersCovered int                     // how many waitingLearners came before the poll, and get a snapshot by it
}

// waitingLearner is a learner that waits for this leader's tree.
type waitingLearner struct {
	zab.SnapshotWanted
	since time.Duration // when it began, counted from Host.Started
}

// unelectedSnapshotWait is how long a leader that is not yet established delays a learner's snapshot. It then sends
// the snapshot without a poll, because it may need that learner to form a quorum.
const unelectedSnapshotWait = 200 * time.Millisecond

// Record remembers the tree's digest after the entry z, which the server has just applied.
func (c *Checker) Record(z zab.Zxid, digest uint64) {
	i := int(uint64(z) % Kept)
	for len(c.digests) <= i {
		c.digests = append(c.digests, digestAt{})
	}
	c.digests[i] = digestAt{z, digest}
	c.applied = z
}

// digestOf returns this server's digest at a zxid, or false if the zxid is too old or not applied yet.
func (c *Checker) digestOf(z zab.Zxid) (digestAt, bool) {
	var d digestAt
	if i := int(uint64(z) % Kept); i < len(c.digests) {
		d = c.digests[i]
	}
	return d, d.zxid == z
}

// Compare opens a dispute if the leader's digest in an entry differs from this server's at the same zxid.
func (c *Checker) Compare(env *logentry.Envelope) {
	own, known := c.digestOf(env.DigestZxid)
	if known && own.digest != env.Digest && env.DigestZxid != 0 {
		c.dispute(own, env.Digest)
	}
}

// dispute starts a poll about a zxid at which a voter's digest differs from this server's.
func (c *Checker) dispute(own digestAt, other uint64) {
	if c.poll.open && c.poll.disputed {
		return
	}
	c.host.Mismatches.Add(1)
	if c.disputeLog.Due() {
		c.host.Log.Error("trees differ", "zxid", own.zxid, "digest", fmt.Sprintf("%016x", own.digest), "other", fmt.Sprintf("%016x", other))
	}
	c.openPoll(own, forDispute)
}

// The values of openPoll's parameter disputed.
const forDispute, forSnapshots = true, false

// openPoll asks all voters for their digests, and replaces any open poll. A dispute keeps its deadline, because
// under load voters forget old digests quickly and the poll restarts often.
func (c *Checker) openPoll(own digestAt, disputed bool) {
	since := time.Since(c.host.Started)
	if disputed && c.poll.disputed {
		since = c.poll.since
	}
	c.poll = poll{
		open: true, own: own, since: since, disputed: disputed, learnersCovered: len(c.waitingLearners),
		digests: map[zab.ServerID]uint64{c.host.ID: own.digest},
	}
	c.sendPoll()
	c.countPoll() // this server may be a quorum
}

func (c *Checker) sendPoll() {
	ms := c.host.Voters().Memberships()
	for _, config := range []*zab.Membership{ms.Active, ms.Pending} {
		if config == nil {
			continue
		}
		for _, m := range config.Members {
			if m.ID != c.host.ID && !m.Observer {
				c.host.Send(m.ID, &peer.Work{Kind: peer.WorkPoll, Zxid: c.poll.own.zxid, Seq: c.poll.own.digest})
			}
		}
	}
}

// OnWork handles a peer's poll, or its response to this server's poll.
func (c *Checker) OnWork(from zab.ServerID, w *peer.Work) {
	switch w.Kind {
	case peer.WorkPoll:
		if c.unanswered == nil {
			c.unanswered = make(map[zab.ServerID]digestAt)
		}
		c.unanswered[from] = digestAt{w.Zxid, w.Seq}
		c.AnswerPolls()
	case peer.WorkDigest:
		c.onPeerDigest(from, digestAt{w.Zxid, w.Seq})
	case peer.WorkNoDigest:
		if w.Zxid == c.poll.own.zxid {
			c.poll.forgotten = true
		}
	}
}

// AnswerPolls responds to the polls whose zxids have been applied.
func (c *Checker) AnswerPolls() {
	if len(c.unanswered) == 0 {
		return
	}
	for from, theirs := range c.unanswered {
		if theirs.zxid > c.applied {
			continue
		}
		delete(c.unanswered, from)
		own, ok := c.digestOf(theirs.zxid)
		if !ok {
			c.host.Send(from, &peer.Work{Kind: peer.WorkNoDigest, Zxid: theirs.zxid})
			continue
		}
		c.host.Send(from, &peer.Work{Kind: peer.WorkDigest, Zxid: own.zxid, Seq: own.digest})
		c.onPeerDigest(from, theirs) // a poll also tells its sender's digest
	}
}

// onPeerDigest records a peer's digest. A difference starts a dispute only if the peer is a voter.
func (c *Checker) onPeerDigest(from zab.ServerID, theirs digestAt) {
	own, ok := c.digestOf(theirs.zxid)
	if ok && own.digest != theirs.digest && c.host.Voters().Votes(from) {
		c.dispute(own, theirs.digest)
	}
	if c.poll.open && c.poll.own.zxid == theirs.zxid {
		c.poll.digests[from] = theirs.digest
		c.countPoll()
	}
}

// countPoll ends the poll if a quorum shares this server's digest, and stops the server if a quorum shares another.
func (c *Checker) countPoll() {
	p := &c.poll
	agree := func(digest uint64) bool {
		return c.host.Voters().Quorum(func(id zab.ServerID) bool { d, ok := p.digests[id]; return ok && d == digest })
	}
	if agree(p.own.digest) {
		covered := c.waitingLearners[:p.learnersCovered]
		c.waitingLearners = c.waitingLearners[p.learnersCovered:]
		c.poll = poll{}
		c.sendSnapshots(covered)
		c.OfferSnapshots() // the learners that came later need a new poll
		return
	}
	for _, d := range p.digests {
		if d != p.own.digest && agree(d) {
			c.host.Fail(fmt.Errorf("zk: tree at %v differs from a quorum's: digest %016x, not %016x", p.own.zxid, p.own.digest, d))
			return
		}
	}
}

// Tick repeats an open poll, at a newer zxid if a voter has forgotten the old one. It stops the server if a
// dispute stays undecided for Host.Timeout, because the tree may be wrong.
func (c *Checker) Tick(now time.Duration, hasLeader bool) {
	p := &c.poll
	if !p.open {
		return
	}
	if !hasLeader && len(c.waitingLearners) == 0 {
		p.since = now // postpone the deadline: the tree is unused, and the voters may be down
	}
	if own, ok := c.digestOf(c.applied); ok && p.forgotten && own.zxid > p.own.zxid {
		c.openPoll(own, p.disputed)
		return
	}
	if p.disputed && now-p.since > c.host.Timeout {
		c.host.Fail(fmt.Errorf("zk: trees at %v differ, this one's digest is %016x, and no quorum holds one of them", p.own.zxid, p.own.digest))
		return
	}
	c.sendPoll()
}

// DropWanted forgets the learners that wait for a snapshot. The server calls it when it stops leading.
func (c *Checker) DropWanted() {
	c.waitingLearners = nil
	c.poll.learnersCovered = 0
	if !c.poll.disputed {
		c.poll = poll{}
	}
}

// WantSnapshots queues the learners that are too far behind to catch up from the log.
func (c *Checker) WantSnapshots(ws []zab.SnapshotWanted) {
	for _, w := range ws {
		c.waitingLearners = append(c.waitingLearners, waitingLearner{w, time.Since(c.host.Started)})
	}
	c.OfferSnapshots()
}

// OfferSnapshots arranges for the waiting learners to get their snapshots: after a poll, or after
// unelectedSnapshotWait if this leader is not established.
func (c *Checker) OfferSnapshots() {
	if len(c.waitingLearners) == 0 || c.poll.open {
		return
	}
	switch {
	case c.host.Leads():
		own, _ := c.digestOf(c.applied)
		c.openPoll(own, forSnapshots)
	case time.Since(c.host.Started)-c.waitingLearners[0].since > unelectedSnapshotWait:
		ws := c.waitingLearners
		c.waitingLearners = nil
		c.sendSnapshots(ws)
	}
}

func (c *Checker) sendSnapshots(ws []waitingLearner) {
	for _, w := range ws {
		c.host.SendSnapshot(w.SnapshotWanted)
	}
}

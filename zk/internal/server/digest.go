package server

import (
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// This file detects a tree that a bug or bad memory has changed. The invariant is that servers with the same history
// hold the same tree (P10).
//
// Every entry carries its proposer's digest at an earlier zxid. A server with a different digest at that zxid cannot
// tell which tree is wrong, so it polls the voters. It continues if a quorum shares its digest. It stops if a quorum
// shares another digest, or if no quorum agrees in time. An established leader also polls before it sends a
// snapshot. See "Digests" in DESIGN.md.

const digestsKept = 4096 // a power of two; digests of the newest applied zxids

// digestState is the loop's state for comparing digests.
type digestState struct {
	digests    [digestsKept]digestAt
	poll       poll
	polled     map[zab.ServerID]digestAt // peers' polls about zxids that are not applied yet; may be nil
	disputedAt time.Duration             // since started, when a dispute was logged
	wanted     []wantedSnapshot          // oldest first
	taken      []*snapshotHandle         // handed to the protocol, which may have no use for them
}

// digestAt is the digest of this server's tree at a zxid.
type digestAt struct {
	zxid   zab.Zxid
	digest uint64
}

// poll is the question whether a quorum holds the same digest at a zxid as this
// server. There is at most one at a time.
type poll struct {
	open     bool
	own      digestAt
	since    time.Duration           // since started
	disputed bool                    // a voter has a different digest, so the poll has a deadline
	stale    bool                    // a voter no longer has its digest at own.zxid
	heard    map[zab.ServerID]uint64 // digests at own.zxid, this server's among them
	covers   int                     // the length of wanted when the poll began
}

// wantedSnapshot is a learner that waits for this leader's tree.
type wantedSnapshot struct {
	zab.SnapshotWanted
	since time.Duration // since started
}

// unelectedSnapshotWait is how long a leader that is not yet established delays a learner's snapshot. It then sends
// the snapshot without a poll, because it may need that learner to form a quorum.
const unelectedSnapshotWait = 200 * time.Millisecond

// noteDigest remembers the digest of what was applied last.
func (s *loop) noteDigest(z zab.Zxid, digest uint64) {
	s.digests[uint64(z)%digestsKept] = digestAt{z, digest}
}

// digestOf returns this server's digest at a zxid, or false if the zxid is too old or not applied yet.
func (s *loop) digestOf(z zab.Zxid) (digestAt, bool) {
	d := s.digests[uint64(z)%digestsKept]
	return d, d.zxid == z
}

// compareDigest compares this tree with the proposer's.
func (s *loop) compareDigest(env *envelope) {
	own := &s.digests[uint64(env.DigestZxid)%digestsKept]
	if own.digest != env.Digest && own.zxid == env.DigestZxid && env.DigestZxid != 0 {
		s.dispute(*own, env.Digest)
	}
}

// dispute starts a poll about a zxid at which a voter's digest differs from this server's.
func (s *loop) dispute(own digestAt, other uint64) {
	if s.poll.open && s.poll.disputed {
		return
	}
	s.stats.digestMismatches.Add(1)
	if now := time.Since(s.started); s.disputedAt == 0 || now-s.disputedAt > time.Second {
		s.disputedAt = now
		s.log.Error("trees differ", "zxid", own.zxid, "digest", fmt.Sprintf("%016x", own.digest), "other", fmt.Sprintf("%016x", other))
	}
	s.openPoll(own, true)
}

// openPoll asks all voters for their digests, and replaces any open poll. A dispute keeps its deadline, because
// under load voters forget old digests quickly and the poll restarts often.
func (s *loop) openPoll(own digestAt, disputed bool) {
	since := time.Since(s.started)
	if disputed && s.poll.disputed {
		since = s.poll.since
	}
	s.poll = poll{
		open: true, own: own, since: since, disputed: disputed, covers: len(s.wanted),
		heard: map[zab.ServerID]uint64{zab.ServerID(s.cfg.ID): own.digest},
	}
	s.askPoll()
	s.countPoll() // this server may be a quorum
}

func (s *loop) askPoll() {
	ms := s.peer.Memberships()
	for _, z := range []*zab.Membership{ms.Active, ms.Pending} {
		if z == nil {
			continue
		}
		for _, m := range z.Members {
			if m.ID != zab.ServerID(s.cfg.ID) && !m.Observer {
				s.sendWork(m.ID, &peerWork{Kind: workPoll, Zxid: s.poll.own.zxid, Seq: s.poll.own.digest})
			}
		}
	}
}

// onPollWork takes what another server says about its tree, or asks about this one.
func (s *loop) onPollWork(from zab.ServerID, w *peerWork) {
	switch w.Kind {
	case workPoll:
		if s.polled == nil {
			s.polled = make(map[zab.ServerID]digestAt)
		}
		s.polled[from] = digestAt{w.Zxid, w.Seq}
		s.answerPolls()
	case workDigest:
		s.hearDigest(from, digestAt{w.Zxid, w.Seq})
	case workNoDigest:
		if w.Zxid == s.poll.own.zxid {
			s.poll.stale = true
		}
	}
}

// answerPolls responds to the polls whose zxids have been applied.
func (s *loop) answerPolls() {
	for from, theirs := range s.polled {
		if theirs.zxid > s.applied {
			continue
		}
		delete(s.polled, from)
		own, ok := s.digestOf(theirs.zxid)
		if !ok {
			s.sendWork(from, &peerWork{Kind: workNoDigest, Zxid: theirs.zxid})
			continue
		}
		s.sendWork(from, &peerWork{Kind: workDigest, Zxid: own.zxid, Seq: own.digest})
		s.hearDigest(from, theirs)
	}
}

// hearDigest records a peer's digest. A difference starts a dispute only if the peer is a voter.
func (s *loop) hearDigest(from zab.ServerID, theirs digestAt) {
	own, ok := s.digestOf(theirs.zxid)
	if ok && own.digest != theirs.digest && s.peer.Votes(from) {
		s.dispute(own, theirs.digest)
	}
	if s.poll.open && s.poll.own.zxid == theirs.zxid {
		s.poll.heard[from] = theirs.digest
		s.countPoll()
	}
}

// countPoll ends the poll if a quorum shares this server's digest, and stops the server if a quorum shares another.
func (s *loop) countPoll() {
	p := &s.poll
	agree := func(digest uint64) bool {
		return s.peer.Quorum(func(id zab.ServerID) bool { d, ok := p.heard[id]; return ok && d == digest })
	}
	if agree(p.own.digest) {
		covered := s.wanted[:p.covers]
		s.wanted = s.wanted[p.covers:]
		s.poll = poll{}
		s.handOut(covered)
		s.offerSnapshots()
		return
	}
	for _, d := range p.heard {
		if d != p.own.digest && agree(d) {
			s.fail(fmt.Errorf("zk: tree at %v differs from a quorum's: digest %016x, not %016x", p.own.zxid, p.own.digest, d))
			return
		}
	}
}

// checkPoll repeats an open poll, at a newer zxid if a voter has forgotten the old one. It stops the server if a
// dispute stays undecided for twice SyncLimit, because the tree may be wrong.
func (s *loop) checkPoll(now time.Duration) {
	p := &s.poll
	if !p.open {
		return
	}
	if !s.role.Established && len(s.wanted) == 0 {
		p.since = now // nobody is served, nobody needs the tree, and nobody may be there to answer
	}
	if own, ok := s.digestOf(s.applied); ok && p.stale && own.zxid > p.own.zxid {
		s.openPoll(own, p.disputed)
		return
	}
	if p.disputed && now-p.since > 2*s.cfg.TickTime*time.Duration(s.cfg.SyncLimit) {
		s.fail(fmt.Errorf("zk: trees at %v differ, this one's digest is %016x, and no quorum holds one of them", p.own.zxid, p.own.digest))
		return
	}
	s.askPoll()
}

// dropWanted forgets learners of a leadership that has ended.
func (s *loop) dropWanted() {
	s.wanted, s.poll.covers = nil, 0
	if !s.poll.disputed {
		s.poll = poll{}
	}
}

// wantSnapshots queues the learners that are too far behind to catch up from the log.
func (s *loop) wantSnapshots(ws []zab.SnapshotWanted) {
	for _, w := range ws {
		s.wanted = append(s.wanted, wantedSnapshot{w, time.Since(s.started)})
	}
	s.offerSnapshots()
}

// offerSnapshots arranges for the waiting learners to get their snapshots: after a poll, or after
// unelectedSnapshotWait if this leader is not established.
func (s *loop) offerSnapshots() {
	switch {
	case len(s.wanted) == 0 || s.poll.open:
	case s.lead != nil:
		own, _ := s.digestOf(s.applied)
		s.openPoll(own, false)
	case time.Since(s.started)-s.wanted[0].since > unelectedSnapshotWait:
		ws := s.wanted
		s.wanted = nil
		s.handOut(ws)
	}
}

func (s *loop) handOut(ws []wantedSnapshot) {
	for _, w := range ws {
		h := s.newSnapshot(s.treeMembership(s.tree.Load()))
		s.taken = append(s.taken, h)
		s.peer.SnapshotTaken(w.To, w.Session, h)
	}
}

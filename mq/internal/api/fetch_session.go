package api

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// fetchSession is a follower's fetch session (KIP-227). A request lists only the partitions whose fetch position
// changed, and a response only those that changed on the leader. So idle partitions cost nothing.
//
// A request that names a partition opens a fetch of it. The fetch stays open, across requests, until a response has
// records, an error or a divergence for the partition (ReadResult.EndsFetch). The follower then names it again.
//
// The session watches its partitions, and lists those that change. An urgent change, such as an append, resumes the
// waiting request (fetch_session_request.go). A minor change, such as a new high watermark, waits for a response that
// is sent anyway.
//
// The leader acts on a follower's fetches, but an idle partition gets no new ones. So in two cases the session repeats
// an open fetch on the follower's behalf:
//   - The broker wants proof that its followers are still there (proveFetching).
//   - The follower has caught up outside the ISR, and only a fetch gets it in (addJoining, repeatJoining).
//
// A session lasts as long as its connection. A request holds lock until its response, and owns all fields but changed.
type fetchSession struct {
	s         *Server
	id, epoch int32         // epoch is the next request's
	lock      chan struct{} // a mutex: a send locks, and a receive unlocks
	parts     map[partitionKey]*followerPart
	held      int64     // bytes taken from Server.parkingBudget, which bounds the memory of sessions
	parking   parking   // holds the request while it waits, without a goroutine
	reportAt  time.Time // when a response must next tell the follower this broker's time

	resumed    *sessionFetch // the request that was woken last
	runResumed func()        // makes a poller call resumed.run

	// For repeated fetches.
	proofRound int64                      // the number of the last demand for proof that this session has met
	joining    map[*followerPart]struct{} // the open fetches that have caught up outside the ISR
	joinAt     time.Time                  // when to repeat those

	changed struct {
		sync.Mutex
		parts [changeKinds][]*followerPart // the partitions to read again
	}
}

// changeKind says how soon a follower must learn of a change to a partition.
type changeKind uint8

const (
	urgentChange changeKind = iota // may need a response now
	minorChange                    // can wait for the next response
	changeKinds                    // the number of kinds
)

type partitionKey struct {
	topic zklayout.ID
	index int32
}

// followerPart is a follower's fetch of one partition, and the backend.Watcher of that partition.
type followerPart struct {
	session *fetchSession
	key     partitionKey
	p       backend.Partition // nil if the broker has no replica
	read    backend.Read      // the fetch; read.Again marks a mere reread, which does not count as a new fetch
	open    bool              // the follower waits for records from read.Offset on
	// The offsets last sent to the follower; -1 before the first response.
	highWatermark, logStart int64
	// listed says which lists of fetchSession.changed have this partition. The mutex of those lists guards it.
	listed [changeKinds]bool
}

// joinPause delays the repetition of a joining fetch. A follower may have left the ISR because it is about to stop. The
// pause lets it remove the partition from the session, before a repeated fetch would bring it back into the ISR.
const joinPause = 50 * time.Millisecond

// sessionPartBytes is about the memory that a partition takes in a session.
const sessionPartBytes = 512

// sessions is the counter for session ids.
var sessions atomic.Int32

// newSessionID returns a positive id, also after the counter wraps. In the protocol, 0 means no session.
func newSessionID() int32 { return max(sessions.Add(1)&(1<<31-1), 1) }

// Wake implements backend.Watcher: the partition has an urgent change.
func (part *followerPart) Wake() {
	part.session.markChanged(part, urgentChange)
	part.session.parking.wake()
}

// Note implements backend.Watcher: the partition has a minor change.
func (part *followerPart) Note() { part.session.markChanged(part, minorChange) }

var _ backend.InlineWatcher = (*followerPart)(nil)

// Serve implements backend.InlineWatcher. It is like Wake, but runs the waiting request at once, on the goroutine that
// has appended. That goroutine must not block on the follower's socket.
func (part *followerPart) Serve() {
	part.session.markChanged(part, urgentChange)
	if op, ok := part.session.parking.unpark().(*sessionFetch); ok {
		op.cl.inline = false // no blocking write of the response
		op.cl.eager = true   // but try a non-blocking one, which saves waking the writer goroutine
		op.run()
	}
}

// markChanged adds a partition to a list of changed partitions, unless it is listed already.
func (f *fetchSession) markChanged(part *followerPart, kind changeKind) {
	f.changed.Lock()
	defer f.changed.Unlock()
	if !part.listed[kind] {
		part.listed[kind] = true
		f.changed.parts[kind] = append(f.changed.parts[kind], part)
	}
}

// takeChanged empties a list of changed partitions, and returns its entries.
func (f *fetchSession) takeChanged(kind changeKind) []*followerPart {
	f.changed.Lock()
	defer f.changed.Unlock()
	parts := f.changed.parts[kind]
	f.changed.parts[kind] = nil
	for _, part := range parts {
		part.listed[kind] = false
	}
	return parts
}

// fetchInSession handles a follower's fetch in a session. It returns false if there is no budget for a new session.
func (s *Server) fetchInSession(cl *call, req *kmsg.FetchRequest) (handled bool) {
	c := cl.conn
	f := c.followerSession
	begins := req.SessionEpoch == epochNewSession
	if begins {
		c.endFollowerSession()
		f = &fetchSession{s: s, id: newSessionID(), lock: make(chan struct{}, 1)}
		f.parts = map[partitionKey]*followerPart{}
		f.joining = map[*followerPart]struct{}{}
		f.runResumed = s.resumer(func() { f.resumed.run() })
	} else if f == nil || req.SessionID != f.id || req.SessionEpoch != f.epoch {
		refuseFetch(cl, kerr.FetchSessionIDNotFound)
		return true
	}

	f.lock <- struct{}{} // a short wait: this request's arrival has ended the previous one's long poll
	if !f.reserve(req) {
		<-f.lock
		c.endFollowerSession()
		if begins {
			return false
		}
		refuseFetch(cl, kerr.FetchSessionIDNotFound)
		return true
	}

	c.followerSession = f
	f.epoch = f.epoch%math.MaxInt32 + 1 // wraps around to 1
	f.applyRequest(req)
	f.proveFetching()

	wait := min(time.Duration(max(req.MaxWaitMillis, 0))*time.Millisecond, fetchWaitMax)
	until := time.Now().Add(beat.Within(wait)) // shortened to end together with other timers
	op := &sessionFetch{fetchSession: f, cl: cl, bytesMax: s.cfg.FetchBytesMax, until: until}
	if req.MaxBytes > 0 {
		op.bytesMax = min(op.bytesMax, int(req.MaxBytes))
	}
	cl.waiting = op // lets the next request end this one's wait
	op.run()
	return true
}

// reserve grows the session's budget to cover its partitions and those of the request, as if all of those were new.
func (f *fetchSession) reserve(req *kmsg.FetchRequest) bool {
	partitions := len(f.parts)
	for i := range req.Topics {
		partitions += len(req.Topics[i].Partitions)
	}
	missing := int64(partitions)*sessionPartBytes - f.held
	if missing <= 0 {
		return true
	}
	if !f.s.parkingBudget.tryTake(missing) {
		return false
	}
	f.held += missing
	return true
}

// applyRequest adds or updates the request's partitions, and removes the forgotten ones.
func (f *fetchSession) applyRequest(req *kmsg.FetchRequest) {
	const asFollower = true
	for i := range req.ForgottenTopics {
		t := &req.ForgottenTopics[i]
		for _, index := range t.Partitions {
			f.forget(partitionKey{t.TopicID, index})
		}
	}

	for i := range req.Topics {
		t := &req.Topics[i]
		for j := range t.Partitions {
			rp := &t.Partitions[j]
			key := partitionKey{t.TopicID, rp.Partition}
			p := f.s.backend.Logs.Replica(key.topic, key.index)
			part := f.parts[key]
			if part == nil || part.p != p { // new to the session, or the broker's replica has changed
				f.forget(key)
				part = &followerPart{session: f, key: key, p: p, highWatermark: -1, logStart: -1}
				f.parts[key] = part
				if p != nil {
					p.Watch(part, asFollower)
				}
			}
			part.open = true
			part.read = backend.Read{
				Follower: req.ReplicaState.ID, Incarnation: req.ReplicaState.Epoch, Offset: rp.FetchOffset, MaxBytes: int(max(rp.PartitionMaxBytes, 0)),
				CurrentEpoch: rp.CurrentLeaderEpoch, LastEpoch: rp.LastFetchedEpoch, LogStart: rp.LogStartOffset,
			}
			f.markChanged(part, urgentChange)
		}
	}
}

// proveFetching tells the broker that the follower has sent a request. The broker returns a number, which it increments
// whenever it wants proof that its followers still fetch. If that number is new, all open fetches are repeated.
func (f *fetchSession) proveFetching() {
	if f.s.cfg.FollowerFetched == nil {
		return
	}
	if round := f.s.cfg.FollowerFetched(); round != f.proofRound {
		f.proofRound = round
		for _, part := range f.parts {
			if part.open {
				f.repeatFetch(part)
			}
		}
	}
}

// repeatFetch schedules a read that the replica counts as a new fetch by the follower.
func (f *fetchSession) repeatFetch(part *followerPart) {
	part.read.Again = false
	f.markChanged(part, urgentChange)
}

// addJoining schedules the repetition of a fetch whose follower is out of the ISR.
func (f *fetchSession) addJoining(part *followerPart) {
	if len(f.joining) == 0 {
		f.joinAt = time.Now().Add(joinPause)
	}
	f.joining[part] = struct{}{}
}

// repeatJoining repeats the fetches in joining if they are due, so that the leader can add the follower to the ISR.
func (f *fetchSession) repeatJoining() {
	if len(f.joining) == 0 || time.Now().Before(f.joinAt) {
		return
	}
	f.joinAt = time.Now().Add(joinPause)
	for part := range f.joining {
		f.repeatFetch(part)
	}
}

// forget removes a partition from the session, if it is there.
func (f *fetchSession) forget(key partitionKey) {
	part := f.parts[key]
	if part == nil {
		return
	}
	if part.p != nil {
		part.p.Unwatch(part)
	}
	part.open = false
	delete(f.parts, key)
	delete(f.joining, part)
}

// endFollowerSession ends the connection's follower session, if it has one. Only its reading goroutine calls it.
func (c *conn) endFollowerSession() {
	f := c.followerSession
	if f == nil {
		return
	}
	c.followerSession = nil
	f.lock <- struct{}{}
	for key := range f.parts {
		f.forget(key)
	}
	f.parking.close()
	f.s.parkingBudget.put(f.held)
	<-f.lock
}

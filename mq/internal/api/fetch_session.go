package api

import (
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
// changed, and a response only those with news. So both cost in proportion to the changes, not to the partitions.
//
// A partition's fetch stays open until a response has records, an error or a divergence for it (backend.EndsFetch). The
// follower then names the partition again. Other news, such as a high watermark, goes with the next response.
//
// A session lasts as long as its connection. A request holds lock until its response, and owns all fields but changed.
type fetchSession struct {
	s         *Server
	id, epoch int32 // epoch is the next request's
	lock      chan struct{}
	parts     map[partitionKey]*followerPart
	// joining has the open fetches of a follower that is out of the ISR although it has caught up. The follower has no
	// reason to fetch again, so the session repeats the read for it at joinAt. The delay lets a follower that is about
	// to stop withdraw its fetches when it learns that it has left the ISR.
	joining  map[*followerPart]struct{}
	joinAt   time.Time
	held     int64 // of Server.parkingBudget
	round    int64 // the last result of Config.FollowerFetched
	parking  parking
	reportAt time.Time // when the follower is next told the time

	changed struct {
		sync.Mutex
		urgent []*followerPart // these may need a response
		news   []*followerPart // these may have news for the next response
	}
}

type partitionKey struct {
	topic zklayout.ID
	index int32
}

// followerPart is a follower's fetch of one partition, and the backend.Watcher of that partition.
type followerPart struct {
	session *fetchSession
	key     partitionKey
	p       backend.Partition // nil if the broker has no replica
	read    backend.Read      // Again is set once the replica knows the follower's position
	open    bool
	// The offsets last sent to the follower.
	highWatermark, logStart int64
	// Guarded by changed.
	urgent, news bool
}

// joinPause is how long a follower that is out of the ISR has to withdraw its fetch.
const joinPause = 50 * time.Millisecond

// sessionPartBytes is about the memory that a partition takes in a session.
const sessionPartBytes = 512

// sessions is the counter for session ids.
var sessions atomic.Int32

func newSessionID() int32 { return max(sessions.Add(1)&(1<<31-1), 1) }

// Wake implements backend.Watcher.
func (q *followerPart) Wake() {
	q.session.note(q, true)
	q.session.parking.wake()
}

// Note implements backend.Watcher.
func (q *followerPart) Note() { q.session.note(q, false) }

// note adds a partition to one of the two lists of changed partitions, unless it is listed already.
func (f *fetchSession) note(part *followerPart, urgent bool) {
	f.changed.Lock()
	defer f.changed.Unlock()
	switch {
	case urgent && !part.urgent:
		part.urgent = true
		f.changed.urgent = append(f.changed.urgent, part)
	case !urgent && !part.news:
		part.news = true
		f.changed.news = append(f.changed.news, part)
	}
}

// takeChanged removes and returns one of the two lists of changed partitions.
func (f *fetchSession) takeChanged(urgent bool) []*followerPart {
	f.changed.Lock()
	defer f.changed.Unlock()
	var list []*followerPart
	if urgent {
		list = f.changed.urgent
		f.changed.urgent = nil
		for _, part := range list {
			part.urgent = false
		}
		return list
	}
	list = f.changed.news
	f.changed.news = nil
	for _, part := range list {
		part.news = false
	}
	return list
}

// fetchInSession handles a follower's fetch in a session. It returns false if there is no budget for a new session.
func (s *Server) fetchInSession(cl *call, req *kmsg.FetchRequest) bool {
	c := cl.conn
	f := c.followerSession
	if req.SessionEpoch == 0 {
		c.endFollowerSession()
		f = &fetchSession{s: s, id: newSessionID(), lock: make(chan struct{}, 1)}
		f.parts, f.joining = map[partitionKey]*followerPart{}, map[*followerPart]struct{}{}
	} else if f == nil || req.SessionID != f.id || req.SessionEpoch != f.epoch {
		refuseFetch(cl, kerr.FetchSessionIDNotFound)
		return true
	}

	f.lock <- struct{}{} // the previous request has been cut short
	if !f.reserve(req) {
		<-f.lock
		c.endFollowerSession()
		if req.SessionEpoch == 0 {
			return false
		}
		refuseFetch(cl, kerr.FetchSessionIDNotFound)
		return true
	}

	c.followerSession = f
	f.epoch++
	f.applyRequest(req)
	f.rereadOpen()
	wait := min(time.Duration(max(req.MaxWaitMillis, 0))*time.Millisecond, fetchWaitMax)
	op := &sessionFetch{fetchSession: f, cl: cl, bytesMax: s.cfg.FetchBytesMax, until: time.Now().Add(beat.Within(wait))}
	if req.MaxBytes > 0 {
		op.bytesMax = min(op.bytesMax, int(req.MaxBytes))
	}
	cl.waiting = op
	c.startPolls()
	op.run()
	return true
}

// reserve takes the budget for the partitions that the request adds.
func (f *fetchSession) reserve(req *kmsg.FetchRequest) bool {
	n := int64(0)
	for i := range req.Topics {
		n += int64(len(req.Topics[i].Partitions)) * sessionPartBytes
	}
	n += int64(len(f.parts)) * sessionPartBytes
	if n <= f.held {
		return true
	}
	if !f.s.parkingBudget.tryTake(n - f.held) {
		return false
	}
	f.held = n
	return true
}

// applyRequest adds or updates the request's partitions, and removes the forgotten ones.
func (f *fetchSession) applyRequest(req *kmsg.FetchRequest) {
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
			if part == nil || part.p != p {
				f.forget(key)
				part = &followerPart{session: f, key: key, p: p, highWatermark: -1, logStart: -1}
				f.parts[key] = part
				if p != nil {
					p.Watch(part, true)
				}
			}
			part.open = true
			part.read = backend.Read{
				Follower: req.ReplicaState.ID, Incarnation: req.ReplicaState.Epoch, Offset: rp.FetchOffset, MaxBytes: int(max(rp.PartitionMaxBytes, 0)),
				CurrentEpoch: rp.CurrentLeaderEpoch, LastEpoch: rp.LastFetchedEpoch, LogStart: rp.LogStartOffset,
			}
			f.note(part, true)
		}
	}
}

// rereadOpen makes the session read all open fetches again, if Config.FollowerFetched asks for that. A leader cannot
// tell otherwise that the follower of an idle partition keeps fetching.
func (f *fetchSession) rereadOpen() {
	if f.s.cfg.FollowerFetched == nil {
		return
	}
	if round := f.s.cfg.FollowerFetched(); round != f.round {
		f.round = round
		for _, part := range f.parts {
			if part.open {
				part.read.Again = false
				f.note(part, true)
			}
		}
	}
}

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

// endFollowerSession ends the connection's follower session, if it has one. Only the reader calls it.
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

// sessionFetch is one request of a session.
type sessionFetch struct {
	*fetchSession
	cl       *call
	bytesMax int
	until    time.Time
	cutShort atomic.Bool
	w        fetchWriter
	sent     int // partitions in the response
	total    int // bytes of records in it
	free     int
}

// tryRespond reads the changed partitions. If there is something to send, or force is set, it responds, unlocks the
// session and returns true.
func (op *sessionFetch) tryRespond(force bool) bool {
	force = force || op.cutShort.Load()
	if len(op.joining) > 0 && !time.Now().Before(op.joinAt) {
		op.joinAt = time.Now().Add(joinPause)
		for part := range op.joining {
			part.read.Again = false
			op.note(part, true)
		}
	}
	urgent := op.takeChanged(true)
	if !force && len(urgent) == 0 {
		return false
	}

	responses := &op.s.responseBudget
	wanted := 0
	for _, part := range urgent {
		wanted = min(wanted+part.read.MaxBytes, op.bytesMax)
	}
	free := responses.takeUpTo(int64(wanted))

	op.w = fetchWriter{b: op.cl.beginResponse(), version: op.cl.version}
	op.sent = 0
	op.total = 0
	op.free = int(free)
	count := op.w.header(op.id) // the response has one topic entry for each partition
	op.readParts(urgent, false)
	if op.sent > 0 || force {
		force = true
		op.readParts(op.takeChanged(false), true)
	}

	op.cl.responseBytes = min(int64(op.total), free)
	responses.put(free - op.cl.responseBytes)
	if !force {
		*op.cl.buf = op.w.b
		op.cl.release()
		return false
	}

	op.endWithClock()
	op.w.setCount(count, op.sent)
	body := op.w.b
	op.w.b = nil
	<-op.lock
	op.cl.endResponse(body)
	return true
}

// clockReportPeriod is the least time between two reports of the clock to a follower.
const clockReportPeriod = time.Second

// endWithClock writes the response's tagged fields: a report of this broker's clock if one is due, or none.
func (op *sessionFetch) endWithClock() {
	if op.s.cfg.Clock == nil || time.Until(op.reportAt) > 0 {
		op.w.tags()
		return
	}
	op.reportAt = time.Now().Add(clockReportPeriod)
	op.w.clockTag(op.s.cfg.Clock.Report())
}

// readParts writes the partitions of a list that need a response. With news it also writes those with minor changes.
func (op *sessionFetch) readParts(list []*followerPart, news bool) {
	for i, part := range list {
		if !part.open {
			continue
		}
		if op.total > 0 && op.total >= op.free {
			for _, part := range list[i:] {
				op.note(part, !news)
			}
			return
		}
		op.readPart(part, news)
	}
}

// readPart reads one partition into the response. If the follower need not hear of it now, readPart takes it out again.
func (op *sessionFetch) readPart(part *followerPart, news bool) {
	at := len(op.w.b)
	op.w.setCount(op.w.topic(topicRef{id: part.key.topic}), 1)
	n, _ := op.w.partition(&fetchPart{partitionRef: partitionRef{index: part.key.index}, p: part.p, code: kerr.UnknownTopicID, read: part.read}, op.free-op.total, op.total == 0)
	op.w.tags()
	res := &op.w.res
	switch {
	case op.awaitsLeadership(part, res.Code):
		part.read.Again = false
		op.w.b = op.w.b[:at]
		return
	case res.EndsFetch(n):
		part.open = false
		delete(op.joining, part)
	default:
		part.read.Again = true
		if !res.Outside {
			delete(op.joining, part)
		} else {
			if len(op.joining) == 0 {
				op.joinAt = time.Now().Add(joinPause)
			}
			op.joining[part] = struct{}{}
		}
		logEnd := res.LastStable       // followers get the log end in this field
		if logEnd > part.read.Offset { // the next batch does not fit into the rest of the response
			op.note(part, true)
		}
		if res.HighWatermark == part.highWatermark && res.LogStart == part.logStart {
			op.w.b = op.w.b[:at]
			return
		}
		// A follower that has started again counts as complete only after its first response.
		first := part.logStart < 0
		deleted := res.LogStart > part.logStart
		urgent := res.Urgent || first || deleted
		if !news && !urgent {
			op.note(part, false)
			op.w.b = op.w.b[:at]
			return
		}
	}
	part.highWatermark = res.HighWatermark
	part.logStart = res.LogStart
	op.sent++
	op.total += n
}

// awaitsLeadership reports whether the local replica has yet to learn what the follower knows: that it is the leader.
// The fetch then waits for the new role. Refused followers would retry again and again, for every partition of a
// starting broker.
func (op *sessionFetch) awaitsLeadership(part *followerPart, code kerr.Code) bool {
	notLeader := code == kerr.UnknownLeaderEpoch || code == kerr.NotLeaderOrFollower
	return notLeader && part.p != nil && op.s.backend.Logs.Replica(part.key.topic, part.key.index) == part.p
}

var _ backend.InlineWatcher = (*followerPart)(nil)

// Serve implements backend.InlineWatcher.
func (q *followerPart) Serve() {
	q.session.note(q, true)
	if op, ok := q.session.parking.unpark().(*sessionFetch); ok {
		op.cl.inline = false
		op.cl.eager = true
		op.run()
	}
}

func (op *sessionFetch) resume() {
	op.cl.inline = true
	op.cl.conn.runOnPoller(op.run)
}

// run responds if there is something to send or the wait is over. Otherwise it parks the request.
func (op *sessionFetch) run() {
	for {
		left := time.Until(op.until)
		if op.tryRespond(left <= 0) {
			return
		}
		if len(op.joining) > 0 {
			left = min(left, time.Until(op.joinAt))
		}
		if op.parking.park(op, left) {
			return
		}
	}
}

// endWait implements longPoll.
func (op *sessionFetch) endWait() {
	op.cutShort.Store(true)
	op.parking.wake()
}

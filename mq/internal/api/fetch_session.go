package api

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
)

// fetchSession remembers what a follower asks of this broker, so that its requests name only what is new to the broker, and the answers only
// what is new to the follower (KIP-227). Both cost what has changed, however many partitions there are.
//
// A question is about one partition. It stays open until it is answered with records, an error or word that the logs differ (see Answered);
// then the follower asks anew. What else there is to tell, such as a high watermark, goes with the next answer, and leaves the question open.
//
// A session lasts as long as its connection. All but changed belongs to who holds the turn: a request, from when it is read until it is answered.
type fetchSession struct {
	s         *Server
	id, epoch int32 // epoch is the next request's
	turn      chan struct{}
	questions map[partitionKey]*question
	// joining are the open questions of a follower that is not in sync, though there is nothing for it to fetch. It has no reason to ask again,
	// so the partition is asked again on its behalf, at joinAt. That is not at once: a follower that is about to stop takes its questions back
	// when it hears that it has left the in-sync replicas.
	joining map[*question]struct{}
	joinAt  time.Time
	held    int64 // of the server's budget
	parking parking

	changed struct {
		sync.Mutex
		urgent []*question // there may be an answer
		news   []*question // there may be something to tell with one
	}
}

type partitionKey struct {
	topic layout.ID
	index int32
}

// question is what a follower wants to know of a partition. It is the Watcher of it.
type question struct {
	of   *fetchSession
	key  partitionKey
	p    backend.Partition // nil: there is none
	read backend.Read      // Again is set once the partition has heard how far the follower is
	open bool
	// What the follower was told last.
	highWatermark, logStart int64
	// Guarded by changed.
	urgent, news bool
}

// joinPause is how long a follower that is not in sync has to take its question back.
const joinPause = 50 * time.Millisecond

// questionBytes is about what a question takes.
const questionBytes = 512

// sessions counts them: their ids.
var sessions atomic.Int32

func newSessionID() int32 { return max(sessions.Add(1)&(1<<31-1), 1) }

// Wake implements Watcher.
func (q *question) Wake() {
	q.of.note(q, true)
	q.of.parking.wake()
}

// Note implements Watcher.
func (q *question) Note() { q.of.note(q, false) }

func (f *fetchSession) note(q *question, urgent bool) {
	f.changed.Lock()
	defer f.changed.Unlock()
	switch {
	case urgent && !q.urgent:
		q.urgent = true
		f.changed.urgent = append(f.changed.urgent, q)
	case !urgent && !q.news:
		q.news = true
		f.changed.news = append(f.changed.news, q)
	}
}

// takeChanged returns what was noted since the last time.
func (f *fetchSession) takeChanged(urgent bool) []*question {
	f.changed.Lock()
	defer f.changed.Unlock()
	var list []*question
	if urgent {
		list, f.changed.urgent = f.changed.urgent, nil
		for _, q := range list {
			q.urgent = false
		}
		return list
	}
	list, f.changed.news = f.changed.news, nil
	for _, q := range list {
		q.news = false
	}
	return list
}

// fetchInSession answers a fetch of a session; false: there is no room for one, and the request is like any other.
func (s *Server) fetchInSession(cl *call, req *kmsg.FetchRequest) bool {
	c := cl.c
	f := c.session
	if req.SessionEpoch == 0 {
		c.endSession()
		f = &fetchSession{s: s, id: newSessionID(), turn: make(chan struct{}, 1)}
		f.questions, f.joining = map[partitionKey]*question{}, map[*question]struct{}{}
	} else if f == nil || req.SessionID != f.id || req.SessionEpoch != f.epoch {
		refuseFetch(cl, kerr.FetchSessionIDNotFound)
		return true
	}
	f.turn <- struct{}{} // the request before has been cut short
	if !f.reserve(req) {
		<-f.turn
		if c.endSession(); req.SessionEpoch == 0 {
			return false
		}
		refuseFetch(cl, kerr.FetchSessionIDNotFound)
		return true
	}
	c.session = f
	f.epoch++
	f.take(req)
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

// reserve takes from the server's budget what the request's new questions need.
func (f *fetchSession) reserve(req *kmsg.FetchRequest) bool {
	n := int64(0)
	for i := range req.Topics {
		n += int64(len(req.Topics[i].Partitions)) * questionBytes
	}
	if n += int64(len(f.questions)) * questionBytes; n <= f.held {
		return true
	}
	if !f.s.parked.all(n - f.held) {
		return false
	}
	f.held = n
	return true
}

// take takes the request's questions, and forgets those that it takes back.
func (f *fetchSession) take(req *kmsg.FetchRequest) {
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
			q := f.questions[key]
			if q == nil || q.p != p {
				f.forget(key)
				q = &question{of: f, key: key, p: p, highWatermark: -1, logStart: -1}
				f.questions[key] = q
				if p != nil {
					p.Watch(q, true)
				}
			}
			q.open = true
			q.read = backend.Read{
				Follower: req.ReplicaState.ID, Incarnation: req.ReplicaState.Epoch, Offset: rp.FetchOffset, MaxBytes: int(max(rp.PartitionMaxBytes, 0)),
				CurrentEpoch: rp.CurrentLeaderEpoch, LastEpoch: rp.LastFetchedEpoch, LogStart: rp.LogStartOffset,
			}
			f.note(q, true)
		}
	}
}

func (f *fetchSession) forget(key partitionKey) {
	q := f.questions[key]
	if q == nil {
		return
	}
	if q.p != nil {
		q.p.Unwatch(q)
	}
	q.open = false
	delete(f.questions, key)
	delete(f.joining, q)
}

// endSession ends the connection's session, if it has one. Only the goroutine that reads the connection calls it.
func (c *conn) endSession() {
	f := c.session
	if f == nil {
		return
	}
	c.session = nil
	f.turn <- struct{}{}
	for key := range f.questions {
		f.forget(key)
	}
	f.parking.close()
	f.s.parked.put(f.held)
	<-f.turn
}

// sessionFetch is one request of a session.
type sessionFetch struct {
	*fetchSession
	cl       *call
	bytesMax int
	until    time.Time
	cutShort atomic.Bool
	w        fetchWriter
	told     int // partitions in the answer
	total    int // bytes of records in it
	room     int
}

// try looks at what has changed and answers, if there is an answer to a question, or if it is to answer anyway. It gives the turn back then.
func (op *sessionFetch) try(anyway bool) bool {
	anyway = anyway || op.cutShort.Load()
	if len(op.joining) > 0 && !time.Now().Before(op.joinAt) {
		op.joinAt = time.Now().Add(joinPause)
		for q := range op.joining {
			q.read.Again = false
			op.note(q, true)
		}
	}
	urgent := op.takeChanged(true)
	if !anyway && len(urgent) == 0 {
		return false
	}
	answers := &op.s.answers
	wanted := 0
	for _, q := range urgent {
		wanted = min(wanted+q.read.MaxBytes, op.bytesMax)
	}
	room := answers.some(int64(wanted))
	op.w, op.told, op.total, op.room = fetchWriter{b: op.cl.begin(), version: op.cl.version}, 0, 0, int(room)
	count := op.w.header(op.id) // each partition has a topic of its own in the answer
	op.look(urgent, false)
	if op.told > 0 || anyway {
		anyway = true
		op.look(op.takeChanged(false), true)
	}
	op.cl.held = min(int64(op.total), room)
	answers.put(room - op.cl.held)
	if !anyway {
		*op.cl.buf = op.w.b
		op.cl.release()
		return false
	}
	op.w.tags()
	op.w.setCount(count, op.told)
	body := op.w.b
	op.w.b = nil
	<-op.turn
	op.cl.end(body)
	return true
}

// look writes what there is to say about some partitions: answers, or with news also what else has changed.
func (op *sessionFetch) look(list []*question, news bool) {
	for i, q := range list {
		if !q.open {
			continue
		}
		if op.total > 0 && op.total >= op.room {
			for _, q := range list[i:] {
				op.note(q, !news)
			}
			return
		}
		op.lookAt(q, news)
	}
}

func (op *sessionFetch) lookAt(q *question, news bool) {
	at := len(op.w.b)
	op.w.setCount(op.w.topic(topicRef{id: q.key.topic}), 1)
	n, _ := op.w.partition(&fetchPart{partitionRef: partitionRef{index: q.key.index}, p: q.p, code: kerr.UnknownTopicID, read: q.read}, op.room-op.total, op.total == 0)
	op.w.tags()
	res := &op.w.res
	switch {
	case op.behind(q, res.Code):
		q.read.Again = false
		op.w.b = op.w.b[:at]
		return
	case res.Answered(n):
		q.open = false
		delete(op.joining, q)
	default:
		if q.read.Again = true; !res.Outside {
			delete(op.joining, q)
		} else {
			if len(op.joining) == 0 {
				op.joinAt = time.Now().Add(joinPause)
			}
			op.joining[q] = struct{}{}
		}
		if res.LastStable > q.read.Offset { // its first batch is longer than what is left of the answer
			op.note(q, true)
		}
		if res.HighWatermark == q.highWatermark && res.LogStart == q.logStart {
			op.w.b = op.w.b[:at]
			return
		}
		// A follower that has started again counts as complete only after its first response.
		if first, deleted := q.logStart < 0, res.LogStart > q.logStart; !news && !res.Urgent && !first && !deleted {
			op.note(q, false)
			op.w.b = op.w.b[:at]
			return
		}
	}
	q.highWatermark, q.logStart = res.HighWatermark, res.LogStart
	op.told++
	op.total += n
}

// behind reports whether the replica here has yet to hear what the follower knows: that it leads. It is asked again when it has a new role.
// Followers that were refused would ask again and again, for each of the partitions of a broker that starts.
func (op *sessionFetch) behind(q *question, code kerr.Code) bool {
	return (code == kerr.UnknownLeaderEpoch || code == kerr.NotLeaderOrFollower) && q.p != nil && op.s.backend.Logs.Replica(q.key.topic, q.key.index) == q.p
}

var _ backend.InlineWatcher = (*question)(nil)

// Serve implements backend.InlineWatcher.
func (q *question) Serve() {
	q.of.note(q, true)
	if op, ok := q.of.parking.unpark().(*sessionFetch); ok {
		op.cl.inline, op.cl.prompt = false, true
		op.run()
	}
}

func (op *sessionFetch) resume() {
	op.cl.inline = true
	op.cl.c.poll(op.run)
}

// run answers if there is something to say, or no more time; else it parks the request.
func (op *sessionFetch) run() {
	for {
		left := time.Until(op.until)
		if op.try(left <= 0) {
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

// cut has it answer now.
func (op *sessionFetch) cut() {
	op.cutShort.Store(true)
	op.parking.wake()
}

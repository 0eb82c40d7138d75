package api

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// Watcher is told of a partition that it watches.
type Watcher interface {
	// Wake says that there may be more to read, Note that nothing but what is told with records has changed. Neither blocks.
	Wake()
	Note()
}

// Waiter is woken when a partition it watches may have more to read.
type Waiter struct{ c chan struct{} }

// NewWaiter returns a waiter that nobody has woken.
func NewWaiter() *Waiter { return &Waiter{c: make(chan struct{}, 1)} }

// Wake wakes the waiter. It never blocks.
func (w *Waiter) Wake() {
	select {
	case w.c <- struct{}{}:
	default:
	}
}

// Note implements Watcher.
func (w *Waiter) Note() {}

// Woken is received from when the waiter was woken.
func (w *Waiter) Woken() <-chan struct{} { return w.c }

// The versions of Fetch that change how a request is handled.
const (
	fetchIDsVersion          = 13 // topics go by their ids
	fetchReplicaStateVersion = 15 // a follower names its incarnation
	fetchHintsVersion        = 16 // a refusal names the leader
)

// fetchOp is a Fetch request, unless it is one of a follower's session.
type fetchOp struct {
	cl                 *call
	follower           bool
	bytesMin, bytesMax int
	waitMax            time.Duration
	parts              []*fetchPart     // in the order of the answer
	session            *consumerSession // whose turn the request holds; nil if there is none
	// cutShort has been set and waiter woken when another request arrived behind this one.
	cutShort atomic.Bool
	waiter   *Waiter
}

// fetchPart is one partition of the request.
type fetchPart struct {
	partitionRef
	p    Partition
	code kerr.Code // why p is nil
	read Read
	// seen is what the last look found, told what the last answer in a session said.
	seen, told fetchMarks
	// bytes of records and outcome are those of the last look.
	bytes   int
	outcome kerr.Code
}

// fetchMarks are the offsets that an answer tells of a partition. They are not valid before the first answer, and after an error.
type fetchMarks struct {
	valid                               bool
	highWatermark, lastStable, logStart int64
}

// readCommitted is the isolation level of those who read committed records only.
const readCommitted = 1

// fetchWaitMax bounds how long a client may ask to wait for data.
const fetchWaitMax = 5 * time.Minute

// fetch answers Fetch: with what there is, if that is enough or wrong or nothing is to be waited for; else when a partition has
// more, when the wait is over, or when the next request arrives.
func (s *Server) fetch(cl *call) {
	req := cl.req.(*kmsg.FetchRequest)
	if req.ReplicaID >= 0 || req.ReplicaState.ID >= 0 {
		cl.kind = followerFetch
	}
	who := Read{Follower: req.ReplicaID, Incarnation: -1, Committed: req.IsolationLevel == readCommitted, Rack: strings.Clone(req.Rack), Listener: cl.c.listener}
	if cl.version >= fetchReplicaStateVersion {
		who.Follower, who.Incarnation = req.ReplicaState.ID, req.ReplicaState.Epoch
		if who.Follower >= 0 && req.SessionEpoch >= 0 && s.fetchInSession(cl) {
			return
		}
	}
	op := &fetchOp{
		cl: cl, follower: who.Follower >= 0, bytesMin: int(req.MinBytes), bytesMax: min(s.cfg.FetchBytesMax, int(max(req.MaxBytes, 0))),
		waitMax: min(time.Duration(req.MaxWaitMillis)*time.Millisecond, fetchWaitMax), parts: fetchParts(req),
	}
	if code := op.enterSession(req); code != kerr.None {
		refuseFetch(cl, code)
		return
	}
	op.find(s, &who)
	body, total, settled := op.build(cl.begin())
	parked := cl.decoded
	if settled || total >= op.bytesMin || op.waitMax <= 0 || !s.parked.all(parked) {
		op.answer(body)
		return
	}
	*cl.buf = body
	cl.release()
	for _, part := range op.parts {
		part.read.Again = true
	}
	op.waiter = NewWaiter()
	cl.waiting = op
	cl.c.startPolls()
	cl.c.poll(func() { // not in the background: others would wait for what a long poll holds
		body := op.wait(s.ctx)
		s.parked.put(parked)
		op.answer(body)
	})
}

// refuseFetch refuses a request as a whole.
func refuseFetch(cl *call, code kerr.Code) {
	resp := response[*kmsg.FetchResponse](cl)
	resp.ErrorCode = int16(code)
	cl.reply(resp)
}

// fetchParts returns the partitions that a request names. They keep nothing of its frame.
func fetchParts(req *kmsg.FetchRequest) []*fetchPart {
	n := 0
	for i := range req.Topics {
		n += len(req.Topics[i].Partitions)
	}
	store, parts := make([]fetchPart, n), make([]*fetchPart, 0, n)
	for i := range req.Topics {
		t := &req.Topics[i]
		topic := topicRef{strings.Clone(t.Topic), t.TopicID}
		for j := range t.Partitions {
			rp, part := &t.Partitions[j], &store[len(parts)]
			part.partitionRef = partitionRef{topic, rp.Partition}
			part.read = Read{ // epochs that the version lacks are decoded as -1
				Offset: rp.FetchOffset, MaxBytes: int(max(rp.PartitionMaxBytes, 0)),
				CurrentEpoch: rp.CurrentLeaderEpoch, LastEpoch: rp.LastFetchedEpoch, LogStart: rp.LogStartOffset,
			}
			parts = append(parts, part)
		}
	}
	return parts
}

// find looks the partitions up, and completes their questions by what the request says of its sender.
func (op *fetchOp) find(s *Server, who *Read) {
	asked := 0
	_, plain := op.cl.c.nc.(*net.TCPConn)
	for _, part := range op.parts {
		r := &part.read
		r.Holes = plain && !op.follower
		r.Follower, r.Incarnation, r.Committed, r.Rack, r.Listener, r.Again = who.Follower, who.Incarnation, who.Committed, who.Rack, who.Listener, false
		if part.p, part.code = nil, op.cl.access.needFetch(part.topicRef, op.follower); part.code == kerr.None {
			part.p, part.code = s.findPartition(part.partitionRef, op.cl.version >= fetchIDsVersion)
		}
		asked = min(asked+r.MaxBytes, op.bytesMax)
	}
	op.bytesMax = asked
}

// build appends the response. total is the bytes of records in it; settled says that it must not wait: the client has to act.
func (op *fetchOp) build(dst []byte) (body []byte, total int, settled bool) {
	answers := &op.cl.c.s.answers
	room := answers.some(int64(op.bytesMax))
	defer func() {
		op.cl.held = min(int64(total), room)
		answers.put(room - op.cl.held)
	}()
	w := fetchWriter{b: dst, version: op.cl.version, hints: leaderHints{c: op.cl.c}}
	id := int32(0)
	if op.session != nil {
		id = op.session.id
	}
	topicsAt, topics := w.header(id), 0
	for rest := op.parts; len(rest) > 0; {
		topic, begin := rest[0].topicRef, len(w.b)
		partitionsAt, partitions := w.topic(topic), 0
		for ; len(rest) > 0 && rest[0].topicRef == topic; rest = rest[1:] {
			part, at := rest[0], len(w.b)
			n, bad := w.partition(part, int(room)-total, total == 0)
			part.bytes, part.outcome = n, w.res.Code
			part.seen = fetchMarks{w.res.Code == kerr.None, w.res.HighWatermark, w.res.LastStable, w.res.LogStart}
			if n == 0 && !bad && part.seen == part.told {
				w.b = w.b[:at]
				continue
			}
			total, settled = total+n, settled || bad
			op.cl.holes = append(op.cl.holes, w.res.Holes...)
			partitions++
		}
		if partitions == 0 {
			w.b = w.b[:begin]
			continue
		}
		w.setCount(partitionsAt, partitions)
		w.tags()
		topics++
	}
	w.setCount(topicsAt, topics)
	w.trailer()
	return w.b, total, settled
}

// answer sends what build made last.
func (op *fetchOp) answer(body []byte) {
	for _, part := range op.parts {
		if part.p != nil && !op.follower {
			part.p.Fetched(part.bytes, part.outcome)
		}
	}
	if op.session != nil {
		op.session.answered()
	}
	op.cl.end(body)
}

// cut has a waiting fetch answer now.
func (op *fetchOp) cut() {
	op.cutShort.Store(true)
	op.waiter.Wake()
}

// rereadPause is the least time between two looks of a fetch that wants more than one byte, so that small appends do not have
// it read everything again and again.
const rereadPause = 2 * time.Millisecond

// wait returns the answer when there is enough to read, or no more time.
func (op *fetchOp) wait(ctx context.Context) []byte {
	for _, p := range op.parts {
		if p.p != nil {
			p.p.Watch(op.waiter, op.follower)
		}
	}
	defer func() {
		for _, p := range op.parts {
			if p.p != nil {
				p.p.Unwatch(op.waiter)
			}
		}
	}()
	timer := time.NewTimer(op.waitMax)
	defer timer.Stop()
	over := false
	for {
		// Once before the first wait: something may have come since the first look.
		body, total, settled := op.build(op.cl.begin())
		if over || settled || total >= op.bytesMin || op.cutShort.Load() || ctx.Err() != nil {
			return body
		}
		*op.cl.buf = body
		op.cl.release()
		if op.bytesMin > 1 && total > 0 {
			select {
			case <-time.After(rereadPause):
			case <-ctx.Done():
			}
		}
		select {
		case <-op.waiter.Woken():
		case <-timer.C:
			over = true
		case <-ctx.Done():
		}
	}
}

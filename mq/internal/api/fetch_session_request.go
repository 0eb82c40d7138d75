package api

import (
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A follower may copy thousands of partitions, most of them idle. In a fetch session (KIP-227) it names a partition
// only when its position there has changed, and the leader reads only the partitions in which something has happened.
// This file builds the response to one such request.
//
// The session has a followerPart for each partition, with the local replica (p), the follower's last fetch (read), and
// the offsets that were last sent to it (highWatermark and logStart). A part is open while that fetch still waits for
// its result, which may take many requests. Records, an error or a divergence of the logs close the part, until the
// follower names the partition again.
//
// The session keeps two lists of the parts that must be read. markChanged adds to one, and takeChanged empties it:
//
//	kind          example               the part is read
//	urgentChange  an append             at once, and may cause a response
//	minorChange   a new high watermark  only into a response that is sent anyway

// sessionFetch is one request in a follower's fetchSession. It holds the session's lock until it responds.
//
// run reads the partitions with urgent changes straight into a response. If the follower needs none of the results, run
// drops the response and parks the request, until a partition changes, the wait is over or the next request arrives.
type sessionFetch struct {
	*fetchSession
	cl       *call
	bytesMax int
	until    time.Time   // the end of the wait for records
	cutShort atomic.Bool // another request has arrived behind this one

	// The response that is being built.
	w             fetchWriter
	partitions    int
	recordBytes   int
	reservedBytes int // the limit of recordBytes, taken from Server.responseBudget
}

// run responds if there is something to send or the wait is over. Otherwise it parks the request.
//
// It also wakes for the joining parts: those in which the follower has caught up but is outside the ISR. A leader adds
// a follower to the ISR when that fetches, but this follower has no reason to name the partition again. So at the time
// joinAt, repeatJoining has those parts read as if it had.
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

// tryRespond reads the changed partitions. If there is something to send, or force is set, it responds, unlocks the
// session and returns true.
func (op *sessionFetch) tryRespond(force bool) bool {
	force = force || op.cutShort.Load()
	op.repeatJoining()
	urgent := op.takeChanged(urgentChange)
	if !force && len(urgent) == 0 {
		return false
	}

	// All responses of the broker share a budget of memory. Reserve what the reads may return, as far as the budget
	// allows. The unused rest goes back after the reads.
	budget := &op.s.responseBudget
	wanted := 0
	for _, part := range urgent {
		wanted = min(wanted+part.read.MaxBytes, op.bytesMax)
	}
	granted := budget.takeUpTo(int64(wanted))

	op.w = fetchWriter{b: op.cl.beginResponse(), version: op.cl.version}
	op.partitions = 0
	op.recordBytes = 0
	op.reservedBytes = int(granted)
	topicCountAt := op.w.header(op.id)
	op.readParts(urgent, urgentChange)
	responds := op.partitions > 0 || force
	if responds {
		op.readParts(op.takeChanged(minorChange), minorChange)
	}

	op.cl.responseBytes = min(int64(op.recordBytes), granted)
	budget.put(granted - op.cl.responseBytes)
	if !responds {
		op.cl.discardResponse(op.w.b)
		return false
	}

	op.endWithClock()
	op.w.setCount(topicCountAt, op.partitions) // each partition has its own topic entry
	body := op.w.b
	op.w.b = nil
	<-op.lock // unlocks the session
	op.cl.endResponse(body)
	return true
}

// clockReportPeriod is the least time between two reports of the clock to a follower.
const clockReportPeriod = time.Second

// endWithClock writes the response's tagged fields. Brokers compare their wall clocks to detect a wrong one, so once in
// clockReportPeriod the fields carry this broker's time. Otherwise they are empty.
func (op *sessionFetch) endWithClock() {
	if op.s.cfg.Clock == nil || time.Until(op.reportAt) > 0 {
		op.w.emptyTags()
		return
	}
	op.reportAt = time.Now().Add(clockReportPeriod)
	op.w.clockTag(op.s.cfg.Clock.Report())
}

// readParts reads partitions that had the given kind of change. Those that do not fit stay for the next response.
func (op *sessionFetch) readParts(parts []*followerPart, kind changeKind) {
	for i, part := range parts {
		if !part.open {
			continue
		}
		full := op.recordBytes > 0 && op.recordBytes >= op.reservedBytes
		if full {
			for _, unread := range parts[i:] {
				op.markChanged(unread, kind)
			}
			return
		}
		op.readPart(part, kind)
	}
}

// readPart reads one partition into the response, and takes it out again if the follower does not need the result now.
func (op *sessionFetch) readPart(part *followerPart, kind changeKind) {
	start := len(op.w.b)
	partitionCountAt := op.w.topic(topicRef{id: part.key.topic})
	op.w.setCount(partitionCountAt, 1)
	// The code applies only if part.p is nil, which means that this broker has no such replica.
	entry := fetchPart{index: part.key.index, p: part.p, code: kerr.UnknownTopicID, read: part.read}
	mayExceedLimit := op.recordBytes == 0 // the first batch of a response is sent whatever its size
	n, _ := op.w.partition(&entry, op.reservedBytes-op.recordBytes, mayExceedLimit)
	op.w.emptyTags()

	res := &op.w.res
	send := false
	switch {
	case op.awaitsLeadership(part, res.Code):
		part.read.Again = false // the next read is no repeat, since this one has not recorded the follower's position
	case res.EndsFetch(n):
		part.open = false
		delete(op.joining, part)
		send = true
	default:
		op.keepOpen(part, res)
		send = op.sendOrPostponeOffsets(part, res, kind)
	}
	if !send {
		op.w.b = op.w.b[:start]
		return
	}

	part.highWatermark = res.HighWatermark
	part.logStart = res.LogStart
	op.partitions++
	op.recordBytes += n
}

// keepOpen prepares the next read of a partition that has returned no records. That read repeats the same fetch, and
// Again tells the replica that the follower has not reported its position anew.
func (op *sessionFetch) keepOpen(part *followerPart, res *backend.ReadResult) {
	part.read.Again = true
	if res.Outside { // of the ISR
		op.addJoining(part)
	} else {
		delete(op.joining, part)
	}
	logEnd := res.LastStable       // followers get the log end in this field
	if logEnd > part.read.Offset { // the next batch does not fit into the rest of the response
		op.markChanged(part, urgentChange)
	}
}

// sendOrPostponeOffsets reports whether the offsets of a partition without records go into this response. If they have
// changed but can wait, it lists them as a minor change.
func (op *sessionFetch) sendOrPostponeOffsets(part *followerPart, res *backend.ReadResult, kind changeKind) (send bool) {
	if res.HighWatermark == part.highWatermark && res.LogStart == part.logStart {
		return false
	}
	respondsAnyway := kind == minorChange
	firstResponse := part.logStart < 0 // a restarted follower needs one response to know that it lacks nothing
	recordsDeleted := res.LogStart > part.logStart
	followerServesConsumers := res.Urgent // they see records only below its high watermark
	if respondsAnyway || followerServesConsumers || firstResponse || recordsDeleted {
		return true
	}
	op.markChanged(part, minorChange)
	return false
}

// awaitsLeadership reports whether the local replica has yet to learn what the follower knows: that it is the leader.
// The fetch then waits for the new role. Refused followers would retry again and again, for every partition of a
// starting broker. If part.p is no longer the broker's replica of the partition, there is nothing to wait for.
func (op *sessionFetch) awaitsLeadership(part *followerPart, code kerr.Code) bool {
	notLeader := code == kerr.UnknownLeaderEpoch || code == kerr.NotLeaderOrFollower
	return notLeader && part.p != nil && op.s.backend.Logs.Replica(part.key.topic, part.key.index) == part.p
}

// resume implements resumable: it continues a parked request that was woken. A poller may block on the socket, so it
// writes the response inline.
func (op *sessionFetch) resume() {
	op.cl.inline = true
	op.resumed = op
	op.runResumed()
}

// endWait implements longPoll: it makes the request respond now, because another has arrived behind it.
func (op *sessionFetch) endWait() {
	op.cutShort.Store(true)
	op.parking.wake()
}

package api

import (
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// consumerSession is a consumer's fetch session (KIP-227). A request lists only the partitions whose fetch position
// changed, and a response only those with records, an error or new offsets. Unlike in a follower's fetchSession, a
// partition is fetched again after it has returned records.
//
// A connection has at most one session, which ends with it, so no other client can use or evict it. The request that
// holds the lock of the connection's fetchOp owns parts and byKey. The reader owns the rest.
type consumerSession struct {
	id, epoch int32        // epoch is the next request's
	byID      bool         // topics are named by id
	held      int64        // of Server.parkingBudget
	parts     []*fetchPart // least recently served first
	byKey     map[partitionRef]*fetchPart
}

// The session epochs of requests that name all their partitions.
const (
	epochNewSession = 0
	epochNoSession  = -1
)

// enterSession starts, continues or ends the connection's session. In a session it sets op.parts to the session's.
func (op *fetchOp) enterSession(req *kmsg.FetchRequest) kerr.Code {
	c, byID := op.cl.conn, req.Version >= apimsg.FetchIDsVersion
	f, forgotten := c.consumerSession, req.ForgottenTopics
	known := f != nil && f.id == req.SessionID
	begins := req.SessionEpoch == epochNewSession
	switch {
	case req.SessionEpoch == epochNoSession, begins && op.follower:
		if known {
			c.endConsumerSession()
		}
		return kerr.None
	case begins:
		c.endConsumerSession()
		f = &consumerSession{id: newSessionID(), byID: byID, byKey: map[partitionRef]*fetchPart{}}
		forgotten = nil
		c.consumerSession = f
	case !known:
		return kerr.FetchSessionIDNotFound
	case req.SessionEpoch != f.epoch:
		return kerr.InvalidFetchSessionEpoch
	case byID != f.byID:
		return kerr.FetchSessionTopicIDError
	}

	fits := f.add(op.parts, &c.server.parkingBudget)
	f.forget(forgotten, &c.server.parkingBudget)
	if fits && (begins || len(f.parts) > 0) {
		f.epoch = f.epoch%math.MaxInt32 + 1
		op.session = f
		op.parts = f.parts
		return kerr.None
	}

	c.endConsumerSession()
	if !fits && !begins {
		return kerr.FetchSessionIDNotFound
	}
	return kerr.None
}

// cost returns about how many bytes a session needs for the partition.
func (k *partitionRef) cost() int64 { return sessionPartBytes + int64(len(k.name)) }

// add adds or updates the partitions of a request. It returns false if the budget is used up.
func (f *consumerSession) add(parts []*fetchPart, parked *budget) bool {
	for _, part := range parts {
		if old := f.byKey[part.partitionRef]; old != nil {
			old.read = part.read
			continue
		}
		if !parked.tryTake(part.cost()) {
			return false
		}
		f.held += part.cost()
		own := *part // a copy, so that the session does not keep all the request's parts in memory
		f.parts = append(f.parts, &own)
		f.byKey[own.partitionRef] = &own
	}
	return true
}

// forget removes a request's forgotten partitions.
func (f *consumerSession) forget(topics []kmsg.FetchRequestForgottenTopic, parked *budget) {
	for i := range topics {
		for _, index := range topics[i].Partitions {
			if key := (partitionRef{topicRef{topics[i].Topic, topics[i].TopicID}, index}); f.byKey[key] != nil {
				delete(f.byKey, key)
				f.held -= key.cost()
				parked.put(key.cost())
			}
		}
	}
	if len(f.byKey) < len(f.parts) {
		f.parts = slices.DeleteFunc(f.parts, func(part *fetchPart) bool { return f.byKey[part.partitionRef] == nil })
	}
}

// responded records what the consumer was sent. It moves partitions with records to the end, so that one which fills
// every response does not starve the others.
func (f *consumerSession) responded() {
	var served []*fetchPart
	others := f.parts[:0]
	for _, part := range f.parts {
		part.lastSent = part.lastRead
		part.p = nil
		if part.bytes > 0 {
			served = append(served, part)
		} else {
			others = append(others, part)
		}
	}
	f.parts = append(others, served...)
}

// endConsumerSession ends the connection's consumer session, if it has one. Only the reader calls it.
func (c *conn) endConsumerSession() {
	if c.consumerSession != nil {
		c.server.parkingBudget.put(c.consumerSession.held)
		c.consumerSession = nil
	}
}

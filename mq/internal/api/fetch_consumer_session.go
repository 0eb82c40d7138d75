package api

import (
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// consumerSession remembers the partitions that a consumer fetches (KIP-227): a request names those of which it asks something else than
// before, and an answer those with records, an error or other offsets than before. Unlike a follower's questions (fetchSession), a
// consumer's stay open after records have answered them.
//
// A connection has one session at most, which ends with it: no other client can use or evict it. The request that holds the turn of
// the connection's fetchOp owns parts and byKey. The rest belongs to the connection's reader.
type consumerSession struct {
	id, epoch int32        // epoch is the next request's
	byID      bool         // topics go by their ids
	held      int64        // of the server's budget
	parts     []*fetchPart // those that had records longest ago come first
	byKey     map[partitionRef]*fetchPart
}

// The session epochs of requests that name all their partitions.
const (
	epochNewSession = 0
	epochNoSession  = -1
)

// enterSession begins, continues or ends the connection's session, as the request says. In a session, op.parts are the session's afterwards.
func (op *fetchOp) enterSession(req *kmsg.FetchRequest) kerr.Code {
	c, byID := op.cl.c, req.Version >= fetchIDsVersion
	f, forgotten := c.consumer, req.ForgottenTopics
	known, begins := f != nil && f.id == req.SessionID, req.SessionEpoch == epochNewSession
	switch {
	case req.SessionEpoch == epochNoSession, begins && op.follower:
		if known {
			c.endConsumerSession()
		}
		return kerr.None
	case begins:
		c.endConsumerSession()
		f, forgotten = &consumerSession{id: newSessionID(), byID: byID, byKey: map[partitionRef]*fetchPart{}}, nil
		c.consumer = f
	case !known:
		return kerr.FetchSessionIDNotFound
	case req.SessionEpoch != f.epoch:
		return kerr.InvalidFetchSessionEpoch
	case byID != f.byID:
		return kerr.FetchSessionTopicIDError
	}
	fits := f.add(op.parts, &c.s.parked)
	f.forget(forgotten, &c.s.parked)
	if fits && (begins || len(f.parts) > 0) {
		f.epoch = f.epoch%math.MaxInt32 + 1
		op.session, op.parts = f, f.parts
		return kerr.None
	}
	if c.endConsumerSession(); !fits && !begins {
		return kerr.FetchSessionIDNotFound
	}
	return kerr.None
}

// cost is about how many bytes a session needs for the partition.
func (k *partitionRef) cost() int64 { return questionBytes + int64(len(k.name)) }

// add takes the questions of a request; false: there is no room for them.
func (f *consumerSession) add(parts []*fetchPart, room *budget) bool {
	for _, part := range parts {
		if old := f.byKey[part.partitionRef]; old != nil {
			old.read = part.read
			continue
		}
		if !room.all(part.cost()) {
			return false
		}
		f.held += part.cost()
		own := *part // else it would keep all the request's parts in memory
		f.parts, f.byKey[own.partitionRef] = append(f.parts, &own), &own
	}
	return true
}

// forget drops the partitions that a request takes back.
func (f *consumerSession) forget(topics []kmsg.FetchRequestForgottenTopic, room *budget) {
	for i := range topics {
		for _, index := range topics[i].Partitions {
			if key := (partitionRef{topicRef{topics[i].Topic, topics[i].TopicID}, index}); f.byKey[key] != nil {
				delete(f.byKey, key)
				f.held -= key.cost()
				room.put(key.cost())
			}
		}
	}
	if len(f.byKey) < len(f.parts) {
		f.parts = slices.DeleteFunc(f.parts, func(part *fetchPart) bool { return f.byKey[part.partitionRef] == nil })
	}
}

// answered notes what the consumer is told. Partitions with records go to the end, so that one which fills every
// answer does not starve the others.
func (f *consumerSession) answered() {
	var served []*fetchPart
	others := f.parts[:0]
	for _, part := range f.parts {
		if part.told, part.p = part.seen, nil; part.bytes > 0 {
			served = append(served, part)
		} else {
			others = append(others, part)
		}
	}
	f.parts = append(others, served...)
}

// endConsumerSession ends the connection's session, if it has one. Only the goroutine that reads the connection calls it.
func (c *conn) endConsumerSession() {
	if c.consumer != nil {
		c.s.parked.put(c.consumer.held)
		c.consumer = nil
	}
}

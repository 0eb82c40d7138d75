package server

import (
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/backlog"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// MQTT publications are records in Kafka topics ("logs"), and the feed is the part of the gateway that reads them and
// offers them to clients, that is, queues those that match. Say a device reconnects after an hour, in which a million
// records were published, three of them for it. Reading the million again for each such device would be too slow. So
// the feed keeps "the index": a cache in memory of the messages that match the filters of stored sessions.
//
// A client's floor is the offset, in each partition, from which it still needs messages. It gets them in one of three
// ways:
//
//	the tail   the reader of new records, for all clients that keep up; tail.next has its next offsets
//	the index  for a client below the tail, as far as the index is complete for its filters (this file)
//	a replay   an extra reader of old records, where the index is not complete (replay.go)
//
// Invariant: the index moves a client's floor only past offsets for which it has every match of the client's filters.
//
//  1. indexSession gives the index a session's filters whenever the gateway reads or writes that session.
//  2. The tail and the replays add each matching record to the index.
//  3. offerIndexedLocked queues the cached messages from the client's floor on. If that brings the floor up to the
//     tail, the client joins the tail.
//  4. reportOfferedLocked tells the session how far it has got: a subscription's retained messages wait for that.

// indexSession makes the index keep the messages of a stored session. state is nil if the session has ended.
func (f *feed) indexSession(name string, state *session.State) {
	var filters []string
	var needed session.Offsets
	if state != nil {
		needed = state.Needed()
		for _, sub := range state.Subscriptions {
			if !isShared(sub.Filter) { // the feed does not serve shared subscriptions
				filters = append(filters, sub.Filter)
			}
		}
	}

	f.mu.Lock()
	fits := f.mu.index.SetSession(name, filters, needed)
	f.mu.Unlock()

	if !fits {
		f.b.g.reachedMemory("", "the index of stored sessions")
	} else if len(filters) > 0 {
		// The tail reads nothing while there is no filter at all. Now it has to fill the index.
		wake.Up(f.subscribed)
	}
}

// hideDeleted is called when the session with this name reconnects. Retention may have deleted messages that the index
// still has. So hideDeleted asks the brokers for the log start offsets, and tells the index to serve nothing below
// them.
func (f *feed) hideDeleted(name string) {
	f.mu.Lock()
	indexed := f.mu.index.HasMessages(name)
	f.mu.Unlock()
	if !indexed {
		return
	}

	earliestOffsets := f.starts.find()
	f.mu.Lock()
	defer f.mu.Unlock()
	for log, list := range earliestOffsets {
		for p, start := range list {
			f.mu.index.Deleted(backlog.Partition{Log: log, Number: int32(p)}, start)
		}
	}
}

// findIndexed adds the unacknowledged messages that the index has to found, and returns the others.
func (f *feed) findIndexed(sent []session.Sent, found map[session.Position]*session.Message) (missing []session.Sent) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, s := range sent {
		if m := f.mu.index.Message(s.Position); m != nil {
			found[s.Position] = m
		} else {
			missing = append(missing, s)
		}
	}
	return missing
}

// offerIndexedLocked queues the indexed messages for a client that neither the tail nor a replay serves. The client
// needs a replay afterwards, unless it has joined the tail or its queue is full.
func (f *feed) offerIndexedLocked(c *conn) (needsReplay bool) {
	defer f.reportOfferedLocked(c)
	c.position.floor = f.offeredLocked(c) // extends the floor to every partition
	subs := c.plainSubscriptions()

	for log, ends := range f.mu.tail.next {
		for p, end := range ends {
			if c.position.floor[log][p] >= end {
				continue
			}
			hadSpace := f.offerIndexedPartitionLocked(c, subs, backlog.Partition{Log: log, Number: int32(p)})
			if !hadSpace {
				return false // the connection calls catchUp when it has emptied its queue
			}
		}
	}

	if !c.position.floor.Reaches(f.mu.tail.next) {
		return true
	}
	f.moveLocked(c, &f.mu.tail)
	return false
}

// offerIndexedPartitionLocked moves a client as far as the index reaches in one partition. It returns false if the
// client's queue is full before that.
func (f *feed) offerIndexedPartitionLocked(c *conn, subs []*session.Subscription, p backlog.Partition) bool {
	floor := &c.position.floor[p.Log][p.Number]
	// The index has every match from the floor up to until. The tail offers the records from its own offset on.
	until := min(f.mu.index.Until(subs, p, *floor), f.mu.tail.next[p.Log][p.Number])
	if until == *floor {
		return true
	}

	// This only logs a warning, if messages for the client were removed before it got them.
	f.checkMissedLocked(c, subs, p)
	for m, matching := range f.mu.index.Read(subs, p, *floor) {
		if m.Offset >= until {
			break
		}
		*floor = m.Offset // if the queue is full, the client resumes at this message
		var d session.Delivery
		for _, sub := range matching {
			if sub.Takes(m, c.info.ID) {
				d.Message = m
				d.Add(sub)
			}
		}
		if d.Message == nil {
			continue
		}
		hadSpace := f.deliverLocked(c, d, f.b.queues.pressure())
		if !hadSpace {
			return false
		}
	}
	*floor = until
	return true
}

// backlogEndLocked returns where the backlog of a subscribing client ends: the older messages that it must get before
// the new subscription's retained messages. That is at the tail, but no higher than ends, which the brokers have
// reported. A partition without a leader has no end there, so the retained messages do not wait for it.
func (f *feed) backlogEndLocked(ends session.Offsets) session.Offsets {
	offsets := f.mu.tail.next.Clone()
	for log, list := range offsets {
		for p := range list {
			list[p] = min(list[p], ends.At(log, int32(p)))
		}
	}
	return offsets
}

// reportOfferedLocked tells a session how much of its backlog has been offered, because its retained messages may be
// waiting for that backlog.
func (f *feed) reportOfferedLocked(c *conn) {
	if c.position.backlogEnd == nil { // no retained messages have had to wait
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.session.AwaitsRetained() || c.mu.session.Paused { // a SUBSCRIBE pauses it, and may ask for retained messages
		c.mu.session.Offered = f.offeredLocked(c)
		c.flushLocked()
	}
}

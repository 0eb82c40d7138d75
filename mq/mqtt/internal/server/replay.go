package server

import (
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/backlog"
)

// One reader, the tail (feed.go), reads new records and offers them: it queues each for the clients whose subscriptions
// match. A client that is behind the tail is served from the index, a cache of messages (from_index.go). What the index
// lacks must be read from the log again. A consumer for each client would do that thousands of times, so clients share
// a few further readers, the replays. In one partition:
//
//	replay.next            replay.indexedFrom           tail.next
//	    |-- the replay reads --|-- the index has the matches --|-- the tail offers -->
//
//  1. catchUpLocked puts the client on the waiting list, and starts a goroutine unless replaysMax are running.
//  2. nextReplay makes the longest waiting client, and those that are about as far behind, the members of a replay.
//  3. replay reads until the index or the tail can take over in all partitions, or its turn ends while others wait.
//     What it reads also fills the index. It never offers a record at or above tail.next.
//  4. endReplay passes each member to the index and the tail, or puts it back on the waiting list.

const (
	// replaysMax bounds the concurrent replays. replayTurn is how long a replay may run while other clients wait.
	replaysMax, replayTurn = 4, time.Second
	// Two clients share a replay if the greater lag is at most twice the smaller lag plus replaySlack.
	replaySlack = 10_000
	// shortReplayMax is the number of records up to which a replay uses small fetches.
	shortReplayMax = 100
	// loadWait bounds how long the first replays wait until the index has the stored sessions' filters. For a filter
	// that comes later, the log must be read again.
	loadWait = 10 * time.Second
)

// catchUp serves a client that is behind and has space in its queue again.
func (f *feed) catchUp(c *conn) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if c.ctx.Err() == nil {
		f.catchUpLocked(c)
	}
}

// catchUpLocked serves a client from the index, and requests a replay for what the index lacks.
func (f *feed) catchUpLocked(c *conn) {
	needsReplay := f.offerIndexedLocked(c)
	if !needsReplay {
		return
	}
	f.mu.waiting = append(f.mu.waiting, c)
	if f.mu.replays < replaysMax {
		f.mu.replays++
		f.b.wg.Go(f.runReplays)
	}
}

// runReplays runs one replay after another, until no client waits.
func (f *feed) runReplays() {
	<-f.indexLoading.Done() // see loadWait
	for {
		r, starts := f.nextReplay()
		if r == nil {
			return
		}
		f.replay(r, starts)
	}
}

// nextReplay returns a replay for the longest waiting client and the clients that are about as far behind, with the
// offsets at which it starts. If no client waits it returns nil, and the calling goroutine must end.
func (f *feed) nextReplay() (*reader, map[mq.TopicPartition]int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.waiting = slices.DeleteFunc(f.mu.waiting, func(c *conn) bool {
		needsReplay := f.offerIndexedLocked(c) // other replays may have put the client's records into the index
		return !needsReplay
	})
	if len(f.mu.waiting) == 0 || f.b.ctx.Err() != nil {
		f.mu.replays--
		return nil, nil
	}

	// The replay's range begins empty, with next at the tail and indexedFrom at 0. Each member widens it.
	r := &reader{next: f.mu.tail.next.Clone(), members: map[*conn]struct{}{}, belowTail: map[mq.TopicPartition]bool{}}
	r.indexedFrom = f.mu.tail.next.Clone()
	for _, list := range r.indexedFrom {
		clear(list)
	}

	firstLag := f.lagLocked(f.mu.waiting[0])
	f.mu.waiting = slices.DeleteFunc(f.mu.waiting, func(c *conn) bool {
		lag := f.lagLocked(c)
		similarLag := max(lag, firstLag) <= 2*min(lag, firstLag)+replaySlack
		if similarLag {
			f.joinReplayLocked(c, r)
		}
		return similarLag
	})

	// The replay reads only the partitions in which a member is behind. Each stays in belowTail until the replay has
	// reached the tail there.
	starts := f.startsOf(r.next)
	maps.DeleteFunc(starts, func(tp mq.TopicPartition, start int64) bool {
		return start >= f.mu.tail.next.At(f.logs[tp.Topic], tp.Partition)
	})
	for tp := range starts {
		r.belowTail[tp] = true
	}
	return r, starts
}

// lagLocked returns how many offsets lie between a waiting client's floor, below which it needs no record, and the
// tail. Offsets are kept by log, which is a topic's name with its id, and then by partition.
func (f *feed) lagLocked(c *conn) (lag int64) {
	for log, list := range f.mu.tail.next {
		for p, next := range list {
			lag += max(next-c.position.floor.At(log, int32(p)), 0)
		}
	}
	return lag
}

// joinReplayLocked makes a client a member of a replay that has not started. It widens the replay's range, from r.next
// to r.indexedFrom, to the records that the client needs and the index lacks.
func (f *feed) joinReplayLocked(c *conn, r *reader) {
	f.moveLocked(c, r)
	subs := c.plainSubscriptions() // all but the shared ones
	for log, next := range r.next {
		for p := range next {
			next[p] = min(next[p], c.position.floor.At(log, int32(p)))
			// From this offset up to the tail, the index has all of the client's matches.
			indexed := f.mu.index.Since(subs, backlog.Partition{Log: log, Number: int32(p)}, f.mu.tail.next[log][p])
			r.indexedFrom[log][p] = max(r.indexedFrom[log][p], indexed)
		}
	}
}

// replay runs a replay until it is finished, or has had its turn.
func (f *feed) replay(r *reader, starts map[mq.TopicPartition]int64) {
	defer f.endReplay(r)
	if len(starts) == 0 {
		return
	}

	f.noteUnreadable(r, starts) // the first records may have been deleted from the log
	consumer, err := f.replayConsumer(r, starts)
	if err != nil {
		f.b.cancel(err)
		return
	}
	defer consumer.Close()

	began := time.Now()
	for f.b.ctx.Err() == nil {
		f.b.readFor(f.b.ctx, positionPoll, consumer, func(record *mq.Record) bool { return f.takeReplayed(r, record) })

		f.mu.Lock()
		f.followConsumerLocked(r, consumer)
		hasWork := f.hasWorkLocked(r)
		turnOver := len(f.mu.waiting) > 0 && time.Since(began) >= replayTurn
		f.mu.Unlock()
		if !hasWork || turnOver {
			return
		}
	}
}

// replayConsumer returns a consumer for a replay. If the index lacks only a few records, a fetch of the usual size
// would mostly bring those that it has.
func (f *feed) replayConsumer(r *reader, starts map[mq.TopicPartition]int64) (*mq.Consumer, error) {
	for tp, start := range starts {
		if r.indexedFrom.At(f.logs[tp.Topic], tp.Partition)-start > shortReplayMax {
			return f.b.consumer(starts)
		}
	}
	return f.b.smallConsumer(starts)
}

// takeReplayed handles a replay's next record, and reports whether the replay should keep reading.
func (f *feed) takeReplayed(r *reader, record *mq.Record) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	tp := mq.TopicPartition{Topic: record.Topic, Partition: record.Partition}
	mustOffer := f.advanceLocked(r, tp, record.Offset) // up to the record, over any gap
	if mustOffer {
		f.offerLocked(r, f.logs[tp.Topic], record)
		f.advanceLocked(r, tp, record.Offset+1) // past the record
	}
	return f.hasWorkLocked(r)
}

// advanceLocked moves a replay forward to an offset, and tells the index that it has seen all records on the way. It
// reports whether the replay, and not the tail, must offer the record at that offset.
func (f *feed) advanceLocked(r *reader, tp mq.TopicPartition, offset int64) (mustOffer bool) {
	log := f.logs[tp.Topic]
	next := &r.next[log][tp.Partition]
	tail := f.mu.tail.next[log][tp.Partition]
	if !r.belowTail[tp] || offset < *next {
		return false
	}

	f.mu.index.Scanned(backlog.Partition{Log: log, Number: tp.Partition}, *next, min(offset, tail))
	*next = offset
	if offset >= tail {
		delete(r.belowTail, tp)
	}
	return r.belowTail[tp]
}

// followConsumerLocked moves a replay to its consumer's position, which may lie beyond transaction markers and gaps,
// and reports that progress to the members' sessions.
func (f *feed) followConsumerLocked(r *reader, consumer *mq.Consumer) {
	for tp := range r.belowTail {
		at, _ := consumer.Position(tp) // negative with an error, which advanceLocked ignores
		f.advanceLocked(r, tp, at)
	}
	for c := range r.members {
		f.reportOfferedLocked(c)
	}
}

// hasWorkLocked reports whether a replay still has records that neither the tail nor the index can offer. A replay
// without members continues to fill the index. Devices disconnect as soon as they have their messages, so otherwise
// each device would need its own replay.
func (f *feed) hasWorkLocked(r *reader) bool {
	for tp := range r.belowTail {
		p := backlog.Partition{Log: f.logs[tp.Topic], Number: tp.Partition}
		next := r.next.At(p.Log, p.Number)
		belowIndexed := next < r.indexedFrom.At(p.Log, p.Number)
		if belowIndexed && (len(r.members) > 0 || f.mu.index.Lacks(p, next)) {
			return true
		}
	}
	return false
}

// endReplay hands the members to the index and the tail, or has them wait for another replay.
func (f *feed) endReplay(r *reader) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for c := range r.members {
		f.leaveReaderLocked(c)
		needsReplay := f.offerIndexedLocked(c)
		if needsReplay {
			f.mu.waiting = append(f.mu.waiting, c)
		}
	}
}

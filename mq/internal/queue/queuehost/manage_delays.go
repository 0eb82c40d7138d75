package queuehost

import (
	"context"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file counts, lists and cancels a queue's delayed messages. A request reads each partition of delay.Topic through
// a cached delayIndex. It leaves cancellations to the partition's mover, the goroutine that delivers the messages, so
// that no message is both delivered and cancelled.
//
// A delayIndex has, for each queue, a list of the waiting messages that are bound for the queue's topics. An entry is
// "wanted" if the queue's filter matches it. The mover may "move" a message, that is, append it to delay.Topic again.
// So requests name a message by First, the offset of its first append.

// A page of delayed messages from one partition ends at either bound.
const listedMax, listedBytesMax = 500, 1 << 20

// eachDelayIndex calls use for each partition of delay.Topic that the broker leads.
func (s *Service) eachDelayIndex(img *metadata.Image, queues []*managedQueue, use func(*ledPartition, *delayIndex)) {
	logs, size := s.ledPartitions(img, delay.Topic, readUncommitted)
	for _, q := range queues {
		q.result.Sizes[delay.Topic] = size
	}
	for _, l := range logs {
		x := s.delayIndexes.take(l.Part)
		use(l, x)
		for _, q := range queues {
			if !q.cacheable { // only queues with a configuration stay cached, which bounds the cache
				delete(x.queues, q.name)
			}
		}
		s.delayIndexes.put(l.Part, x)
	}
}

func (s *Service) countDelayed(img *metadata.Image, queues []*managedQueue, deadline time.Time) {
	s.eachDelayIndex(img, queues, func(l *ledPartition, x *delayIndex) {
		if x.update(l, queues, deadline) != kerr.None {
			return
		}
		for _, q := range queues {
			list := x.queues[q.name]
			counts := queueadmin.Counts{Estimated: list.next < l.end}
			for i := range list.entries {
				if list.entries[i].wanted {
					counts.Delayed++
				}
			}
			q.result.Parts = append(q.result.Parts, queueadmin.Part{Place: queueadmin.Place{Topic: delay.Topic, Index: l.Index}, Epoch: l.epoch, Counts: counts})
		}
	})
}

// changeDelayed lists, cancels or purges a queue's delayed messages.
func (s *Service) changeDelayed(ctx context.Context, img *metadata.Image, op queueadmin.Op, q *managedQueue, deadline time.Time) {
	q.cacheable = true // a long log takes several requests, and each goes on with the list of the last
	s.eachDelayIndex(img, []*managedQueue{q}, func(l *ledPartition, x *delayIndex) {
		part := queueadmin.Part{Place: queueadmin.Place{Topic: delay.Topic, Index: l.Index}, Epoch: l.epoch, Cursor: endOfList}
		lists := op == queueadmin.ListDelayed || op == queueadmin.FindDelayed
		cancelsChosen := op == queueadmin.CancelDelayed || op == queueadmin.PurgeChosenDelayed
		switch {
		case lists && q.Cursor[l.Index] >= 0: // a negative cursor says that this partition is fully listed
			part.Unfinished = !x.catchUp(l, q, deadline) || !listDelayed(l, x.queues[q.name].entries, q, &part, deadline)
		case op == queueadmin.PurgeDelayed || (cancelsChosen && len(q.Cancel[l.Index]) > 0):
			part.Changed, part.Unfinished = s.cancelAll(ctx, l, x, q, chooser(op, q, l), deadline)
		}
		q.result.Parts = append(q.result.Parts, part)
	})
}

// catchUp reports whether a queue's list has reached the present end of the log.
func (x *delayIndex) catchUp(l *ledPartition, q *managedQueue, deadline time.Time) bool {
	end := readableEnd(l.log, l.epoch, readUncommitted)
	l.end = end.Offset
	return end.Code == kerr.None && x.update(l, []*managedQueue{q}, deadline) == kerr.None && x.queues[q.name].next >= l.end
}

// listDelayed adds a page of messages to part: of those with the request's id, if it has one. It returns false if the
// log cannot be read.
func listDelayed(l *ledPartition, entries []delayEntry, q *managedQueue, part *queueadmin.Part, deadline time.Time) bool {
	var pg *page
	size := 0
	first := sort.Search(len(entries), func(i int) bool { return entries[i].Offset >= q.Cursor[l.Index] })
	for _, e := range entries[first:] {
		if !e.wanted {
			continue
		}
		outOfTime := pg != nil && !pg.includes(e.Offset) && time.Now().After(deadline)
		if len(part.Messages) == listedMax || size >= listedBytesMax || outOfTime {
			part.Cursor = e.Offset
			break
		}
		if !pg.includes(e.Offset) {
			if pg, _ = readPage(l.log, l.epoch, e.Offset, smallPageBytes, readUncommitted); pg == nil {
				return false
			}
		}

		r := pg.At(e.Offset)
		if r == nil { // it has just been delivered or moved
			return false
		}
		if q.ID != "" && !r.HasID(string(q.ID)) {
			continue
		}
		_, a, _ := delay.EntryOf(&r.Record)
		m := queueadmin.Message{
			Place: queueadmin.Place{Topic: string(a.Topic), Index: a.Partition}, First: e.First, Due: e.Due, Key: slices.Clone(r.Key), Value: slices.Clone(r.Value),
		}

		for k, v, rest, ok := r.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
			if !strings.HasPrefix(string(k), delay.HeaderPrefix) {
				m.Headers = append(m.Headers, queueadmin.Header{Key: queueadmin.Name(k), Value: slices.Clone(v)})
			}
		}
		part.Messages = append(part.Messages, m)
		size += len(r.Raw)
	}
	return true
}

// chooser returns a function that reports whether an operation affects a message, and whether it cancels the message
// for all readers or only for this queue. A purge skips the messages that are sent after it has begun.
func chooser(op queueadmin.Op, q *managedQueue, l *ledPartition) func(*delayEntry) (affected, forAll bool) {
	end := l.end
	named := slices.Sorted(slices.Values(q.Cancel[l.Index]))
	return func(e *delayEntry) (bool, bool) {
		// q.Unused lists the topics that no other group reads.
		forAll := op == queueadmin.CancelDelayed || slices.Contains(q.Unused, q.Topics[e.topic])
		if op == queueadmin.PurgeDelayed {
			return e.First < end && (e.wanted || q.Deleting), forAll
		}
		_, found := slices.BinarySearch(named, e.First)
		return found && e.wanted, forAll
	}
}

// cancelAll asks the mover to cancel the chosen messages, until the log shows none. A message that is being sent or
// moved cannot be cancelled: a later pass finds it gone, or at its new offset.
func (s *Service) cancelAll(ctx context.Context, l *ledPartition, x *delayIndex, q *managedQueue, choose func(*delayEntry) (affected, forAll bool), deadline time.Time) (cancelled int64, unfinished bool) {
	for x.catchUp(l, q, deadline) {
		chosen := map[string][]delay.Entry{}
		for _, e := range x.queues[q.name].entries {
			if affected, forAll := choose(&e); affected && forAll {
				chosen[allReaders] = append(chosen[allReaders], e.Entry)
			} else if affected {
				chosen[q.name] = append(chosen[q.name], e.Entry)
			}
		}
		if len(chosen) == 0 {
			return cancelled, false
		}
		before := cancelled
		for queue, messages := range chosen {
			cancelled += s.askMover(ctx, l, &cancelCall{queue, messages, make(chan int, 1)})
		}
		if cancelled == before && (!time.Now().Before(deadline) || retry.Sleep(ctx, retryPause) != nil) {
			break
		}
	}
	return cancelled, true
}

// allReaders as the queue of a cancelCall drops the messages, instead of hiding them from one queue.
const allReaders = ""

// cancelCall asks a mover to cancel messages. The mover replies how many it has cancelled.
type cancelCall struct {
	queue    string
	messages []delay.Entry
	reply    chan int
}

func (s *Service) askMover(ctx context.Context, l *ledPartition, call *cancelCall) (cancelled int64) {
	s.mu.Lock()
	status := s.mu.moverStatuses[l.log]
	s.mu.Unlock()
	if status == nil || status.epoch != l.epoch {
		return 0
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	select {
	case status.cancellations <- call:
		status.work.Wake()
	case <-ctx.Done():
	}

	select {
	case n := <-call.reply:
		return int64(n)
	case <-ctx.Done():
		return 0
	}
}

// serveCancel serves the next cancelCall, if there is one. The mover must not be in the middle of deliverDue.
func (m *mover) serveCancel() error {
	var call *cancelCall
	select {
	case call = <-m.status.cancellations:
		m.status.work.Wake() // another call may be waiting
	default:
		return nil
	}
	defer close(call.reply)

	cancellation := m.PrepareCancellation(&m.staging, call.queue, call.messages)
	if len(cancellation.Offsets) == 0 {
		return nil
	}
	var b batch.Builder
	key, value := cancellation.Encode()
	if err := b.Append(m.s.now(), key, value, nil); err != nil {
		return err
	}
	if err := m.appendOwn(b.Build(batch.NewSpec())); err != nil {
		return err
	}
	m.Cancel(cancellation)
	call.reply <- len(cancellation.Offsets)
	return nil
}

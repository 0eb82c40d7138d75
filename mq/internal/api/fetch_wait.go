package api

import (
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

const (
	// rereadPause is the least time between two looks of a fetch that wants more than one byte, so that small appends do not have
	// it read everything again and again.
	rereadPause = 2 * time.Millisecond
	// keptPartsMax is for how many partitions a connection keeps memory and watches between two fetches.
	keptPartsMax = 16
)

// beginFetch returns the connection's fetchOp with its turn taken. The request before has been cut short. Only the goroutine that reads calls it.
func (c *conn) beginFetch() *fetchOp {
	op := c.fetch
	if op == nil {
		op = &fetchOp{turn: make(chan struct{}, 1)}
		op.again, c.fetch = op.run, op
	}
	op.turn <- struct{}{}
	op.cutShort.Store(false)
	op.parking.forget()
	return op
}

// finish gives the turn back.
func (op *fetchOp) finish() {
	if len(op.watched) > keptPartsMax {
		op.unwatch()
		op.watched = nil
	}
	if cap(op.named) > keptPartsMax {
		op.store, op.named = nil, nil
	}
	op.fetchAsk = fetchAsk{}
	<-op.turn
}

// endFetches waits for the last fetch, which has been cut short, and ends its watches.
func (c *conn) endFetches() {
	if op := c.fetch; op != nil {
		op.turn <- struct{}{}
		op.unwatch()
		op.parking.close()
	}
}

// wait leaves the request to be answered when there is enough to read, or no more time.
func (op *fetchOp) wait(d time.Duration) {
	for _, part := range op.parts {
		part.read.Again = true
	}
	op.cl.waiting, op.until = op, time.Now().Add(d)
	op.cl.c.startPolls()
	if op.watch() || !op.parking.park(op, d) {
		op.resume()
	}
}

// watch has the request's partitions watched. It reports whether that is new, so that something may have come unnoticed since the first look.
func (op *fetchOp) watch() bool {
	unwatched := func(part *fetchPart) bool { return !slices.Contains(op.watched, part.p) }
	if len(op.parts) == len(op.watched) && !slices.ContainsFunc(op.parts, unwatched) {
		return false
	}
	op.unwatch()
	for _, part := range op.parts {
		if part.p != nil {
			part.p.Watch(op, op.follower)
			op.watched = append(op.watched, part.p)
		}
	}
	return true
}

func (op *fetchOp) unwatch() {
	for _, p := range op.watched {
		p.Unwatch(op)
	}
	clear(op.watched)
	op.watched = op.watched[:0]
}

// Wake implements Watcher.
func (op *fetchOp) Wake() { op.parking.wake() }

// Note implements Watcher.
func (op *fetchOp) Note() {}

// cut has a waiting fetch answer now.
func (op *fetchOp) cut() {
	op.cutShort.Store(true)
	op.parking.wake()
}

func (op *fetchOp) resume() { op.cl.c.poll(op.again) }

// reauthorize refuses the partitions that have been closed to the client while the request waited.
func (op *fetchOp) reauthorize() {
	if !op.cl.access.renew() {
		return
	}
	for _, part := range op.parts {
		if code := op.cl.access.needFetch(part.topicRef, op.follower); code != kerr.None {
			part.p, part.code = nil, code
		}
	}
}

// run looks at the partitions, and answers or parks the request again.
func (op *fetchOp) run() {
	for {
		left := time.Until(op.until)
		op.reauthorize()
		body, total, settled := op.build(op.cl.begin())
		if left <= 0 || settled || total >= op.bytesMin || op.cutShort.Load() {
			op.cl.c.s.parked.put(op.parked)
			op.answer(body)
			return
		}
		*op.cl.buf = body
		if op.cl.release(); total > 0 {
			<-time.After(rereadPause)
			left -= rereadPause
		}
		if op.parking.park(op, left) {
			return
		}
	}
}

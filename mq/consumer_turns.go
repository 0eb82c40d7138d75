package mq

import (
	"slices"
	"sync/atomic"
	"time"
)

// One chunk, which is a partition's share of a fetch, can keep a slow loop busy for an hour. So a chunk is yielded in
// turns. When its turn is over, its partition goes behind the others that have chunks.
//
// Partitions without chunks cannot fetch while the prefetch buffer is full. So once in each round, partitions whose
// turn is over drop their chunks until there is free space. They fetch those records again later.

const (
	// roundPeriod is divided among the waiting chunks.
	roundPeriod = time.Second
	// turnMin bounds the cost of turns: each decompresses its first batch again.
	turnMin = 100 * time.Millisecond
)

// turnTimer ends a chunk's turn, so that the loop need not read the clock for each record. It runs on between two
// loops, since each of them may be short, as a transaction's is. Only the iterating goroutine calls its methods.
type turnTimer struct {
	length time.Duration
	timer  *time.Timer // nil before the first turn
	over   atomic.Bool
}

// begin starts a chunk's turn, unless it has begun.
func (t *turnTimer) begin(chunk *consumerChunk) {
	if chunk.inTurn {
		return
	}
	chunk.inTurn = true
	t.over.Store(false) // first, or it could erase the end of this turn
	if t.timer == nil {
		t.timer = time.AfterFunc(t.length, func() { t.over.Store(true) })
	} else {
		t.timer.Reset(t.length)
	}
}

func (t *turnTimer) stop() {
	if t.timer != nil {
		t.timer.Stop()
	}
}

// requeueLocked puts back a chunk that has records left: at the front, unless its turn is over.
func (c *Consumer) requeueLocked(chunk *consumerChunk) {
	c.mu.chunks = slices.Insert(c.mu.chunks, 0, chunk)
	if !chunk.inTurn || !c.turn.over.Load() {
		return
	}
	chunk.inTurn = false

	pp := chunk.pp
	pp.failures = 0
	var own []*consumerChunk
	others := c.mu.chunks[:0]
	for _, waiting := range c.mu.chunks {
		if waiting.pp == pp {
			own = append(own, waiting)
		} else {
			others = append(others, waiting)
		}
	}
	c.mu.chunks = append(others, own...)

	if c.mustFreeSpaceLocked() && !pp.needsTruncationCheck { // repositioning would skip that check
		c.repositionLocked(pp, pp.position.Load(), pp.yieldedEpoch.Load())
		if !c.prefetchFullLocked() {
			c.mu.spaceFreedAt = time.Now()
		}
	}
}

// mustFreeSpaceLocked reports whether a full buffer has kept a partition without chunks from fetching for a round.
func (c *Consumer) mustFreeSpaceLocked() bool {
	now := time.Now()
	if !c.prefetchFullLocked() || now.Sub(c.mu.spaceFreedAt) < roundPeriod {
		return false
	}
	for _, pp := range c.mu.partitions {
		if pp.bufferedChunks == 0 && !pp.suspendedLocked() && !now.Before(pp.backoffUntil) {
			return true
		}
	}
	return false
}

// fetchBytesMaxLocked returns the bound for the next fetch. While chunks are being dropped, a large fetch would bring
// only more to drop.
func (c *Consumer) fetchBytesMaxLocked(now time.Time) int {
	if now.Sub(c.mu.spaceFreedAt) < roundPeriod {
		return min(c.cfg.FetchBytesMax, c.cfg.PartitionBytesMax)
	}
	return c.cfg.FetchBytesMax
}

package transfer

import (
	"cmp"
	"context"

	"github.com/vivarium-go/vivarium/mq"
)

// Copies keep their order, but a delayed message does not: each cluster appends ("delivers") it when it is due there.
// If a delayed message D and an ordinary record R have the same key, the source's log may be D R and the target's R D.
// Both clusters then have all records, and yet compaction keeps different values. This file finds such keys.
//
// For each delayed message the copier's journal has a "handover", with the offsets of its deliveries in the Source and
// the Target. The maps deliveredAt find a handover by either offset.
//
// Only records that have reached both clusters count, so that a copy which merely lags is not reported.

// countReorderedKeys counts a partition's keys whose newest records differ, for the report of what is left behind.
func (c *copier) countReorderedKeys(ctx context.Context, p comparison) error {
	handovers := c.journal.handovers.inPartition(p.TopicPartition)

	// The order is the same up to the first delivery, so the logs are read only from there.
	sourceFrom, targetFrom := p.sourceRange.to, p.targetEnd
	for _, h := range handovers.source.deliveredAt {
		if deliveredByBoth(h) {
			nextCopy, _ := p.toTarget(h.Source) // where the target has the source's next ordinary record: R, before D
			sourceFrom = min(sourceFrom, h.Source)
			targetFrom = min(targetFrom, h.Target, nextCopy)
		}
	}
	if sourceFrom == p.sourceRange.to { // there is no delivery
		return nil
	}

	source := c.newCursor(c.Source, p.partition, offsetRange{max(sourceFrom, p.sourceRange.from), p.sourceRange.to})
	defer source.close()
	newest := newestOfDelayedKeys(ctx, source, p.partition, handovers)

	target := c.newCursor(c.Target, p.partition, offsetRange{max(targetFrom, p.targetRange.from), p.targetEnd})
	defer target.close()
	target.skips = func(r *mq.Record) bool {
		return !p.isCopy(r.Offset) && !deliveredByBoth(handovers.target.deliveredAt[r.Offset])
	}

	if n := countDifferingKeys(ctx, target, newest); n > 0 {
		c.leftBehind.add(Records, int64(n), "the newest values of keys in topic "+p.Topic,
			"the target has delivered a delayed message in another order than the source; "+startOverAdvice)
	}
	return cmp.Or(source.err, target.err)
}

// deliveredByBoth reports whether both clusters have delivered a message. h is nil for an ordinary record.
func deliveredByBoth(h *handover) bool {
	return h != nil && h.Source != undelivered && h.Target != undelivered
}

// newestOfDelayedKeys returns, for each key of a delayed message, the digest of the source's newest record with that
// key.
func newestOfDelayedKeys(ctx context.Context, source *cursor, p *partition, handovers *partitionHandovers) map[string]string {
	newest := map[string]string{}
	for r := source.next(ctx); r != nil; r = source.next(ctx) {
		_, copied := p.toTarget(r.Offset) // the target has a copy of this very record
		followsDelivery := copied && newest[string(r.Key)] != ""
		if followsDelivery || deliveredByBoth(handovers.source.deliveredAt[r.Offset]) {
			newest[string(r.Key)] = digestOf(r)
		}
	}
	return newest
}

// countDifferingKeys counts the keys in newest whose last record in the target has another digest.
func countDifferingKeys(ctx context.Context, target *cursor, newest map[string]string) int {
	differing := map[string]bool{}
	for r := target.next(ctx); r != nil; r = target.next(ctx) {
		want, ok := newest[string(r.Key)]
		if !ok {
			continue
		}
		if want == digestOf(r) {
			delete(differing, string(r.Key))
		} else {
			differing[string(r.Key)] = true
		}
	}
	return len(differing)
}

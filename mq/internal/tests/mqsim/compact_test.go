package mqsim

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
)

// compaction is what a model log lacks. The records stay in recs, since everything else that is checked goes by
// offsets.
type compaction struct {
	compactedAway map[int64]bool
	compactedEnd  int64 // compacted below this offset
	erased        int64 // tombstones may be missing below this one
}

// key and tombstone say what a record is to compaction.
func (r rec) key() int64      { return r.value % 199 }
func (r rec) tombstone() bool { return r.value%3 == 0 }

// truncateCompaction notes that a log is truncated.
func (c *compaction) truncateCompaction(end int64) {
	c.compactedEnd, c.erased = min(c.compactedEnd, end), min(c.erased, end)
	c.forget(end)
}

// forget forgets what is gone from end on: other records may come there.
func (c *compaction) forget(end int64) {
	maps.DeleteFunc(c.compactedAway, func(o int64, _ bool) bool { return o >= end })
}

// markCompactedAway notes which of the records that come at offset are gone already.
func (c *compaction) markCompactedAway(offset int64, gone []bool) {
	for i, g := range gone {
		if g {
			c.remove(offset + int64(i))
		}
	}
}

func (c *compaction) remove(offset int64) {
	if c.compactedAway == nil {
		c.compactedAway = map[int64]bool{}
	}
	c.compactedAway[offset] = true
}

func (c *compaction) goneFrom(offset int64, n int) []bool {
	out := make([]bool, n)
	for i := range out {
		out[i] = c.compactedAway[offset+int64(i)]
	}
	return out
}

// compact removes what later records below end supersede, and the tombstones that were there the last time.
func (l *modelLog) compact(end int64) {
	last := map[int64]int64{}
	for o := l.start; o < end; o++ {
		if !l.compactedAway[o] {
			last[l.at(o).key()] = o
		}
	}
	for o := l.start; o < end; o++ {
		switch r := l.at(o); {
		case l.compactedAway[o]:
		case last[r.key()] > o:
			l.remove(o)
		case r.tombstone() && o < l.compactedEnd:
			l.remove(o)
			l.erased = max(l.erased, o+1)
		}
	}
	l.compactedEnd = max(l.compactedEnd, end)
}

// checkLastValues finds a key that the log has another last record of than was committed.
func (l *modelLog) checkLastValues(committed []rec) error {
	want, got := map[int64]int64{}, map[int64]int64{}
	for o := l.start; o < min(l.end(), int64(len(committed))); o++ {
		r := committed[o]
		want[r.key()] = o
		if !l.compactedAway[o] {
			got[r.key()] = o
		}
	}
	for k, o := range want {
		if at, ok := got[k]; (ok && at != o) || (!ok && !committed[o].tombstone()) {
			return fmt.Errorf("the last record of key %d was committed at %d (tombstone: %v), the log has it at %d, %v", k, o, committed[o].tombstone(), at, ok)
		}
	}
	return nil
}

// compactLater has brokers compact their logs now and then, each its own.
func (c *cluster) compactLater(r *rand.Rand) {
	c.engine.After(sim.Exp(r, 400*time.Millisecond), func() {
		b, n := c.brokers[r.IntN(len(c.brokers))], c.partitionIDs[r.IntN(len(c.partitionIDs))]
		if p := b.parts[n]; b.up && p != nil && !p.failed {
			erased := p.log.erased
			hw, _ := p.replica.HighWatermark()
			if end := min(hw, p.log.synced); end > p.log.compactedEnd {
				p.log.compact(end)
				c.engine.Mark("compacted")
			}
			if p.log.erased > erased {
				c.engine.Mark("erased")
			}
		}
		c.compactLater(r)
	})
}

// Package leaderepoch is the leader epoch cache (KIP-101, KIP-279), by which two replicas find where their logs
// diverge. The logs on disk and those of the simulator both use it.
package leaderepoch

import "slices"

// Entry says that a leader epoch's batches begin at Start.
type Entry struct {
	Epoch int32
	Start int64
}

// Cache lists a log's leader epochs. Epochs and their starts strictly increase. Only the last epoch
// may be without batches.
type Cache []Entry

// Latest returns the last epoch, -1 if there is none.
func (c Cache) Latest() int32 {
	if len(c) == 0 {
		return -1
	}
	return c[len(c)-1].Epoch
}

// Assign records that an epoch begins at start, unless it is the latest already. It first drops the epochs without
// batches, even higher ones: a replica may have led without appending, and now copies records of an earlier epoch. The
// caller has checked that no remaining epoch is higher.
func (c Cache) Assign(epoch int32, start int64) Cache {
	c = c.TruncateEnd(start)
	if len(c) > 0 && c.Latest() == epoch {
		return c
	}
	return append(c, Entry{epoch, start})
}

// TruncateEnd forgets the epochs that begin at end or later.
func (c Cache) TruncateEnd(end int64) Cache {
	for len(c) > 0 && c[len(c)-1].Start >= end {
		c = c[:len(c)-1]
	}
	return c
}

// TruncateStart drops the epochs that end at or below start, and lets the first remaining one begin there at the
// earliest.
func (c Cache) TruncateStart(start int64) Cache {
	i := 0
	for i+1 < len(c) && c[i+1].Start <= start {
		i++
	}
	c = slices.Delete(c, 0, i)
	if len(c) > 0 && c[0].Start < start {
		c[0].Start = start
	}
	return c
}

// EndOffsetFor returns the largest epoch at or below the given one, and where it ends: at the start of the next epoch,
// or at logEnd. It returns (-1, -1) for an epoch newer than all. An epoch older than all ends where the first begins.
func (c Cache) EndOffsetFor(epoch int32, logEnd int64) (int32, int64) {
	if len(c) == 0 || epoch < 0 || epoch > c.Latest() {
		return -1, -1
	}
	if epoch == c.Latest() {
		return epoch, logEnd
	}
	for i := len(c) - 2; i >= 0; i-- {
		if c[i].Epoch <= epoch {
			return c[i].Epoch, c[i+1].Start
		}
	}
	return epoch, c[0].Start
}

// At returns the epoch of an offset, or -1 if the offset lies before the first epoch.
func (c Cache) At(offset int64) int32 {
	for _, entry := range slices.Backward(c) {
		if entry.Start <= offset {
			return entry.Epoch
		}
	}
	return -1
}

// StartOf returns where epoch begins.
func (c Cache) StartOf(epoch int32) (int64, bool) {
	for _, entry := range slices.Backward(c) {
		if entry.Epoch == epoch {
			return entry.Start, true
		}
	}
	return 0, false
}

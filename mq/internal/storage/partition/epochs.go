package partition

import "slices"

// epochStart says that a leader epoch's batches begin at Start.
type epochStart struct {
	Epoch int32
	Start int64
}

// epochs is the leader epoch cache (KIP-101, KIP-279). Epochs and their starts strictly increase. Only the last epoch
// may be without batches.
type epochs []epochStart

// latest returns the last epoch, -1 if there is none.
func (e epochs) latest() int32 {
	if len(e) == 0 {
		return -1
	}
	return e[len(e)-1].Epoch
}

// assign records that an epoch begins at start, unless it is the latest already. It first drops the epochs without
// batches, even higher ones: a replica may have led without appending, and now copies records of an earlier epoch. The
// caller has checked that no remaining epoch is higher.
func (e epochs) assign(epoch int32, start int64) epochs {
	e = e.truncateEnd(start)
	if len(e) > 0 && e.latest() == epoch {
		return e
	}
	return append(e, epochStart{epoch, start})
}

// truncateEnd forgets the epochs that begin at end or later.
func (e epochs) truncateEnd(end int64) epochs {
	for len(e) > 0 && e[len(e)-1].Start >= end {
		e = e[:len(e)-1]
	}
	return e
}

// truncateStart drops the epochs that end at or below start, and lets the first remaining one begin there at the
// earliest.
func (e epochs) truncateStart(start int64) epochs {
	i := 0
	for i+1 < len(e) && e[i+1].Start <= start {
		i++
	}
	e = slices.Delete(e, 0, i)
	if len(e) > 0 && e[0].Start < start {
		e[0].Start = start
	}
	return e
}

// endFor implements Partition.EndOffsetFor.
func (e epochs) endFor(epoch int32, leo int64) (int32, int64) {
	if len(e) == 0 || epoch < 0 || epoch > e.latest() {
		return -1, -1
	}
	if epoch == e.latest() {
		return epoch, leo
	}
	for i := len(e) - 2; i >= 0; i-- {
		if e[i].Epoch <= epoch {
			return e[i].Epoch, e[i+1].Start
		}
	}
	return epoch, e[0].Start
}

// at returns the epoch of an offset, or -1 if the offset lies before the first epoch.
func (e epochs) at(offset int64) int32 {
	for _, entry := range slices.Backward(e) {
		if entry.Start <= offset {
			return entry.Epoch
		}
	}
	return -1
}

// startOf returns where epoch begins.
func (e epochs) startOf(epoch int32) (int64, bool) {
	for _, entry := range slices.Backward(e) {
		if entry.Epoch == epoch {
			return entry.Start, true
		}
	}
	return 0, false
}

package zab

import (
	"cmp"
	"math"
	"slices"
)

// window is the part of the history that is in memory: entries above base.
//
// A position is the length of a prefix of the history, counted from an origin that is private to this window. It names
// the point after an entry, and stays valid when old entries are trimmed. Elements of entries are never overwritten, so
// callers may keep subslices.
type window struct {
	base    Zxid
	start   uint64 // position of base
	entries []Entry
	bytes   int // sum of len(Data)
	// trimmedMemory is the memory of the trimmed entries that are still in the array of entries.
	trimmedMemory int
}

const (
	// entryMemory is the size of an Entry without its data.
	entryMemory = 32
	// trimmedMemoryMin is the trimmedMemory that is not worth a new array, however small the window is.
	trimmedMemoryMin = 1 << 20
)

// end returns the position after the last entry.
func (w *window) end() uint64 { return w.start + uint64(len(w.entries)) }

// lastZxid returns the zxid of the last entry.
func (w *window) lastZxid() Zxid { return w.zxid(w.end()) }

// zxid returns the zxid of the entry before position pos, which lies in the window.
func (w *window) zxid(pos uint64) Zxid {
	if pos == w.start {
		return w.base
	}
	return w.entries[pos-w.start-1].Zxid
}

// pos returns the position after the last entry whose zxid is at most z, and w.start if there is none.
func (w *window) pos(z Zxid) uint64 {
	n := len(w.entries)
	if n == 0 || z < w.entries[0].Zxid {
		return w.start
	}
	last := w.entries[n-1].Zxid
	if z >= last {
		return w.end()
	}

	if z.Epoch() == last.Epoch() { // counters of an epoch have no gaps
		if back := int(last - z); back < n {
			return w.end() - uint64(back)
		}
	}
	i, found := slices.BinarySearchFunc(w.entries, z, func(e Entry, z Zxid) int { return cmp.Compare(e.Zxid, z) })
	if found {
		i++
	}
	return w.start + uint64(i)
}

// has reports whether z is the base or the zxid of an entry.
func (w *window) has(z Zxid) bool { return w.zxid(w.pos(z)) == z }

// slice returns the entries between two positions; the caller must not append to it.
func (w *window) slice(from, to uint64) []Entry {
	return w.entries[from-w.start : to-w.start : to-w.start]
}

func (w *window) append(es ...Entry) {
	if need := len(w.entries) + len(es); need > cap(w.entries) {
		w.reallocate(need)
	}
	w.entries = append(w.entries, es...)
	for i := range es {
		w.bytes += len(es[i].Data)
	}
}

// reallocate moves the entries to an array with space for twice n, which frees the trimmed ones.
func (w *window) reallocate(n int) {
	moved := make([]Entry, len(w.entries), max(2*n, 64))
	copy(moved, w.entries)
	w.entries = moved
	w.trimmedMemory = 0
}

// truncateAfter removes all entries after pos.
func (w *window) truncateAfter(pos uint64) {
	for _, e := range w.entries[pos-w.start:] {
		w.bytes -= len(e.Data)
	}
	n := pos - w.start
	w.entries = w.entries[:n:n] // the next append reallocates, so no element is overwritten
}

// trim removes the entries before pos.
func (w *window) trim(pos uint64) {
	if pos <= w.start {
		return
	}
	base := w.zxid(pos)
	n := pos - w.start
	for _, e := range w.entries[:n] {
		w.bytes -= len(e.Data)
		w.trimmedMemory += len(e.Data) + entryMemory
	}
	w.base = base
	w.start = pos
	w.entries = w.entries[n:]

	// Under a steady load, append reallocates before this is true. But a window that has shrunk, as after the replay of
	// a log, would keep all its former entries until as many new ones have come.
	if liveMemory := w.bytes + len(w.entries)*entryMemory; w.trimmedMemory > max(2*liveMemory, trimmedMemoryMin) {
		w.reallocate(len(w.entries))
	}
}

// reset replaces everything by the zxid of a snapshot. Positions go on from the former end.
func (w *window) reset(base Zxid) {
	*w = window{base: base, start: w.end() + 1}
}

// batchEnd returns the end of the longest run of entries between pos and limit that fits maxEntries and maxBytes. The
// first entry is included even if it exceeds maxBytes.
func (w *window) batchEnd(pos, limit uint64, maxEntries, maxBytes int) uint64 {
	limit = min(limit, pos+uint64(maxEntries))
	bytes := 0
	for i := pos; i < limit; i++ {
		bytes += len(w.entries[i-w.start].Data)
		if bytes > maxBytes && i > pos {
			return i
		}
	}
	return limit
}

// epochTails returns the last zxid of each epoch in the window, ascending, the newest tailsMax of them.
func (w *window) epochTails() []Zxid {
	var ts []Zxid
	for pos := w.end(); pos > w.start && len(ts) < tailsMax; {
		z := w.zxid(pos)
		ts = append(ts, z)
		pos = w.pos(MakeZxid(z.Epoch(), 0)) // the end of the epoch before, since counters begin at 1
	}
	slices.Reverse(ts)
	return ts
}

// commonPrefixEnd returns the end of the longest prefix that this history shares with a learner's log, and false if
// that end lies below the window. The learner's log begins after base, and tails has its last zxid in each epoch.
// Within an epoch one log is a prefix of the other, so the newest epoch that both have decides.
func (w *window) commonPrefixEnd(base Zxid, tails []Zxid) (Zxid, bool) {
	for _, t := range slices.Backward(tails) {
		mine := w.zxid(w.pos(MakeZxid(t.Epoch(), math.MaxUint32))) // this history's last zxid up to that epoch
		if mine.Epoch() != t.Epoch() {
			continue // this history has nothing of that epoch, or has it below the window
		}
		z := min(t, mine)
		return z, z >= w.base
	}
	// No epoch of the learner's log is shared, so only the point at which that log begins can be.
	return base, base >= w.base && w.has(base)
}

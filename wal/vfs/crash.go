package vfs

import (
	"cmp"
	"iter"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
)

// This file simulates a power loss on a Mem, which records every change that is not yet synced.
//
//  1. The changes are split into units that a crash keeps or loses as a whole: a directory entry, a file's size, or the
//     part of a write that lies in one sector.
//  2. Each unit gets an outcome, at random or by enumeration.
//  3. A copy of the file system is built by undoing all unsynced changes, and redoing each unit as its outcome says.
//
// After a failed Sync, a file's unsyncedOps also has operations whose outcome is fixed, and which get no units: those
// that the failure has dropped (lostBySync), and later ones that are durable (synced).

// sectorBytes is what a disk writes at a time; a write is torn at its multiples.
const sectorBytes = 512

// The outcomes of a crash for one unit of unsynced change.
const (
	outcomeOld     = iota // as before
	outcomeNew            // as written
	outcomeZero           // zeros; data only
	outcomeGarbage        // random bytes; data only
)

// unitKind tells which outcomes a unit can have: all four for data, only old and new for names and sizes.
type unitKind bool

const (
	unitData unitKind = true
	unitMeta unitKind = false
)

// undoUnsynced returns the content without the unsynced writes, and the bytes of each of those writes.
func (n *inode) undoUnsynced() (base []byte, written [][]byte) {
	base = make([]byte, n.size)
	n.copyOut(base, 0)
	written = make([][]byte, len(n.unsyncedOps))
	for i, op := range slices.Backward(n.unsyncedOps) {
		if op.truncate {
			base = append(base[:min(op.oldSize, op.newSize)], op.oldBytes...) // oldBytes is empty if the file grew
			continue
		}
		written[i] = slices.Clone(base[op.off : op.off+op.n])
		copy(base[op.off:], op.oldBytes)
		base = base[:op.oldSize]
	}
	return base, written
}

// fit truncates b to size, or extends it with zeros.
func fit(b []byte, size int64) []byte {
	if size <= int64(len(b)) {
		return b[:size]
	}
	return append(b, make([]byte, size-int64(len(b)))...)
}

// eachSector calls fn for each part of [off, off+n) that lies in one sector.
func eachSector(off, n int64, fn func(from, to int64)) {
	for end := off + n; off < end; {
		to := min(end, off-off%sectorBytes+sectorBytes)
		fn(off, to)
		off = to
	}
}

// pendingOp is a change of a directory or a file that a crash may undo.
type pendingOp struct {
	seq   uint64
	unit  *int       // where numberUnits stores the number of the change's first unit
	kinds []unitKind // of the change's units
}

// numberUnits numbers the units of unsynced change in the order in which they happened, and returns the kind of each.
// The caller holds the exclusive lock.
func (m *Mem) numberUnits() []unitKind {
	var ops []pendingOp
	seen := map[any]bool{}
	var visit func(node any)
	visit = func(node any) {
		if node == nil || seen[node] {
			return
		}
		seen[node] = true
		switch n := node.(type) {
		case *dirNode:
			n.eachNode(visit)
			for i := range n.unsyncedOps {
				op := &n.unsyncedOps[i]
				ops = append(ops, pendingOp{op.seq, &op.unit, []unitKind{unitMeta}})
			}
		case *inode:
			for i := range n.unsyncedOps {
				if op := &n.unsyncedOps[i]; !op.lostBySync && !op.synced {
					ops = append(ops, pendingOp{op.seq, &op.unit, op.kinds()})
				}
			}
		}
	}
	visit(m.root)

	slices.SortFunc(ops, func(a, b pendingOp) int { return cmp.Compare(a.seq, b.seq) })
	var kinds []unitKind
	for _, op := range ops {
		*op.unit = len(kinds)
		kinds = append(kinds, op.kinds...)
	}
	return kinds
}

// kinds lists the operation's units: the file's size, if it changed, and then each sector that was written.
func (op *fileOp) kinds() []unitKind {
	var kinds []unitKind
	if op.truncate || op.newSize > op.oldSize {
		kinds = append(kinds, unitMeta)
	}
	if !op.truncate {
		eachSector(op.off, op.n, func(_, _ int64) { kinds = append(kinds, unitData) })
	}
	return kinds
}

// eachNode calls fn for every node that the directory holds or may hold after a crash, ordered by name, then by time.
func (d *dirNode) eachNode(fn func(node any)) {
	for _, name := range slices.Sorted(maps.Keys(d.entries)) {
		fn(d.entries[name])
	}
	for _, op := range d.unsyncedOps {
		fn(op.prev)
		fn(op.node)
	}
}

// crash builds the file system that results from the outcomes, one for each unit. The caller holds the exclusive lock.
func (m *Mem) crash(outcomes []uint8) *Mem {
	c := NewMemNames(m.nameSync)
	c.crashes = m.crashes + 1
	c.capacity = m.capacity
	c.limited = m.limited
	firstLostSeq := uint64(math.MaxUint64)
	if m.nameSync != NamesByDir { // directory changes become durable in order, not independently
		firstLostSeq = m.root.firstLost(outcomes)
	}

	cloned := map[any]any{}
	var clone func(node any) any
	clone = func(node any) any {
		if n, ok := cloned[node]; ok {
			return n
		}
		switch n := node.(type) {
		case *dirNode:
			d := newDir()
			cloned[node] = d
			for name, sub := range n.entriesAfterCrash(outcomes, firstLostSeq) {
				d.entries[name] = clone(sub)
				c.addLinks(d.entries[name], 1)
			}
			return d
		case *inode:
			ino := n.afterCrash(outcomes)
			cloned[node] = ino
			return ino
		}
		return nil
	}

	c.root = clone(m.root).(*dirNode)
	return c
}

// firstLost returns the seq of the first directory change that the crash undoes. Where names are journalled in order,
// all later changes are undone with it.
func (d *dirNode) firstLost(outcomes []uint8) uint64 {
	lost := uint64(math.MaxUint64)
	d.eachNode(func(node any) {
		if sub, ok := node.(*dirNode); ok {
			lost = min(lost, sub.firstLost(outcomes))
		}
	})
	for _, op := range d.unsyncedOps {
		if outcomes[op.unit] == outcomeOld {
			lost = min(lost, op.seq)
		}
	}
	return lost
}

// entriesAfterCrash returns the directory's entries after undoing every change from lost on. The outcomes decide the
// earlier ones.
func (d *dirNode) entriesAfterCrash(outcomes []uint8, lost uint64) map[string]any {
	entries := make(map[string]any, len(d.entries))
	maps.Copy(entries, d.entries)
	set := func(name string, node any) {
		if node == nil {
			delete(entries, name)
		} else {
			entries[name] = node
		}
	}

	for _, op := range slices.Backward(d.unsyncedOps) {
		set(op.name, op.prev)
	}
	for _, op := range d.unsyncedOps {
		if op.seq < lost && outcomes[op.unit] != outcomeOld {
			set(op.name, op.node)
		}
	}
	return entries
}

// afterCrash returns the file as a crash with these outcomes leaves it.
func (n *inode) afterCrash(outcomes []uint8) *inode {
	c := &inode{size: n.size}
	if len(n.unsyncedOps) == 0 {
		c.chunks = make([][]byte, len(n.chunks))
		for i, chunk := range n.chunks {
			c.chunks[i] = slices.Clone(chunk)
		}
		return c
	}

	img, written := n.undoUnsynced()
	for i, op := range n.unsyncedOps {
		if !op.lostBySync {
			img = op.redo(img, written[i], outcomes)
		}
	}
	c.size = int64(len(img))
	c.copyIn(img, 0)
	return c
}

// redo applies the units of an operation to a file's content as the outcomes say, in the order of fileOp.kinds.
func (op *fileOp) redo(img, written []byte, outcomes []uint8) []byte {
	unit := op.unit
	nextOutcome := func() uint8 {
		if op.synced {
			return outcomeNew
		}
		unit++
		return outcomes[unit-1]
	}

	if op.truncate {
		if sizeOutcome := nextOutcome(); sizeOutcome == outcomeOld {
			return img
		}
		return fit(img, op.newSize)
	}
	if op.newSize > op.oldSize {
		if sizeOutcome := nextOutcome(); sizeOutcome != outcomeOld {
			img = fit(img, max(op.newSize, int64(len(img))))
		}
	}

	eachSector(op.off, op.n, func(from, to int64) {
		o := nextOutcome()
		if o == outcomeOld {
			return
		}
		img = fit(img, max(to, int64(len(img))))
		piece := img[from:to]
		switch o {
		case outcomeNew:
			copy(piece, written[from-op.off:])
		case outcomeZero:
			clear(piece)
		case outcomeGarbage:
			garbage := rand.NewPCG(uint64(from), uint64(unit))
			for j := range piece {
				piece[j] = byte(garbage.Uint64())
			}
		}
	})
	return img
}

// CrashClone returns a state that the disk may be in after a power loss now, chosen with rng. The result is an
// independent file system, fully durable and without locks; the original does not change. With probability 1/4 no
// unsynced change survives, with 1/4 all do, and otherwise each name, size and sector is decided separately.
func (m *Mem) CrashClone(rng *rand.Rand) *Mem {
	m.mu.Lock()
	defer m.mu.Unlock()
	kinds := m.numberUnits()
	outcomes := make([]uint8, len(kinds))
	switch rng.IntN(4) {
	case 0:
		fill(outcomes, outcomeOld)
	case 1:
		fill(outcomes, outcomeNew)
	default:
		drawOutcomes(outcomes, kinds, rng)
	}
	return m.crash(outcomes)
}

// Clone returns a copy in which everything written so far is durable: what the
// next process finds when only this one was killed.
func (m *Mem) Clone() *Mem {
	m.mu.Lock()
	defer m.mu.Unlock()
	outcomes := make([]uint8, len(m.numberUnits()))
	fill(outcomes, outcomeNew)
	return m.crash(outcomes)
}

func fill(outcomes []uint8, o uint8) {
	for i := range outcomes {
		outcomes[i] = o
	}
}

// drawOutcomes draws a probability of survival, and then the outcome of each unit.
func drawOutcomes(outcomes []uint8, kinds []unitKind, rng *rand.Rand) {
	p := rng.Float64()
	for i, k := range kinds {
		switch {
		case rng.Float64() < p:
			outcomes[i] = outcomeNew
		case k == unitData && rng.IntN(3) == 0:
			outcomes[i] = outcomeZero
		case k == unitData && rng.IntN(3) == 0:
			outcomes[i] = outcomeGarbage
		default:
			outcomes[i] = outcomeOld
		}
	}
}

// CrashOptions limits the states that Crashes yields.
type CrashOptions struct {
	// ExhaustiveMax is the largest number n of unsynced units (names, sizes, sectors) for which all 2^n subsets are
	// tried. With more units, Crashes tries every prefix, all units but one, and each unit alone.
	ExhaustiveMax int
	// Random is the number of further states drawn with Rand, if anything is unsynced. They include zeros and garbage.
	Random int
	Rand   *rand.Rand
}

// Crashes yields states that the disk may be in after a power loss now. First come subsets of the unsynced changes, as
// the options say. Then each unsynced sector holds zeros and garbage, with all other units old and with all new. Random
// states come last. The caller must not change the file system meanwhile.
func (m *Mem) Crashes(o CrashOptions) iter.Seq[*Mem] {
	return func(yield func(*Mem) bool) {
		m.mu.Lock()
		kinds := m.numberUnits()
		m.mu.Unlock()
		n := len(kinds)
		outcomes := make([]uint8, n)
		try := func() bool {
			m.mu.Lock()
			m.numberUnits()
			c := m.crash(outcomes)
			m.mu.Unlock()
			return yield(c)
		}
		if !subsets(outcomes, o.ExhaustiveMax, try) || !damagedSectors(outcomes, kinds, try) {
			return
		}
		for range o.Random {
			if n == 0 {
				return
			}
			drawOutcomes(outcomes, kinds, o.Rand)
			if !try() {
				return
			}
		}
	}
}

// damagedSectors calls try with each sector in turn zeroed or garbled, while the other units are all old or all new.
// It returns false as soon as try does.
func damagedSectors(outcomes []uint8, kinds []unitKind, try func() bool) bool {
	for i, k := range kinds {
		if k != unitData {
			continue
		}
		for _, rest := range []uint8{outcomeOld, outcomeNew} {
			for _, o := range []uint8{outcomeZero, outcomeGarbage} {
				fill(outcomes, rest)
				outcomes[i] = o
				if !try() {
					return false
				}
			}
		}
	}
	return true
}

// subsets calls try with outcomes set to each subset of surviving units that CrashOptions.ExhaustiveMax describes. It
// returns false as soon as try does.
func subsets(outcomes []uint8, exhaustiveMax int, try func() bool) bool {
	n := len(outcomes)
	if n <= exhaustiveMax {
		for set := range uint64(1) << n {
			for i := range outcomes {
				outcomes[i] = uint8(set >> i & 1)
			}
			if !try() {
				return false
			}
		}
		return true
	}

	for prefix := range n + 1 {
		fill(outcomes, outcomeOld)
		fill(outcomes[:prefix], outcomeNew)
		if !try() {
			return false
		}
	}

	for i := range n {
		for _, rest := range []uint8{outcomeOld, outcomeNew} {
			fill(outcomes, rest)
			outcomes[i] = outcomeNew - rest // the opposite of the other units
			if !try() {
				return false
			}
		}
	}
	return true
}

package table

import "github.com/google/btree"

// rows is a table's content. A B-tree orders the keys, and makes snapshots cheap. Searching a large tree misses the
// processor's caches at every level, so reads and updates of one key go through a hash index instead.
//
// Both point to the same cells. A cell is updated in place unless a snapshot may share it; then it is replaced.
type rows struct {
	tree      *btree.BTreeG[*cell]
	index     map[string]*cell // nil in a snapshot
	snapshots uint64           // how many were taken
}

type cell struct {
	row
	snapshots uint64 // rows.snapshots when the cell was made; any later snapshot shares it
}

func newRows() *rows {
	return &rows{tree: btree.NewG(16, func(a, b *cell) bool { return a.key < b.key }), index: map[string]*cell{}}
}

// snapshot returns a read-only copy in constant time. It is safe to read while the original changes.
func (all *rows) snapshot() *rows {
	all.snapshots++
	return &rows{tree: all.tree.Clone()}
}

// get returns a key's row, which has no versions if the key is unknown.
func (all *rows) get(key string) row {
	c := all.index[key]
	if all.index == nil {
		c, _ = all.tree.Get(&cell{key: key})
	}
	if c == nil {
		return row{key: key}
	}
	return c.row
}

func (all *rows) put(r row) {
	if c := all.index[r.key]; c != nil && c.snapshots == all.snapshots {
		c.versions = r.versions
		return
	}
	c := &cell{r, all.snapshots}
	all.index[r.key] = c
	all.tree.ReplaceOrInsert(c)
}

func (all *rows) delete(key string) {
	if c := all.index[key]; c != nil {
		delete(all.index, key)
		all.tree.Delete(c)
	}
}

// deleteTombstones deletes the rows that have only tombstones. It takes no snapshot, after which the next update of
// every key would have to search the tree.
func (all *rows) deleteTombstones() {
	for key, c := range all.index {
		if c.onlyTombstones() {
			all.delete(key)
		}
	}
}

// ascend calls visit for the rows from a key on, until it returns false.
func (all *rows) ascend(from string, visit func(row) bool) {
	all.tree.AscendGreaterOrEqual(&cell{key: from}, func(c *cell) bool { return visit(c.row) })
}

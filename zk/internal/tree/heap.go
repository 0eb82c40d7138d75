package tree

import "github.com/vivarium-go/vivarium/zk/internal/jute"

// Estimates of memory, beside the lengths of paths, data and ids.
const (
	znodeHeapBytes    = 300
	aclEntryHeapBytes = 64
	// aclSharedBytes is the size up to which an ACL is not counted, because most znodes share one of a few short ACLs.
	aclSharedBytes = 512
)

// HeapBytes estimates the memory that the znodes take.
func (s Stats) HeapBytes() int64 { return s.DataBytes + s.ACLBytes + znodeHeapBytes*s.Znodes }

func (a *ACL) heapBytes() int64 {
	if a == nil {
		return 0
	}
	return aclHeapBytes(a.entries, nil)
}

// aclHeapBytes estimates the memory of a list after its "auth" entries are expanded to ids.
func aclHeapBytes(list []jute.ACL, ids []jute.ID) (n int64) {
	entryBytes := func(id jute.ID) int64 { return int64(aclEntryHeapBytes + len(id.Scheme) + len(id.ID)) }
	for _, e := range list[:min(len(list), aclEntriesMax)] {
		n += entryBytes(e.ID)
		if e.ID.Scheme == "auth" {
			for _, id := range ids {
				n += entryBytes(id)
			}
		}
	}
	if n <= aclSharedBytes {
		return 0
	}
	return n
}

// Growth returns by about how much a transaction would raise the published tree's HeapBytes, apart from what it frees.
func (t *Tree) Growth(txn *Txn) (n int64) {
	switch txn.Kind {
	case KindOp:
		n = t.growthOf(&txn.Op, txn.Auth)
	case KindMulti:
		for i := range txn.Ops {
			n += t.growthOf(&txn.Ops[i], txn.Auth)
		}
	}
	return n
}

func (t *Tree) growthOf(op *jute.Op, ids []jute.ID) int64 {
	var data, acl int64 // the znode's current sizes
	if node, _ := t.Lookup(op.Path); node.Exists() {
		data = int64(len(node.Data()))
		acl = node.ACL().heapBytes()
	}
	switch op.Type {
	case jute.OpDelete, jute.OpDeleteContainer, jute.OpCheck:
		return 0
	case jute.OpSetData:
		return max(int64(len(op.Data))-data, 0)
	case jute.OpSetACL:
		return max(aclHeapBytes(op.ACL, ids)-acl, 0)
	}
	return int64(znodeHeapBytes+len(op.Path)+len(op.Data)) + aclHeapBytes(op.ACL, ids)
}

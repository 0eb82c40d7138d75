package vfs

import "errors"

// On ext4 under some kernels, new blocks whose first write-back has failed stay unwritten: writing their cached pages
// again and syncing succeeds, and still stores nothing. Mem does that to all bytes of a failed sync, new or not, but
// only for the error of this module's own tests, unsynced.ErrUnwritten.

// unwrittenRange is the part of a file in which all writes are lost, until its cache is dropped or it is cut off.
type unwrittenRange struct {
	off, end int64 // empty unless off < end
	dirty    bool  // it was written since the last sync, so its pages cannot be dropped
}

// firstPart returns how many of the n bytes at off lie all inside the range, or all outside.
func (u unwrittenRange) firstPart(off, n int64) (length int64, inside bool) {
	switch {
	case off >= u.end:
		return n, false
	case off < u.off:
		return min(n, u.off-off), false
	}
	return min(n, u.end-off), true
}

func leavesUnwritten(err error) bool {
	var marked interface{ LeavesBlocksUnwritten() }
	return errors.As(err, &marked)
}

// leaveUnwritten makes the range span the lost writes.
func (n *inode) leaveUnwritten() {
	u := unwrittenRange{off: n.size}
	for _, op := range n.unsyncedOps {
		if op.lostBySync && !op.truncate {
			u.off = min(u.off, op.off)
			u.end = min(max(u.end, op.off+op.n), n.size)
		}
	}
	n.unwritten = u
}

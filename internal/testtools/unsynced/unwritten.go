package unsynced

import "github.com/vivarium-go/vivarium/wal/vfs"

// ErrUnwritten is a worse vfs.ErrSyncLost. If a hook on a vfs.Mem fails a sync with it, later writes to the same bytes
// are lost too, although their syncs succeed. That lasts until the file's cache is dropped after a sync, or until the
// bytes are truncated away.
var ErrUnwritten error = unwrittenError{}

type unwrittenError struct{}

func (unwrittenError) Error() string { return "blocks left unwritten by a failed sync" }
func (unwrittenError) Unwrap() error { return vfs.ErrSyncLost }

// LeavesBlocksUnwritten is the method by which vfs.Mem recognizes the error.
func (unwrittenError) LeavesBlocksUnwritten() {}

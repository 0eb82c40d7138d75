package descriptors

// LateSyncer is an optional interface of a log's file, for files whose Sync writes to a second log. A file is normally
// synced before it is closed to free its descriptor. That could deadlock here, because the second log may be the one
// that waits for the descriptor.
type LateSyncer interface {
	// SyncLater returns a function that syncs the file after it is closed, or nil if it must be synced before.
	SyncLater() func() error
}

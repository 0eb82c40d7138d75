package descriptors

// LateSyncer is a file whose bytes may be stored in another log. That log may be the one that waits for a descriptor,
// so syncing the file before closing it to free one could deadlock.
type LateSyncer interface {
	// SyncLater returns a function that syncs the file after it is closed, or nil if it must be synced before.
	SyncLater() func() error
}

package descriptors

// LateSyncer is a file whose bytes may lie in another log. That log may be the very one that is short of a descriptor, so a sync before the file
// is closed for it could wait for ever.
type LateSyncer interface {
	// SyncLater returns a function that syncs the file after it was closed; nil if it has to be synced before.
	SyncLater() func() error
}

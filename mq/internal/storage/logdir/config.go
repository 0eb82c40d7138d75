package logdir

import (
	"log/slog"
	"time"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Config says where a broker's data directories are, and how they store logs. It has no defaults.
type Config struct {
	BrokerID int32
	FS       vfs.FS
	Dirs     []string
	// ClusterRoot is the root directory of a cluster that runs within this process, or "". That directory is durable
	// already, which saves syncs when a data directory is created in it.
	ClusterRoot string
	Logger      *slog.Logger

	// Small logs may be "packed": kept in one journal for the whole data directory, instead of files of their own
	// (package packfs). PackPartitionBytes is the size up to which a log may stay there; 0 packs none.
	PackPartitionBytes int64
	// PackMinReplicas is the number of replicas from which a broker packs logs. If FS is in memory, the broker begins
	// to pack only if this is 0.
	PackMinReplicas int64
	// SharedSyncs says when logs share their syncs. A redo log from an earlier run is replayed in any case.
	SharedSyncs SharedSyncs
	// A follower that must truncate records which may have been acknowledged saves them in separate files (package
	// setaside). SetAsideBytes bounds the size of those files, and SetAsideRetention their age if it is positive.
	SetAsideBytes     int64
	SetAsideRetention time.Duration
}

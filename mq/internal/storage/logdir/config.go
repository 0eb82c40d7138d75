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
	// ClusterRoot is the directory of the cluster that runs this broker in its own process, or "".
	ClusterRoot string
	Logger      *slog.Logger

	// PackPartitionBytes is the size up to which a partition's log may be in the shared journal; 0 packs none.
	PackPartitionBytes int64
	// PackMinReplicas is how many replicas a broker needs to pack logs. In memory, it packs only if this is 0.
	PackMinReplicas int64
	// SetAsideBytes and SetAsideRetention bound the records that package setaside keeps.
	SetAsideBytes     int64
	SetAsideRetention time.Duration
}

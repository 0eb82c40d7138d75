package logdir

import (
	"log/slog"
	"time"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// testConfig returns the configuration of a broker with one data directory.
func testConfig(dir string, disk vfs.FS) *Config {
	return &Config{
		BrokerID: 1, FS: disk, Dirs: []string{dir}, Logger: slog.New(slog.DiscardHandler),
		PackPartitionBytes: 64 << 10, PackMinReplicas: 200, SetAsideBytes: 1 << 30, SetAsideRetention: time.Hour,
	}
}

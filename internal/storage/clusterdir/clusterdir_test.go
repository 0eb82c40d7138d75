package clusterdir

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

func TestOnlyPlainIDsCount(t *testing.T) {
	require.Equal(t, Size{Brokers: 3, Servers: 1}, SizeOf([]string{"mq-1", "mq-3", "mq-2026", "mq-07", "mq-9.old", "8", "zk-1", "former-zk-2"}))
}

func TestEachReaderKeepsItsLayout(t *testing.T) {
	for _, c := range []struct {
		dirs, roots, splitRoots string
		warnings                int
	}{
		{"zk-1 mq-1", "d", "d", 0},
		{"zk/zk-1 mq/mq-1", "d/mq", "d/mq", 0},
		{"mq/mq-1", "d", "d/mq", 0},
		{"zk/zk-1 mq/mq-1 zk-1 mq-1", "d", "d/mq", 1},
	} {
		disk := vfs.NewMem()
		for dir := range strings.FieldsSeq(c.dirs) {
			require.NoError(t, disk.MkdirAll(filepath.Join("d", dir), 0o700))
		}
		_, brokers := Roots(disk, "d")
		require.Equal(t, c.roots, filepath.ToSlash(brokers), c.dirs)
		_, brokers = SplitRoots(disk, "d")
		require.Equal(t, c.splitRoots, filepath.ToSlash(brokers), c.dirs)

		var log testlog.Buffer
		WarnOfTwoClusters(disk, "d", brokers, log.Logger())
		require.Equal(t, c.warnings, log.Count("two clusters"), c.dirs)
	}
}

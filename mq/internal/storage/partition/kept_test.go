package partition

import (
	"math"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// With relaxed flush, SyncedEnd covers a record only once the next process would find its segment.
func TestCachedRecordsOutliveTheProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		var manifest sync.Mutex // held: the log's manifest does not appear
		fsys := vfs.Inject(disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpRename && filepath.Base(op.Name) == "MANIFEST.tmp" {
				manifest.Lock()
				defer manifest.Unlock()
			}
			return nil
		})
		b := newBench(t, fsys, func(c *Config) { c.Settings.FlushMessages = math.MaxInt64 }).lead(0)
		manifest.Lock()
		b.add(0, plain(3, 10, 0))
		b.add(0, plain(2, 10, 0))
		require.Zero(t, b.SyncedEnd())
		manifest.Unlock()
		synctest.Wait()
		require.EqualValues(t, 5, b.SyncedEnd())
		require.EqualValues(t, 5, b.notified.Load())
		b.add(0, plain(2, 10, 0))
		require.EqualValues(t, 7, b.SyncedEnd(), "at once, in a segment that has a name")

		next, err := Open(Config{Dir: b.cfg.Dir, FS: disk, TopicID: b.cfg.TopicID}) // the first one has not closed anything
		require.NoError(t, err)
		require.EqualValues(t, 7, next.LEO())
		next.Abort()
		b.Abort()
		require.NoError(t, b.flusher.Close())
	})
}

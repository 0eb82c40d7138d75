//go:build integration

package replicahost

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// unmount moves the host's only data directory away, and lets the host notice that.
func (h testHost) unmount() {
	require.NoError(h.t, h.cfg.FS.Rename(h.cfg.DataDir, "unmounted"))
	require.True(h.t, h.dirs.All()[0].Vanished())
	synctest.Wait()
}

// remount undoes unmount, and returns how many probes pass until the directory is online.
func (h testHost) remount() (probes int) {
	require.NoError(h.t, h.cfg.FS.Rename("unmounted", h.cfg.DataDir))
	for h.dirs.All()[0].Failure() != nil {
		probes++
		require.Less(h.t, probes, 100, "the directory stays offline")
		synctest.Sleep(logdir.ProbePeriod) // virtual
	}
	return probes
}

func TestVanishedDirectoryReturnsWithItsRecords(t *testing.T) {
	withHost(t, brokercfg.Config{FS: vfs.NewMem(), DataDir: "data"}, func(t *testing.T, h testHost) {
		h.produce("t", "a")
		h.unmount()
		require.Equal(t, []int32{1}, h.view.Image().Partition("t", 0).State.Offline)

		synctest.Sleep(5 * logdir.ProbePeriod) // virtual
		require.Empty(t, h.OfTopic("t"), "its replicas are closed")
		require.ErrorIs(t, h.dirs.All()[0].Failure(), logdir.ErrVanished)

		h.remount()
		h.produce("t", "b")
		require.EqualValues(t, 2, h.OfTopic("t")[0].log.LEO())
	})
}

func TestRelaxedTopicIsUntrustedAfterAnOutage(t *testing.T) {
	withHost(t, brokercfg.Config{FS: vfs.NewMem(), DataDir: "data"}, func(t *testing.T, h testHost) {
		h.create("relaxed", 1, map[string]string{"flush.messages": "1000"})
		h.produce("relaxed", "a")
		h.produce("t", "a")
		h.unmount()
		h.remount()

		img := h.view.Image()
		require.Equal(t, []int32{1}, img.Partition("relaxed", 0).State.Untrusted)
		require.Empty(t, img.Partition("t", 0).State.Untrusted)
	})
}

func TestDirectoryThatKeepsFailingStaysOfflineForLonger(t *testing.T) {
	withHost(t, brokercfg.Config{FS: vfs.NewMem(), DataDir: "data"}, func(t *testing.T, h testHost) {
		var probes []int
		for range 4 {
			h.unmount()
			probes = append(probes, h.remount())
		}
		require.IsIncreasing(t, probes)

		time.Sleep(3 * reopenBackoff.Max) // virtual
		h.unmount()
		require.Equal(t, probes[0], h.remount(), "old failures do not count")
	})
}

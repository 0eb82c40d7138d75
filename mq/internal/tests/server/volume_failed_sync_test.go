//go:build integration

package server_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/internal/testtools/unsynced"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// R35.5: each sync of a partition's segment fails in turn, from a new topic's first one to those that empty the redo
// log. The broker goes on, and later loses power.
func TestSegmentSyncErrorWalk(t *testing.T) {
	step := int64(1)
	if sim.Sampled() {
		step = 5
	}
	for at, reached := int64(1), true; reached; at += step {
		t.Log("the failing sync:", at)
		var cut powerCut
		synctest.Test(t, func(t *testing.T) {
			var syncs atomic.Int64
			c := startBusyWith(t, func(op vfs.Op) error {
				ofPartition := strings.Contains(op.Name, "topics") && strings.HasSuffix(op.Name, ".seg")
				if op.Kind == vfs.OpSync && ofPartition && syncs.Add(1) == at {
					return unsynced.ErrUnwritten
				}
				return nil
			}, vfs.NewMem())
			testwait.Sleep(4 * time.Second)
			c.stopLoad()
			testwait.Sleep(time.Minute)
			cut = c.cut(nil)
			reached = syncs.Load() >= at
			require.Greater(t, syncs.Load(), int64(busyPartitions))
		})
		cut.requireAllRecords(t)
	}
}

//go:build integration

package server_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// withHouses runs fn for the servers of zoo.cfg files, and for those of nodes.
func withHouses(t *testing.T, fn func(t *testing.T, h *house, inNode bool)) {
	for name, inNode := range map[string]bool{"servers": false, "nodes": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newHouse(t, false)
				edit := h.edit
				h.edit = func(c *servercfg.Config) {
					edit(c)
					c.InNode = inNode
				}
				fn(t, h, inNode)
			})
		})
	}
}

// workAlone starts server 1 by itself, creates five znodes, and stops it.
func (h *house) workAlone(prefix string) {
	h.start(1, true, specs(1)...)
	h.ready(1)
	require.NoError(h.t, h.create(prefix, 5, 1, 1).Close())
	h.stop(1)
}

// workTogether starts some of three servers, creates five znodes, and stops them.
func (h *house) workTogether(prefix string, ids ...int64) {
	h.restart(ids...)
	h.ready(ids...)
	require.NoError(h.t, h.create(prefix, 5, 1, ids...).Close())
	testwait.Sleep(time.Second)
	h.stop(ids...)
}

// requireRefused checks that a server does not serve, and says why. A node's server has stopped.
func (h *house) requireRefused(id int64, inNode bool) {
	require.ErrorContains(h.t, h.servers[id].Health(), "have forked")
	require.ErrorContains(h.t, h.servers[id].Health(), peer.ForeignRemedy)
	require.Equal(h.t, inNode, h.servers[id].Err() != nil)
}

// One server has grown to three, is rolled back, works on alone, and meets the two old directories.
func TestSecondGrowthBesideOldDirectories(t *testing.T) {
	for _, starts := range []int{1, 4, 140} { // fewer epochs than the three have used, more, and more than the marks cover
		withHouses(t, func(t *testing.T, h *house, inNode bool) {
			h.workAlone("/old")
			snapshot := h.disks[1].Clone()
			for _, prefix := range []string{"/undone-a", "/undone-b", "/undone-c"} {
				h.workTogether(prefix, 1, 2, 3)
			}
			h.disks[1] = snapshot
			for range starts - 1 {
				h.start(1, false, specs(1)...)
				h.ready(1)
				testwait.Sleep(time.Millisecond)
				h.stop(1)
			}
			h.workAlone("/new")

			h.restart(1, 2, 3)
			testwait.Sleep(10 * time.Second)
			h.requireRefused(1, inNode)
			if inNode {
				h.requireRefused(2, inNode)
				h.requireRefused(3, inNode)
			}
			h.stop(1, 2, 3)

			h.restart(2, 3)
			h.ready(2, 3)
			require.Equal(t, []int{15, 0}, []int{h.count("/undone", 2), h.count("/new", 2)})
			h.stop(2, 3)
			h.disks[2], h.disks[3] = vfs.NewMem(), vfs.NewMem()
			h.restart(1, 2, 3)
			h.ready(1, 2, 3)
			require.Equal(t, []int{5, 0, 5}, []int{h.count("/old", 3), h.count("/undone", 3), h.count("/new", 3)})
		})
	}
}

// The old directories learn of the fork shortly before they would elect a leader.
func TestOldDirectoriesDoNotOutrunALateFirstHost(t *testing.T) {
	withHouses(t, func(t *testing.T, h *house, inNode bool) {
		h.workAlone("/old")
		snapshot := h.disks[1].Clone()
		h.workTogether("/undone", 1, 2, 3)
		h.disks[1] = snapshot
		h.workAlone("/new")

		h.restart(2, 3)
		testwait.Sleep(2 * time.Second)
		h.restart(1)
		testwait.Sleep(10 * time.Second)
		h.requireRefused(1, inNode)
		if inNode {
			h.requireRefused(2, inNode)
			h.requireRefused(3, inNode)
		}
	})
}

func TestServerFromBeforeTheGrowthCatchesUp(t *testing.T) {
	for _, earlierStarts := range [][]string{nil, {"/earlier"}} { // the first epoch has no mark
		withHouses(t, func(t *testing.T, h *house, _ bool) {
			for _, prefix := range earlierStarts {
				h.workAlone(prefix)
			}
			h.workAlone("/old")
			snapshot := h.disks[1].Clone()
			h.workTogether("/new", 1, 2, 3)
			h.disks[1] = snapshot
			h.restart(1, 2, 3)
			h.ready(1, 2, 3)
			require.Equal(t, 5, h.count("/new", 1))
		})
	}
}

// All directories are rolled back, and go on in the same epochs. Then one directory of the abandoned history turns up.
func TestDirectoryOfAnAbandonedHistory(t *testing.T) {
	withHouses(t, func(t *testing.T, h *house, inNode bool) {
		h.workTogether("/old", 1, 2, 3)
		snapshots := []*vfs.Mem{h.disks[1].Clone(), h.disks[2].Clone(), h.disks[3].Clone()}
		h.workTogether("/undone-a", 1, 2, 3)
		h.workTogether("/undone-b", 1, 2, 3)
		stale := h.disks[3]
		h.disks[1], h.disks[2], h.disks[3] = snapshots[0], snapshots[1], snapshots[2]
		h.workTogether("/new", 1, 2, 3)

		h.disks[3] = stale
		h.restart(1, 2, 3)
		h.ready(1, 2)
		testwait.Sleep(10 * time.Second)
		h.requireRefused(3, inNode)
		require.Equal(t, []int{0, 5}, []int{h.count("/undone", 1), h.count("/new", 1)})
	})
}

// A majority is rolled back, and goes on without the third. Only outside a node does that one set its entries aside.
func TestMajorityGoesOnFromSnapshots(t *testing.T) {
	withHouses(t, func(t *testing.T, h *house, inNode bool) {
		h.workTogether("/old", 1, 2, 3)
		snapshots := []*vfs.Mem{h.disks[1].Clone(), h.disks[2].Clone()}
		h.workTogether("/undone", 1, 2, 3)
		h.disks[1], h.disks[2] = snapshots[0], snapshots[1]
		h.workTogether("/new", 1, 2)

		h.restart(1, 2, 3)
		h.ready(1, 2)
		testwait.Sleep(10 * time.Second)
		require.Equal(t, []int{0, 5}, []int{h.count("/undone", 1), h.count("/new", 1)})
		if inNode {
			h.requireRefused(3, inNode)
			require.Empty(t, h.setAside(3, ""))
		} else {
			require.Equal(t, 5, h.count("/new", 3))
		}
	})
}

func TestServerThatHasMissedAllMarksCatchesUp(t *testing.T) {
	withHouses(t, func(t *testing.T, h *house, _ bool) {
		h.workTogether("/old", 1, 2, 3)
		h.workTogether("/older", 1, 2, 3)
		edit := h.edit
		h.edit = func(c *servercfg.Config) {
			edit(c)
			c.CounterMax = 4 // a leader resigns after its mark and three writes
		}
		h.restart(1, 2)
		h.create("/filler", 3*140, 1, 1, 2)
		h.stop(1, 2)
		h.edit = edit

		h.workTogether("/new", 1, 2)
		h.restart(1, 2, 3)
		h.ready(1, 2, 3)
		require.Equal(t, 5, h.count("/new", 3))
	})
}

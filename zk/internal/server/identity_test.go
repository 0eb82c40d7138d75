//go:build integration

package server_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/datadir"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/server"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// house is a flock whose servers are those of zoo.cfg files: no reconfiguration, and a
// log each.
type house struct {
	*flock
	logs map[int64]*testlog.Buffer
}

func newHouse(t *testing.T, reconfig bool) *house {
	h := &house{logs: make(map[int64]*testlog.Buffer)}
	h.flock = newFlock(t, func(c *servercfg.Config) {
		h.logs[c.ID] = new(testlog.Buffer)
		c.ReconfigEnabled = reconfig
		c.Logger = slog.New(slog.NewTextHandler(h.logs[c.ID], nil))
	})
	return h
}

func (h *house) stop(ids ...int64) {
	for _, id := range ids {
		require.NoError(h.t, h.servers[id].Close())
	}
}

// write creates n znodes below /kept through the given servers, and kept counts them.
func (h *house) write(n int, ids ...int64) {
	c := h.connect(ids...)
	_, err := c.Create(h.t.Context(), "/kept", nil, zk.Persistent)
	require.NoError(h.t, err)
	for i := range n {
		_, err := c.Create(h.t.Context(), fmt.Sprintf("/kept/%d", i), nil, zk.Persistent)
		require.NoError(h.t, err)
	}
	require.NoError(h.t, c.Close())
}

func (h *house) kept(ids ...int64) int {
	c := h.connect(ids...)
	children, _, err := c.Children(h.t.Context(), "/kept")
	require.NoError(h.t, err)
	require.NoError(h.t, c.Close())
	return len(children)
}

// wait gives the servers time in which nothing may change.
func (h *house) notReady(ids ...int64) {
	time.Sleep(time.Minute)
	for _, id := range ids {
		require.ErrorIs(h.t, h.servers[id].Health(), server.ErrNotServing, "server %d", id)
	}
}

// An ensemble begins by itself when all of its servers are there and have nothing.
func TestFirstStartNeedsNoFlag(t *testing.T) {
	for _, reconfig := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			h := newHouse(t, reconfig)
			h.start(1, false, specs(1, 2, 3)...)
			h.start(2, false, specs(1, 2, 3)...)
			h.notReady(1, 2)
			require.Contains(t, h.logs[1].String(), "not heard of yet: server 3 (zk-3:2888)")
			require.ErrorContains(t, h.servers[2].Health(), "server 3 (zk-3:2888)")
			h.start(3, false, specs(1, 2, 3)...)
			h.ready(1, 2, 3)
			h.write(10, 1, 2, 3)
			h.stop(1, 2, 3)
			for id := range int64(3) {
				h.start(id+1, false, specs(1, 2, 3)...)
			}
			h.ready(1, 2, 3)
			require.Equal(t, 10, h.kept(3))
		})
	}
}

// That a connection has ended may be heard of behind what its peer said on the next one.
func TestLateNewsOfAConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHouse(t, false)
		h.start(1, false, specs(1, 2, 3)...)
		h.start(2, false, specs(1, 2, 3)...)
		h.notReady(1, 2)
		h.servers[1].PeerDown(2)
		h.servers[2].PeerDown(1)
		h.start(3, false, specs(1, 2, 3)...)
		h.ready(1, 2, 3)
	})
}

// Servers whose files name different ensembles do not begin one.
func TestFirstStartWantsOneConfiguration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHouse(t, false)
		h.start(1, false, specs(1, 2)...)
		h.start(2, false, specs(1, 2, 3)...)
		h.start(3, false, specs(1, 2, 3)...)
		h.notReady(1, 2, 3)
		require.Contains(t, h.logs[2].String(), "server 1 was started with other servers")
	})
}

// A server that has lost its disk does not take that for a first start: what it had
// acknowledged may be with one that is not there.
func TestLostDiskIsNoFirstStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHouse(t, false)
		for id := range int64(3) {
			h.start(id+1, false, specs(1, 2, 3)...)
		}
		h.ready(1, 2, 3)
		h.stop(3)
		h.write(10, 1, 2)
		h.stop(1, 2)
		h.disks[1] = vfs.NewMem()
		h.start(1, false, specs(1, 2, 3)...)
		h.start(3, false, specs(1, 2, 3)...)
		h.notReady(1, 3) // 3 has missed what 1 has lost
		h.start(2, false, specs(1, 2, 3)...)
		h.ready(1, 2, 3)
		require.Equal(t, 10, h.kept(1))
	})
}

// A server that has lost its disk is started with -new, as its unit file may say for ever: it
// believes that only while nobody is there who has data.
func TestLostDiskIsNotNew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHouse(t, false)
		for id := range int64(3) {
			h.start(id+1, true, specs(1, 2, 3)...)
		}
		h.ready(1, 2, 3)
		h.stop(3)
		h.write(10, 1, 2)
		h.stop(1, 2)
		h.disks[1] = vfs.NewMem()
		h.start(1, true, specs(1, 2, 3)...)
		h.start(3, true, specs(1, 2, 3)...)
		h.notReady(1, 3) // 3 has missed what 1 has lost
		h.start(2, true, specs(1, 2, 3)...)
		h.ready(1, 2, 3)
		require.Equal(t, 10, h.kept(1))
	})
}

// One server becomes three by editing its configuration, whoever is started first.
func TestOneBecomesThree(t *testing.T) {
	for _, order := range [][]int64{{1, 2, 3}, {2, 3, 1}} {
		synctest.Test(t, func(t *testing.T) {
			h := newHouse(t, false)
			h.start(1, true, specs(1)...)
			h.ready(1)
			h.write(300, 1)
			h.stop(1)
			for i, id := range order {
				h.start(id, false, specs(1, 2, 3)...)
				if i == 1 && order[0] != 1 {
					h.notReady(2, 3) // nobody is served from an empty tree
				}
			}
			h.ready(1, 2, 3)
			require.Equal(t, 300, h.kept(3))
			h.stop(1)
			h.ready(2, 3)
			require.Equal(t, 300, h.kept(2))
			h.disks[3] = vfs.NewMem() // from now on it counts what they have acknowledged
			h.stop(3)
			h.start(3, false, specs(1, 2, 3)...)
			h.notReady(2, 3)
		})
	}
}

// An ensemble that has grown by a reconfiguration remembers whose votes count, also once its
// servers go by their files again.
func TestVotersOfReconfiguration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reconfig := true
		h := newHouse(t, true)
		edit := h.edit
		h.edit = func(c *servercfg.Config) { edit(c); c.ReconfigEnabled = reconfig }
		h.start(1, true, specs(1)...)
		h.ready(1)
		for id := int64(2); id <= 3; id++ {
			h.start(id, false, specs(1, 2, 3)...)
			h.ready(id)
			c := h.connect(1)
			_, _, err := c.Reconfig(t.Context(), zk.Reconfiguration{Joining: public(specs(id)), Version: -1})
			require.NoError(t, err)
			require.NoError(t, c.Close())
		}
		h.write(10, 1, 2, 3)
		h.stop(1, 2, 3)
		reconfig = false
		h.disks[2], h.disks[3] = vfs.NewMem(), vfs.NewMem()
		for id := range int64(3) {
			h.start(id+1, false, specs(1, 2, 3)...)
		}
		h.notReady(1, 2, 3)
	})
}

// The new servers were told to begin, and serve. The one that has the data of its own
// keeps them, says so, and so do the others.
func TestHistoryOfAnotherEnsemble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHouse(t, false)
		h.start(1, true, specs(1)...)
		h.ready(1)
		h.write(300, 1)
		h.stop(1)
		for range 3 { // their epoch is the higher one
			h.start(2, true, specs(1, 2, 3)...)
			h.start(3, true, specs(1, 2, 3)...)
			h.ready(2, 3)
			h.stop(2, 3)
		}
		h.start(2, true, specs(1, 2, 3)...)
		h.start(3, true, specs(1, 2, 3)...)
		h.ready(2, 3)
		c := h.connect(2, 3)
		_, err := c.Create(t.Context(), "/other", nil, zk.Persistent)
		require.NoError(t, err)
		h.start(1, false, specs(1, 2, 3)...)
		h.notReady(1)
		h.ready(2, 3)
		for id := range int64(3) {
			require.Contains(t, h.logs[id+1].String(), "the data of two ensembles", "server %d", id+1)
		}
		_, err = c.Exists(t.Context(), "/other")
		require.NoError(t, err)
		require.NoError(t, c.Close())
		h.stop(1, 2, 3)
		h.start(1, false, specs(1)...)
		h.ready(1)
		require.Equal(t, 300, h.kept(1))
	})
}

// Two of three have lost their disks, and nobody decides that alone. Once the survivor's
// data are said to be all there is, the others take them; what one of those still had does
// not come back.
func TestSurvivor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHouse(t, false)
		for id := range int64(3) {
			h.start(id+1, true, specs(1, 2, 3)...)
		}
		h.ready(1, 2, 3)
		h.write(300, 1)
		h.ready(1, 2, 3)
		h.stop(1, 2, 3)
		old := h.disks[2]
		h.disks[2], h.disks[3] = vfs.NewMem(), vfs.NewMem()
		for id := range int64(3) {
			h.start(id+1, false, specs(1, 2, 3)...)
		}
		h.notReady(1, 2, 3)
		require.Contains(t, h.logs[1].String(), "-survivor")
		h.stop(1, 2, 3)
		cfg := servercfg.Config{ID: 1, Servers: specs(1, 2, 3), Peers: h.memory, FS: h.disks[1], DataDir: "data"}
		got, err := datadir.Recover(cfg)
		require.NoError(t, err)
		require.Equal(t, 305, got.Znodes)
		for id := range int64(3) {
			h.start(id+1, false, specs(1, 2, 3)...)
		}
		h.ready(1, 2, 3)
		require.Equal(t, 300, h.kept(2))
		h.stop(2)
		h.disks[2] = old
		h.start(2, false, specs(1, 2, 3)...)
		h.notReady(2)
		h.ready(1, 3)
		require.Contains(t, h.logs[1].String(), "the data of two ensembles")
		for _, disk := range []*vfs.Mem{vfs.NewMem(), h.disks[2]} {
			cfg.ID, cfg.FS = 1, disk
			_, err = datadir.Recover(cfg)
			require.Error(t, err)
		}
	})
}

// What was imported or restored on one server reaches the others, and is not the
// ensemble that it was taken from.
func TestImportOnOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHouse(t, false)
		disk := vfs.NewMem()
		_, err := datadir.Import(servercfg.Config{ID: 1, Servers: specs(1, 2, 3), Peers: h.memory, FS: disk, DataDir: "data"}, apacheFixture, "")
		require.NoError(t, err)
		h.disks[1] = disk
		for id := range int64(3) {
			h.start(id+1, false, specs(1, 2, 3)...)
		}
		h.ready(1, 2, 3)
		h.write(3, 2)
		var backup bytes.Buffer
		_, err = h.servers[3].WriteSnapshot(t.Context(), &backup)
		require.NoError(t, err)
		h.stop(3)
		h.disks[3] = vfs.NewMem()
		_, err = datadir.Restore(servercfg.Config{ID: 3, Servers: specs(1, 2, 3), Peers: h.memory, FS: h.disks[3], DataDir: "data"}, &backup)
		require.NoError(t, err)
		h.start(3, false, specs(1, 2, 3)...)
		h.notReady(3)
		require.Contains(t, h.servers[3].Health().Error(), peer.ErrForeign.Error())
	})
}

// The first leader dies before anybody has heard of what it wrote itself. The others go
// on, and it joins them.
func TestLeaderThatNeverBegan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHouse(t, false)
		for id := range int64(3) {
			h.start(id+1, true, specs(1, 2, 3)...)
		}
		h.ready(1, 2, 3)
		h.stop(1, 2, 3)
		alone := h.disks[1] // as if only server 1 had what it wrote at first
		h.disks[2], h.disks[3] = vfs.NewMem(), vfs.NewMem()
		h.start(2, true, specs(1, 2, 3)...)
		h.start(3, true, specs(1, 2, 3)...)
		h.ready(2, 3)
		h.write(10, 2, 3)
		h.disks[1] = alone
		h.start(1, false, specs(1, 2, 3)...)
		h.ready(1, 2, 3)
		require.Equal(t, 10, h.kept(1))
		require.Contains(t, h.logs[1].String(), "this server discards its data")
	})
}

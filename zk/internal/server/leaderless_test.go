//go:build integration

package server_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

func TestAdviceFitsTheWait(t *testing.T) {
	withHouses(t, func(t *testing.T, h *house, inNode bool) {
		requireOnlyWaits := func(ids ...int64) {
			h.restart(ids...)
			h.notReady(ids...)
			for _, id := range ids {
				said := h.logs[id].String() + h.servers[id].Health().Error()
				require.Contains(t, said, servercfg.NoLeaderPage)
				require.NotRegexp(t, "survivor|-new", said)
			}
			h.stop(ids...)
		}
		h.workAlone("/old")
		requireOnlyWaits(1, 2) // the third of a growth is late
		h.workTogether("/new", 1, 2, 3)
		h.disks[2] = vfs.NewMem()
		requireOnlyWaits(1, 2) // one disk is lost, and the third is late

		h.disks[3] = vfs.NewMem()
		h.restart(1, 2, 3)
		h.notReady(1, 2, 3)
		commands := map[bool]string{false: "vivarium zk -survivor", true: "vivarium node … -survivor"}
		require.ErrorContains(t, h.servers[1].Health(), commands[inNode])
		require.NotContains(t, h.servers[2].Health().Error(), "survivor", "the command would fail on an empty directory")
	})
}

func TestStuckServerSaysWhy(t *testing.T) {
	withHouses(t, func(t *testing.T, h *house, _ bool) {
		h.restart(1, 2, 3)
		h.ready(1, 2, 3)
		h.start(4, false, specs(1, 2, 3, 4)...)
		h.notReady(4)
		require.ErrorContains(t, h.servers[4].Health(), "it refuses this server, and says: server 4 is not in the configuration")

		edit := h.edit
		h.edit = func(c *servercfg.Config) {
			edit(c)
			c.PeerListen = "zk-3:9999"
			c.Clients = nil
		}
		holder := h.servers[3]
		h.disks[3] = vfs.NewMem()
		h.restart(3)
		h.notReady(3)
		require.ErrorContains(t, h.servers[3].Health(), "that id is held at zk-3:2888")
		require.NotContains(t, h.servers[3].Health().Error(), "not heard of")

		require.NoError(t, holder.Close())
		h.notReady(3)
		require.ErrorContains(t, h.servers[3].Health(), "server 1, 2 runs, but does not reach this server at zk-3:2888")
	})
}

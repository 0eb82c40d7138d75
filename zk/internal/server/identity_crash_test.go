//go:build integration

package server_test

import (
	"errors"
	"flag"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/datadir"
	"github.com/vivarium-go/vivarium/zk/internal/server"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

var beginEvery = flag.Int64("begin-every", 0, "TestPowerFailsWhileAnEnsembleBegins has power fail at one in so many operations; 0: 4, or 17 in a sample")

// Power fails at an operation of any disk while an ensemble begins, grows or takes over an
// import, and comes back for all. It goes on from there by itself, with all that its first
// server had.
func TestPowerFailsWhileAnEnsembleBegins(t *testing.T) {
	for name, test := range map[string]struct {
		servers int64
		before  func(h *house) // what server 1 did alone
		kept    int
	}{
		"nobody has data": {3, func(*house) {}, -1},
		"one of three has": {3, func(h *house) {
			h.start(1, true, specs(1)...)
			h.ready(1)
			h.write(5, 1)
			h.stop(1)
		}, 5},
		"one of five has": {5, func(h *house) {
			h.start(1, true, specs(1)...)
			h.ready(1)
			h.write(5, 1)
			h.stop(1)
		}, 5},
		"one of five has an import": {5, func(h *house) {
			disk := vfs.NewMem()
			_, err := datadir.Import(servercfg.Config{ID: 1, Servers: specs(1), Peers: h.memory, FS: disk, DataDir: "data"}, apacheFixture, "")
			require.NoError(h.t, err)
			h.disks[1] = disk
		}, -1},
	} {
		t.Run(name, func(t *testing.T) {
			step := int64(4)
			if *beginEvery > 0 {
				step = *beginEvery
			} else if sim.Sampled() {
				step = 17
			}
			for at, all := int64(1), false; !all; at += step {
				synctest.Test(t, func(t *testing.T) { all = powerFails(t, at, test.servers, test.before, test.kept) })
				require.False(t, t.Failed(), "at operation %d", at)
			}
		})
	}
}

// powerFails says whether the ensemble served before its disks had done so many operations.
func powerFails(t *testing.T, at, servers int64, before func(h *house), kept int) (served bool) {
	h := newHouse(t, false)
	before(h)
	var all []int64
	for id := range servers {
		all = append(all, id+1)
	}
	var left atomic.Int64
	edit := h.edit
	h.edit = func(c *servercfg.Config) {
		edit(c)
		c.FS = vfs.Inject(c.FS, func(op vfs.Op) error {
			if (op.Changes() && left.Add(-1) == 0) || (left.Load() < 0 && left.Load() > -1<<40) {
				return errors.New("no power")
			}
			return nil
		})
	}
	left.Store(-1 << 50)
	for _, id := range all {
		h.start(id, false, specs(all...)...)
	}
	left.Store(at)
	time.Sleep(10 * time.Second)
	served = left.Load() > 0
	left.Store(-1 << 50)
	for _, id := range all {
		_ = h.servers[id].Close() // some have failed
	}
	for _, id := range all {
		h.start(id, false, specs(all...)...)
	}
	h.ready(all...)
	if kept >= 0 {
		require.Equal(t, kept, h.kept(servers))
	}
	return served
}

// A server announces its state before storing it: another server that has lost its disk
// must not take it for a server without data, and itself for one of a new ensemble.
func TestPeerInfosAreAheadOfDisks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHouse(t, false)
		var servers [4]atomic.Pointer[server.Server]
		var epochs, entries, wrong atomic.Int64
		edit := h.edit
		h.edit = func(c *servercfg.Config) {
			edit(c)
			c.FS = vfs.Inject(c.FS, func(op vfs.Op) error {
				s := servers[c.ID].Load()
				if s == nil || !op.Changes() {
					return nil
				}
				empty, accepted := s.Told()
				switch {
				case strings.HasPrefix(filepath.ToSlash(op.Name), "data/log/"):
					entries.Add(1)
					if empty {
						wrong.Add(1)
					}
				case strings.HasPrefix(filepath.ToSlash(op.Name), "data/epochs"):
					epochs.Add(1)
					if accepted == 0 {
						wrong.Add(1)
					}
				}
				return nil
			})
		}
		for id := range int64(3) {
			servers[id+1].Store(h.start(id+1, false, specs(1, 2, 3)...))
		}
		h.ready(1, 2, 3)
		require.Positive(t, epochs.Load())
		require.Positive(t, entries.Load())
		require.Zero(t, wrong.Load())
	})
}

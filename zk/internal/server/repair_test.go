//go:build integration

package server_test

import (
	"bytes"
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/datadir"
	"github.com/vivarium-go/vivarium/zk/internal/ensemble"
	"github.com/vivarium-go/vivarium/zk/internal/server"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

const storyZnodes = 30

// story starts all servers, and has them write znodes, two snapshots and a log.
func story(t *testing.T, servers int, more func(*servercfg.Config)) *ward {
	w := newWard(t, servers, true, func(c *servercfg.Config) {
		c.SnapCount = 12
		if more != nil {
			more(c)
		}
	})
	w.up(w.ids...)
	w.ready(w.ids...)
	c := w.connect(w.ids...)
	for i := range storyZnodes {
		w.create(c, fmt.Sprint("/n", i))
		time.Sleep(30 * time.Millisecond)
	}
	require.NoError(t, c.Close())
	synctest.Wait()
	return w
}

// kill stops a server as a power failure would.
func (w *ward) kill(id int64) {
	crashed := w.disks[id].CrashClone(rand.New(rand.NewPCG(1, uint64(id))))
	_ = w.servers[id].Close() // its disk is gone
	w.disks[id] = crashed
}

// missing lists the znodes of the story that a server lacks.
func (w *ward) missing(id int64) (paths []string) {
	for i := range storyZnodes {
		if path := fmt.Sprint("/n", i); !w.has(id, path) {
			paths = append(paths, path)
		}
	}
	return paths
}

// files lists the files of a server that hold anything, but for those set aside.
func (w *ward) files(id int64) (paths []string) {
	for _, dir := range []string{"data", "data/log", "logs", "logs/log"} {
		names, _ := w.disks[id].ReadDir(dir) // there may be no such directory
		for _, name := range names {
			if !strings.EqualFold(name, "lock") && name != "log" && name != "reserve" && !strings.HasPrefix(name, "aside-") {
				paths = append(paths, dir+"/"+name)
			}
		}
	}
	return paths
}

func (w *ward) file(id int64, part string) string {
	files := w.files(id)
	slices.Reverse(files)
	return files[slices.IndexFunc(files, func(path string) bool { return strings.Contains(path, part) })]
}

// rewrite changes a file in place, durably.
func (w *ward) rewrite(id int64, path string, change func([]byte) []byte) {
	data, err := vfs.ReadFile(w.disks[id], path, 1<<20)
	require.NoError(w.t, err)
	f, err := w.disks[id].OpenFile(path, os.O_RDWR, 0)
	require.NoError(w.t, err)
	data = change(data)
	_, err = f.WriteAt(data, 0)
	require.NoError(w.t, err)
	require.NoError(w.t, f.Truncate(int64(len(data))))
	require.NoError(w.t, f.Sync())
	require.NoError(w.t, f.Close())
}

// spoil overwrites the data of a znode in the log.
func (w *ward) spoil(id int64, path, with string) {
	w.rewrite(id, w.file(id, ".seg"), func(b []byte) []byte {
		copy(b[bytes.Index(b, []byte("data of "+path)):], with)
		return b
	})
}

// whole requires that a stopped server's files have no damage, and hold the story.
func (w *ward) whole(id int64, logDir string) {
	w.t.Helper()
	found, err := datadir.RepairDataDir(w.disks[id], "data", logDir, false)
	require.NoError(w.t, err)
	require.Empty(w.t, found.Damage)
	require.Empty(w.t, found.Lost)
	require.Greater(w.t, found.Zxid, int64(1<<32+storyZnodes))
}

type harm struct {
	name string
	do   func(w *ward, id int64, path string)
}

func flip(name string, at func(size int) int) harm {
	return harm{name, func(w *ward, id int64, path string) {
		w.rewrite(id, path, func(b []byte) []byte {
			if len(b) > 0 {
				b[at(len(b))] ^= 2
			}
			return b
		})
	}}
}

var harms = []harm{
	flip("flip first", func(int) int { return 0 }),
	flip("flip late", func(size int) int { return size * 9 / 10 }),
	{"halve", func(w *ward, id int64, path string) {
		w.rewrite(id, path, func(b []byte) []byte { return b[:len(b)/2] })
	}},
	{"empty", func(w *ward, id int64, path string) { w.rewrite(id, path, func([]byte) []byte { return nil }) }},
	{"remove", func(w *ward, id int64, path string) { require.NoError(w.t, vfs.Remove(w.disks[id], path)) }},
}

// forEachHarm runs try in a story of its own for each harm to each file of server 1.
func forEachHarm(t *testing.T, servers int, more func(*servercfg.Config), before func(*ward), try func(w *ward, do func(), path string)) {
	var paths []string
	synctest.Test(t, func(t *testing.T) {
		w := story(t, servers, more)
		before(w)
		paths = w.files(1)
	})
	require.GreaterOrEqual(t, len(paths), 8)
	for i, path := range paths {
		for _, h := range harms {
			t.Run(filepath.Base(path)+"/"+h.name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					w := story(t, servers, more)
					before(w)
					files := w.files(1) // the snapshots may fall elsewhere in this story
					path := files[i%len(files)]
					try(w, func() { h.do(w, 1, path) }, path)
				})
			})
		}
	}
}

func stop(w *ward) { require.NoError(w.t, w.servers[1].Close()) }

// Whatever has happened to a file of a stopped server, it returns with all znodes and whole files (R19).
func TestEveryFileIsRepairedAtTheStart(t *testing.T) {
	for name, before := range map[string]func(*ward){"stopped": stop, "killed": func(w *ward) { w.kill(1) }} {
		t.Run(name, func(t *testing.T) {
			reconfig := func(c *servercfg.Config) { c.ReconfigEnabled, c.ScrubBytesPerSecond = name == "killed", 1<<30 }
			forEachHarm(t, 3, reconfig, before, func(w *ward, do func(), _ string) {
				do()
				w.up(1)
				w.healthy(1, 2, 3)
				time.Sleep(300 * time.Millisecond) // a pass of the scrub
				require.Empty(w.t, w.missing(1))
				require.LessOrEqual(w.t, w.said("level=ERROR"), 1)
				require.EqualValues(w.t, w.said("level=ERROR"), w.servers[1].Stats().Repairs)
				stop(w)
				w.whole(1, "")
			})
		})
	}
}

// The scrub finds the damage while the server runs, and the server mends it from memory, even a lone one.
func TestEveryFileIsMendedByTheScrub(t *testing.T) {
	fast := func(c *servercfg.Config) { c.ScrubBytesPerSecond, c.DataLogDir = 1<<30, "logs" }
	forEachHarm(t, 1, fast, func(*ward) {}, func(w *ward, do func(), path string) {
		c := w.connect(1)
		w.create(c, "/last") // so that the harm is not to the last group of records
		synctest.Wait()
		do()
		time.Sleep(3 * time.Second)
		require.LessOrEqual(w.t, w.said("level=ERROR"), 1)
		w.create(c, "/after")
		require.NoError(w.t, c.Close())
		require.NoError(w.t, w.servers[1].Health())
		w.kill(1)
		w.whole(1, "logs")
		w.up(1)
		w.ready(1)
		require.Empty(w.t, w.missing(1))
		require.True(w.t, w.has(1, "/after"))
	})
}

// The snapshot of a large tree takes long. Meanwhile the server acknowledges writes, and its new log has them.
func TestWritesGoOnDuringAMend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := story(t, 1, func(c *servercfg.Config) { c.ScrubBytesPerSecond = 1 << 30 })
		c, saving, saved := w.connect(1), make(chan struct{}, 1), make(chan struct{})
		synctest.Wait()
		w.fail(1, nil, func(op vfs.Op) bool {
			if op.Kind == vfs.OpWrite && strings.Contains(op.Name, "snap") {
				wake.Up(saving)
				<-saved
			}
			return false
		})
		w.spoil(1, "/n3", "rotten")
		<-saving
		defer time.AfterFunc(10*time.Second, func() { close(saved) }).Stop()
		w.create(c, "/during")
		time.Sleep(5 * time.Second)
		require.NoError(t, w.servers[1].Health())
		require.Zero(t, w.servers[1].Stats().Repairs)
		time.Sleep(6 * time.Second)
		require.EqualValues(t, 1, w.servers[1].Stats().Repairs)
		require.NoError(t, c.Close())
		w.kill(1)
		w.whole(1, "")
		w.up(1)
		w.ready(1)
		require.True(t, w.has(1, "/during"))
	})
}

// The scrub reads no faster than its rate, and not at all if that is negative.
func TestScrubRate(t *testing.T) {
	for rate, within := range map[int]time.Duration{-1: 0, 0: 70 * time.Second, 10: 2 * time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			w := story(t, 1, func(c *servercfg.Config) { c.ScrubBytesPerSecond = rate })
			w.spoil(1, "/n3", "rotten")
			var read atomic.Int64
			w.fail(1, nil, func(op vfs.Op) bool { read.Add(int64(op.Len)); return false })
			w.servers[1].OnLoop(t.Context(), func(*server.Loop) { time.Sleep(7 * time.Minute) }) // no ticks, which take real time
			if rate != 0 {
				require.LessOrEqual(t, read.Load(), int64(max(rate, 0)*60))
			}
			w.servers[1].OnLoop(t.Context(), func(*server.Loop) { time.Sleep(within) })
			time.Sleep(time.Second)
			require.Equal(t, rate >= 0, w.servers[1].Stats().Repairs > 0, rate)
		})
	}
}

// The power fails at each operation of a mend. A lone server, which nobody can help, starts with all that it had.
func TestKilledWhileMending(t *testing.T) {
	for at, struck := int64(1), true; struck; at++ {
		synctest.Test(t, func(t *testing.T) {
			w := story(t, 1, func(c *servercfg.Config) { c.ScrubBytesPerSecond = 1 << 30 })
			stop(w)
			w.up(1)
			w.ready(1)
			w.spoil(1, "/n3", "rotten")
			crashed := w.crashAt(1, at)
			time.Sleep(200 * time.Millisecond)
			if struck = crashed.Load() != nil; !struck {
				require.EqualValues(t, 1, w.servers[1].Stats().Repairs)
				return
			}
			w.hook.Store(nil)
			stop(w)
			w.disks[1] = crashed.Load()
			w.up(1)
			w.ready(1)
			require.Empty(t, w.missing(1), "operation %d", at)
		})
	}
}

// crashHook returns a hook that stores a crash image of disk before its at-th change. It draws again if the image has
// lost both names of a renamed file, which vfs.Mem allows and file systems do not.
func crashHook(disk *vfs.Mem, at int64, crashed *atomic.Pointer[vfs.Mem]) func(vfs.Op) error {
	var seen, renamed atomic.Int64
	names := func(m *vfs.Mem) int { all, _ := m.ReadDir("data"); return len(all) }
	return func(op vfs.Op) error {
		if !op.Changes() {
			return nil
		}
		n := seen.Add(1)
		for rng := rand.New(rand.NewPCG(uint64(at), 1)); n == at && crashed.Load() == nil; {
			if image := disk.CrashClone(rng); renamed.Load() != n-1 || names(image) >= names(disk) {
				crashed.Store(image)
			}
		}
		if op.Kind == vfs.OpRename {
			renamed.Store(n)
		}
		return nil
	}
}

// crashAt takes a crash image of a server's disk before its at-th change from now.
func (w *ward) crashAt(id, at int64) *atomic.Pointer[vfs.Mem] {
	crashed := new(atomic.Pointer[vfs.Mem])
	hook := crashHook(w.disks[id], at, crashed)
	w.fail(id, nil, func(op vfs.Op) bool { return hook(op) != nil })
	return crashed
}

// onlyTwoHave has servers 1 and 2 acknowledge a znode that server 3 lacks, and stops all.
func (w *ward) onlyTwoHave(path string) {
	require.NoError(w.t, w.servers[3].Close())
	c := w.connect(1, 2)
	w.create(c, path)
	require.NoError(w.t, c.Close())
	require.NoError(w.t, w.servers[2].Close())
	stop(w)
}

// The power fails at each operation of a repair. The server, started as new and beside one that is behind, elects no
// leader that lacks what it had acknowledged, and still has the damaged file.
func TestKilledWhileRepairing(t *testing.T) {
	var before map[int64]*vfs.Mem
	synctest.Test(t, func(t *testing.T) {
		w := story(t, 3, func(c *servercfg.Config) { c.SnapCount = 25 }) // one snapshot, below the damage
		w.onlyTwoHave("/acknowledged")
		w.spoil(1, "/acknowledged", "rotten")
		before = w.disks
	})
	for at, struck := int64(1), true; struck; at++ {
		synctest.Test(t, func(t *testing.T) {
			w := newWard(t, 3, true, func(c *servercfg.Config) { c.TickTime = time.Second })
			for id, disk := range before {
				w.disks[id] = disk.Clone()
			}
			crashed := w.crashAt(1, at)
			w.up(1, 2, 3)
			w.healthy(1, 2, 3)
			if struck = crashed.Load() != nil; !struck {
				return
			}
			w.hook.Store(nil)
			w.close()
			w.disks[1], w.disks[3] = crashed.Load(), before[3].Clone()
			require.NoError(t, vfs.WriteFile(w.disks[1], "data/initialize", nil))
			w.up(1, 3)
			time.Sleep(2 * server.StartWait)
			if leader := w.leader(); leader != 0 {
				require.True(t, w.has(leader, "/acknowledged"), "operation %d", at)
			}
			names, err := w.disks[1].ReadDir("data")
			require.NoError(t, err)
			require.True(t, slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(name, ".log") }), "operation %d: %v", at, names)
			if w.leader() == 0 {
				w.up(2)
				w.healthy(1, 2, 3)
				require.True(t, w.has(1, "/acknowledged"))
			}
		})
	}
}

// Two of three are damaged, and the third lacks a write or has lost its disk. Nobody leads, and Health says what a
// person can do. That keeps the write.
func TestTwoOfThreeAreDamaged(t *testing.T) {
	for _, wiped := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			w := story(t, 3, nil)
			w.onlyTwoHave("/acknowledged")
			for _, id := range []int64{1, 2} {
				harms[0].do(w, id, "data/epochs")
			}
			if wiped {
				w.disks[3] = vfs.NewMem()
			}
			w.up(1, 2, 3)
			time.Sleep(3 * server.StartWait)
			for _, id := range w.ids {
				require.ErrorContains(t, w.servers[id].Health(), "vivarium repair DIR")
			}
			require.Contains(t, w.shown(1), "\nvivarium_zookeeper_repairing 1.0\n")
			w.close()

			found, err := datadir.RepairDataDir(w.disks[1], "data", "", true)
			require.NoError(t, err)
			require.NotEmpty(t, found.Damage)
			require.Empty(t, found.Lost)
			_, err = datadir.Recover(servercfg.Config{ID: 1, Servers: specs(1), Peers: w.memory, FS: w.disks[1], DataDir: "data"})
			require.NoError(t, err)
			w.disks[2], w.disks[3] = vfs.NewMem(), vfs.NewMem()
			w.up(1, 2, 3)
			w.healthy(1, 2, 3)
			require.True(t, w.has(3, "/acknowledged"))
		})
	}
}

// An ensemble in one process repairs one server, and says at once that it cannot repair two.
func TestEnsembleWithDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := zk.EnsembleConfig{DataDir: "d", FS: vfs.NewMem()}
		for _, files := range [][]string{nil, {"zk-1/voters", "zk-2/epochs"}, {"zk-1/epochs", "zk-3/log/MANIFEST"}} {
			for _, file := range files {
				require.NoError(t, vfs.WriteFile(cfg.FS, "d/"+file, []byte("rotten")))
			}
			e, err := zk.StartEnsemble(t.Context(), cfg)
			if len(files) > 0 && files[0] == "zk-1/epochs" {
				require.ErrorContains(t, err, "vivarium repair DIR")
				return
			}
			require.NoError(t, err)
			require.NoError(t, e.Health())
			require.NoError(t, e.Shutdown(t.Context()))
		}
	})
}

// A running server's write fails, and the log turns out to be damaged. The server copies the znodes anew.
func TestDamageFoundByAWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := story(t, 3, func(c *servercfg.Config) { c.ScrubBytesPerSecond = -1 })
		harms[0].do(w, 1, w.file(1, "MANIFEST"))
		var struck atomic.Bool
		w.fail(1, syscall.EIO, func(op vfs.Op) bool { return isSync(op) && !struck.Swap(true) })
		w.create(w.connect(2, 3), "/more")
		time.Sleep(time.Second)
		w.healthy(1)
		require.Empty(t, w.missing(1))
		require.True(t, w.has(1, "/more"))
		require.Contains(t, w.shown(1), "\nvivarium_zookeeper_repairs_total 1.0\n")
	})
}

// The damaged files may be the last copy of acknowledged entries, so no age deletes them.
func TestDamagedFilesOutlastTheRepair(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := story(t, 3, nil)
		w.close()
		harms[0].do(w, 1, "data/epochs")
		keptAfterAWeek := func(ids ...int64) bool {
			w.close()
			time.Sleep(8 * 24 * time.Hour)
			w.up(ids...)
			time.Sleep(time.Second)
			names, err := w.disks[1].ReadDir("data")
			require.NoError(t, err)
			return slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(name, "aside-") })
		}
		require.True(t, keptAfterAWeek(1))
		require.True(t, keptAfterAWeek(1))
		w.up(2, 3)
		w.healthy(1)
		require.True(t, keptAfterAWeek(1, 2, 3))
	})
}

// startAlone starts server 1 as up does, but returns the error.
func (w *ward) startAlone(id int64) error {
	cfg := servercfg.Config{ID: id, Servers: specs(id), Peers: w.memory, FS: w.disks[1], DataDir: "data", Bootstrap: true}
	s, err := server.Start(w.t.Context(), cfg)
	if err == nil {
		err = s.Close()
	}
	return err
}

// A lone server starts with all its znodes, or names the command that helps. After that it starts, and what it lacks
// was named.
func TestLoneServerIsSalvaged(t *testing.T) {
	forEachHarm(t, 1, nil, stop, func(w *ward, do func(), path string) {
		do()
		var lost []string
		if err := w.startAlone(1); err != nil {
			require.ErrorContains(w.t, err, "vivarium repair data")
			listed, err := datadir.RepairDataDir(w.disks[1], "data", "", false)
			require.NoError(w.t, err)
			require.NotEmpty(w.t, listed.Damage)
			require.Error(w.t, w.startAlone(1), "listing has changed something")
			done, err := datadir.RepairDataDir(w.disks[1], "data", "", true)
			require.NoError(w.t, err)
			require.Equal(w.t, listed, done)
			lost = done.Lost
		}
		w.up(1)
		w.healthy(1)
		if len(lost) == 0 {
			require.Empty(w.t, w.missing(1))
		}
		require.Less(w.t, len(w.missing(1)), 12, "the snapshots hold the rest")
		w.create(w.connect(1), "/after")
	})
}

// Salvage corrects a single byte if a later digest confirms it, and else goes on behind the damage. It survives a power
// failure at each of its operations.
func TestSalvageKeepsWhatIsWhole(t *testing.T) {
	for with, missing := range map[string][]string{"D": nil, "rotten": {"/n25"}} {
		var before *vfs.Mem
		synctest.Test(t, func(t *testing.T) {
			w := story(t, 1, nil)
			stop(w)
			w.spoil(1, "/n25", with)
			before = w.disks[1]
		})
		for at, struck := int64(1), true; struck; at++ {
			synctest.Test(t, func(t *testing.T) {
				w, disk := newWard(t, 1, true, nil), before.Clone()
				var crashed atomic.Pointer[vfs.Mem]
				found, err := datadir.RepairDataDir(vfs.Inject(disk, crashHook(disk, at, &crashed)), "data", "", true)
				w.disks[1], struck = cmp.Or(crashed.Load(), disk), crashed.Load() != nil
				require.NoError(t, err)
				require.Len(t, found.Lost, len(missing))
				if w.startAlone(1) != nil {
					_, err = datadir.RepairDataDir(w.disks[1], "data", "", true)
					require.NoError(t, err)
				}
				w.up(1)
				w.ready(1)
				require.Equal(t, missing, w.missing(1), "operation %d", at)
			})
		}
	}
}

// Without its myid a directory is taken only by the server that its epochs name.
func TestIdentityIsNotGuessed(t *testing.T) {
	for _, h := range harms[1:] {
		synctest.Test(t, func(t *testing.T) {
			w := story(t, 1, nil)
			stop(w)
			h.do(w, 1, "data/myid")
			require.Error(t, w.startAlone(2), h.name)
			require.NoError(t, w.startAlone(1), h.name)
		})
	}
}

// The command that a refused start names has the log's directory, too.
func TestRemedyNamesTheLogDir(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := story(t, 1, func(c *servercfg.Config) { c.DataLogDir = "logs" })
		stop(w)
		harms[0].do(w, 1, "logs/log/MANIFEST")
		_, err := server.Start(t.Context(), servercfg.Config{ID: 1, Servers: specs(1), Peers: w.memory, FS: w.disks[1], DataDir: "data", DataLogDir: "logs"})
		require.ErrorContains(t, err, "vivarium repair data logs ")
	})
}

// A slow pass of the scrub sees damage, and ends after the server has mended it. The server does not mend it again.
func TestDamageIsMendedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := story(t, 1, func(c *servercfg.Config) { c.ScrubBytesPerSecond = 1 << 30 })
		w.hook.Store(new(func(_ int64, op vfs.Op) error {
			switch {
			case op.Kind == vfs.OpRead && strings.Contains(op.Name, "snapshot"):
				time.Sleep(700 * time.Millisecond)
			case op.Kind == vfs.OpCreate && strings.Contains(op.Name, "myid"):
				time.Sleep(1500 * time.Millisecond) // the next pass begins a second after the last
			}
			return nil
		}))
		require.NoError(t, vfs.Remove(w.disks[1], "data/myid"))
		time.Sleep(time.Minute)
		w.heal()
		require.EqualValues(t, 1, w.servers[1].Stats().Repairs)
	})
}

// The disk goroutine has another task when a mend's snapshot is ready. An idle server does not sleep on the mend.
func TestIdleServerFinishesAMend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := story(t, 1, nil)
		stop(w)
		harms[0].do(w, 1, w.file(1, "snapshot"))
		pruning := make(chan struct{})
		w.hook.Store(new(func(_ int64, op vfs.Op) error {
			switch {
			case filepath.ToSlash(op.Name) == "data/set-aside":
				close(pruning)
				time.Sleep(time.Millisecond)
			case op.Kind == vfs.OpWrite && strings.Contains(op.Name, "snapshot"):
				<-pruning
			}
			return nil
		}))
		w.up(1)
		<-pruning
		synctest.Sleep(ensemble.TickTime)
		require.EqualValues(t, 1, w.servers[1].Stats().Repairs)
	})
}

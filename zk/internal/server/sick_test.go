//go:build integration

package server_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/unsynced"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// ward is a flock whose disks can be made sick, and whose log is kept.
type ward struct {
	*flock
	ids    []int64
	hooked bool // servers see their disks through a hook, and so write on the disk goroutine
	hook   atomic.Pointer[func(id int64, op vfs.Op) error]
	more   func(*servercfg.Config)

	mu    sync.Mutex
	lines []string
}

func newWard(t *testing.T, servers int, hooked bool, more func(*servercfg.Config)) *ward {
	w := &ward{hooked: hooked, more: more}
	for id := range int64(servers) {
		w.ids = append(w.ids, id+1)
	}
	w.flock = newFlock(t, func(c *servercfg.Config) {
		id := c.ID
		c.ReconfigEnabled, c.Logger = false, slog.New(slog.NewTextHandler(w, nil))
		if w.hooked {
			c.FS = vfs.Inject(c.FS, func(op vfs.Op) error {
				if hook := w.hook.Load(); hook != nil {
					return (*hook)(id, op)
				}
				return nil
			})
		}
		if w.more != nil {
			w.more(c)
		}
	})
	t.Cleanup(func() {
		w.heal()
		if t.Failed() {
			w.mu.Lock()
			defer w.mu.Unlock()
			t.Log(strings.Join(w.lines, ""))
		}
	})
	return w
}

// up starts servers as a service does that always says -new.
func (w *ward) up(ids ...int64) {
	for _, id := range ids {
		w.start(id, true, specs(w.ids...)...)
	}
}

func (w *ward) Write(line []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lines = append(w.lines, string(line))
	return len(line), nil
}

// said counts the log lines that contain text.
func (w *ward) said(text string) (n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, line := range w.lines {
		if strings.Contains(line, text) {
			n++
		}
	}
	return n
}

func (w *ward) heal() {
	w.hook.Store(nil)
	for _, disk := range w.disks {
		disk.Resume()
		disk.SetCapacity(-1)
	}
}

// fail makes the operations of one server's disk fail that match.
func (w *ward) fail(id int64, err error, match func(vfs.Op) bool) {
	w.hook.Store(new(func(of int64, op vfs.Op) error {
		if of == id && match(op) {
			return err
		}
		return nil
	}))
}

// create makes a znode, whatever connections are lost meanwhile.
func (w *ward) create(c *zk.Client, path string) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	for {
		_, err := c.Create(ctx, path, []byte("data of "+path), zk.Persistent)
		if err == nil || errors.Is(err, zk.ErrNodeExists) {
			return
		}
		require.ErrorIs(w.t, err, zk.ErrConnectionLoss)
	}
}

func (w *ward) has(id int64, path string) bool {
	n, _ := w.servers[id].Tree().Lookup(path)
	return n.Exists()
}

// healthy waits until the servers say that they are.
func (w *ward) healthy(ids ...int64) {
	w.t.Helper()
	for _, id := range ids {
		for range 300 {
			if w.servers[id].Health() == nil {
				break
			}
			time.Sleep(100 * time.Millisecond)
		}
		require.NoError(w.t, w.servers[id].Health())
	}
}

// shown returns a server's metrics, and its response to the admin command disk.
func (w *ward) shown(id int64) string {
	out := httptest.NewRecorder()
	w.servers[id].Reports().MetricsHandler().ServeHTTP(out, httptest.NewRequest("GET", "/metrics", nil))
	w.servers[id].Reports().AdminHandler().ServeHTTP(out, httptest.NewRequest("GET", "/commands/disk", nil))
	return out.Body.String()
}

func isSync(op vfs.Op) bool { return op.Kind == vfs.OpSync }

var sicknesses = []struct {
	name, state string
	hooked      bool
	begin       func(w *ward, id int64)
}{
	{"hung", "stalled", true, func(w *ward, id int64) { w.disks[id].Hang() }},
	{"hung memory", "stalled", false, func(w *ward, id int64) { w.disks[id].Hang() }},
	{"full", "full", true, func(w *ward, id int64) { w.disks[id].SetCapacity(0) }}, // giving up the reserve does not help
	{"full memory", "full", false, func(w *ward, id int64) { w.disks[id].SetCapacity(0) }},
	{"no change", "failing", true, func(w *ward, id int64) { w.fail(id, syscall.EIO, vfs.Op.Changes) }},
	{"no sync", "failing", true, func(w *ward, id int64) { w.fail(id, unsynced.ErrUnwritten, isSync) }},
}

// A server whose disk completes no write steps aside (R18). Clients that know other servers go on with their sessions,
// and the session of one that knows only this server expires. The server returns by itself. The ticks are the defaults.
func TestSickDiskStepsAside(t *testing.T) {
	for _, sickness := range sicknesses {
		for _, role := range []string{"leader", "follower"} {
			t.Run(sickness.name+"/"+role, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					w := newWard(t, 3, sickness.hooked, func(c *servercfg.Config) { c.TickTime, c.SyncLimit = 0, 0 })
					w.up(1, 2, 3)
					w.ready(1, 2, 3)
					sick := w.leader()
					if role == "follower" {
						sick = sick%3 + 1
					}
					tied, err := zk.Connect(t.Context(), zk.ClientConfig{Servers: []string{flockSpec(sick).Client}, Network: w.memory, SessionTimeout: 4 * time.Second})
					require.NoError(t, err)
					defer tied.Abandon()
					_, err = tied.Create(t.Context(), "/tied", nil, zk.Ephemeral)
					require.NoError(t, err)
					var free *zk.Client
					for free == nil || w.servers[sick].Stats().Connections < 2 {
						free = w.connect(1, 2, 3)
						synctest.Wait()
					}
					_, err = free.Create(t.Context(), "/free", nil, zk.Ephemeral)
					require.NoError(t, err)
					synctest.Wait()

					sickness.begin(w, sick)
					within, cancel := context.WithTimeout(t.Context(), 10*time.Second)
					defer cancel()
					w.create(free, "/during")
					require.NoError(t, within.Err())
					<-within.Done()
					_, err = free.Exists(t.Context(), "/tied")
					require.ErrorIs(t, err, zk.ErrNoNode)
					_, err = free.Exists(t.Context(), "/free")
					require.NoError(t, err)
					require.NotEqual(t, sick, w.leader())
					require.ErrorIs(t, w.servers[sick].Health(), zk.ErrNotServing)
					require.ErrorContains(t, w.servers[sick].Health(), "its disk")
					require.Contains(t, w.shown(sick), "\nvivarium_zookeeper_disk_"+sickness.state+" 1.0\n")
					require.Contains(t, w.shown(sick), `"state" : "`+sickness.state+`"`)

					time.Sleep(time.Minute)
					require.Equal(t, 1, w.said("steps aside"))
					require.LessOrEqual(t, w.said("acknowledges nothing"), 1)
					w.heal()
					w.healthy(1, 2, 3)
					require.True(t, w.has(sick, "/during"))
					require.Equal(t, "ok", w.servers[sick].Stats().Disk)
				})
			})
		}
	}
}

// If no other server can take over, because there is none or all disks are sick, nobody steps aside: reads are served,
// sessions live on, and the write that waits is completed when the disks work again.
func TestNobodyCanTakeOver(t *testing.T) {
	for _, sickness := range sicknesses[:4] {
		for _, servers := range []int{1, 3} {
			t.Run(fmt.Sprint(sickness.name, "/", servers), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					w := newWard(t, servers, sickness.hooked, nil)
					w.up(w.ids...)
					w.ready(w.ids...)
					leader := w.leader()
					epoch := w.servers[leader].Status().Epoch
					reader, writer := w.connect(w.ids...), w.connect(w.ids...)
					w.create(writer, "/before")
					synctest.Wait()
					for _, id := range w.ids {
						sickness.begin(w, id)
					}
					written := make(chan error, 1)
					go func() { _, err := writer.Create(t.Context(), "/waits", nil, zk.Persistent); written <- err }()
					time.Sleep(time.Minute)
					require.Empty(t, written)
					_, err := reader.Exists(t.Context(), "/before")
					require.NoError(t, err)
					require.Equal(t, sickness.state, w.servers[leader].Stats().Disk)
					require.ErrorIs(t, w.servers[leader].Health(), zk.ErrNotServing)
					if sickness.state == "full" {
						require.Contains(t, w.shown(leader), "\nvivarium_zookeeper_disk_free_bytes 0.0\n")
					}
					w.heal()
					require.NoError(t, <-written)
					w.healthy(w.ids...)
					require.Equal(t, epoch, w.servers[leader].Status().Epoch)
					require.Zero(t, w.said("steps aside"))
				})
			})
		}
	}
}

// Every sync of every disk takes longer than a stall, under constant load. The leader stays.
func TestAllDisksAreSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWard(t, 3, true, nil)
		w.up(1, 2, 3)
		w.ready(1, 2, 3)
		c, err := zk.Connect(t.Context(), zk.ClientConfig{Servers: []string{flockSpec(w.leader()).Client}, Network: w.memory, SessionTimeout: 40 * time.Second})
		require.NoError(t, err)
		defer c.Abandon()
		synctest.Wait()
		w.hook.Store(new(func(id int64, op vfs.Op) error {
			if isSync(op) {
				time.Sleep(5*time.Second + time.Duration(id)*700*time.Millisecond)
			}
			return nil
		}))
		within, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		var wg sync.WaitGroup
		for i := range 60 {
			wg.Go(func() {
				if _, err := c.Create(within, fmt.Sprint("/n", i), nil, zk.Persistent); err != nil {
					t.Error(err)
				}
			})
			time.Sleep(time.Second)
		}
		wg.Wait()
		require.Zero(t, w.said("steps aside"))
		require.LessOrEqual(t, w.said("has stalled"), 6)
	})
}

// A sync fails and loses its data, and the next one succeeds. The write is acknowledged only after it was written anew.
func TestFailedSyncIsNotRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWard(t, 1, true, nil)
		w.up(1)
		w.ready(1)
		c := w.connect(1)
		for i := range 3 {
			var struck atomic.Bool
			w.fail(1, unsynced.ErrUnwritten, func(op vfs.Op) bool { return isSync(op) && !struck.Swap(true) })
			w.create(c, fmt.Sprint("/n", i))
			require.True(t, struck.Load())
		}
		crashed := w.disks[1].CrashClone(rand.New(rand.NewPCG(1, 2)))
		require.NoError(t, c.Close())
		require.NoError(t, w.servers[1].Close())
		w.disks[1] = crashed
		w.up(1)
		w.ready(1)
		for i := range 3 {
			require.True(t, w.has(1, fmt.Sprint("/n", i)))
		}
	})
}

// A server starts, new or again, on a disk that takes nothing. It says so, and joins when the disk works.
func TestStartOnSickDisk(t *testing.T) {
	for _, cause := range []error{syscall.ENOSPC, syscall.EIO} {
		for _, again := range []bool{false, true} {
			t.Run(fmt.Sprint(cause, again), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					w := newWard(t, 3, true, nil)
					w.up(1, 2)
					if again {
						w.up(3)
						w.ready(1, 2, 3) // a server that never had data has no vote once another has (R3)
						require.NoError(t, w.servers[3].Close())
					}
					w.fail(3, cause, vfs.Op.Changes)
					w.up(3)
					w.create(w.connect(1, 2, 3), "/meanwhile")
					time.Sleep(time.Minute)
					require.NoError(t, w.servers[3].Err())
					require.ErrorIs(t, w.servers[3].Health(), cause)
					require.Equal(t, 1, w.said("acknowledges nothing"))
					w.heal()
					w.healthy(3)
					require.True(t, w.has(3, "/meanwhile"))
				})
			})
		}
	}
}

// An ensemble in one process starts although one of its disks is full.
func TestEnsembleStartsWithOneFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var full atomic.Bool
		cfg := zk.EnsembleConfig{DataDir: "d", FS: vfs.NewMem(), DiskHook: func(id int64, op vfs.Op) error {
			if id == 3 && full.Load() && op.Kind == vfs.OpWrite {
				return syscall.ENOSPC
			}
			return nil
		}}
		e, err := zk.StartEnsemble(t.Context(), cfg)
		require.NoError(t, err)
		require.NoError(t, e.Shutdown(t.Context()))
		full.Store(true)
		e, err = zk.StartEnsemble(t.Context(), cfg)
		require.NoError(t, err)
		defer e.Close()
		require.ErrorContains(t, e.Health(), "its disk is full")
		full.Store(false)
		require.NoError(t, e.Ready(t.Context()))
	})
}

// The disk hangs in a write that the loop itself waits for: that of the voters, at a reconfiguration.
func TestLoopWaitsForHungDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWard(t, 5, true, func(c *servercfg.Config) { c.ReconfigEnabled = true })
		w.up(w.ids...)
		w.ready(w.ids...)
		sick := w.leader()%5 + 1
		w.connect(sick)
		c := w.connect(w.leader())
		synctest.Wait()
		w.disks[sick].Hang()
		_, _, err := c.Reconfig(t.Context(), zk.Reconfiguration{Leaving: []int64{sick%5 + 1}, Version: -1})
		require.NoError(t, err)
		time.Sleep(3 * time.Second)
		require.ErrorContains(t, w.servers[sick].Health(), "its disk has stalled")
		require.Zero(t, w.servers[sick].Held().Clients)
		w.heal()
		w.healthy(sick)
	})
}

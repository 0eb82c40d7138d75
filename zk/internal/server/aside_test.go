//go:build integration

package server_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/server"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// In these tests server 1 has the whole history, server 2 lags, and the disk of server 3, which wins ties, goes back.

// create makes the znodes prefix0, prefix1 and so on. It leaves its session open, so that the last entry is a create.
func (h *house) create(prefix string, n, bytes int, ids ...int64) *zk.Client {
	c := h.connect(ids...)
	h.t.Cleanup(func() { _ = c.Close() })
	for i := range n {
		_, err := c.Create(h.t.Context(), fmt.Sprint(prefix, i), make([]byte, bytes), zk.Persistent)
		require.NoError(h.t, err)
	}
	return c
}

// count returns how many children of the root that begin with prefix a server holds.
func (h *house) count(prefix string, id int64) (n int) {
	c := h.connect(id)
	require.NoError(h.t, c.Sync(h.t.Context(), "/"))
	children, _, err := c.Children(h.t.Context(), "/")
	require.NoError(h.t, err)
	require.NoError(h.t, c.Close())
	for _, name := range children {
		if strings.HasPrefix("/"+name, prefix) {
			n++
		}
	}
	return n
}

func (h *house) restart(ids ...int64) {
	for _, id := range ids {
		h.start(id, false, specs(1, 2, 3)...)
	}
}

// setAside returns the contents of a server's files with that suffix.
func (h *house) setAside(id int64, suffix string) (all []byte) {
	names, _ := h.disks[id].ReadDir("data/set-aside")
	for _, name := range names {
		if strings.HasSuffix(name, suffix) {
			data, err := vfs.ReadFile(h.disks[id], path.Join("data/set-aside", name), 1<<30)
			require.NoError(h.t, err)
			all = append(all, data...)
		}
	}
	return all
}

// outage says how a disk goes back.
type outage struct {
	name       string
	writes     int  // that only servers 1 and 3 acknowledge
	cut        bool // server 3 keeps its epochs and loses the end of its log; else it gets an older copy
	torn       bool // with cut: server 3 is killed, and its segment file ends in the midst of an entry
	restarts   int  // of server 3 before those writes, each of which begins an epoch that server 2 does not know
	snapshots  bool
	laterBytes int // of each of the ten writes of the second quorum
}

var outages = []outage{
	{name: "older copy", writes: 20},
	{name: "one write", writes: 1},
	{name: "cut", writes: 20, cut: true},
	{name: "segment file cut", writes: 20, cut: true, torn: true},
	{name: "older copy with an older epoch", writes: 20, restarts: 1},
	{name: "older copy, many epochs", writes: 20, restarts: 20},
	{name: "cut with the highest epoch", writes: 20, cut: true, restarts: 1},
	{name: "late server has a snapshot", writes: 20, snapshots: true},
	{name: "leader has purged its log", writes: 20, snapshots: true, laterBytes: 120_000},
	{name: "leader has purged its log, many epochs", writes: 20, restarts: 20, snapshots: true, laterBytes: 120_000},
}

// strike stops all servers after the writes "/lost…", and takes those from server 3.
func (o outage) strike(t *testing.T) *house {
	h := newHouse(t, false)
	h.edit = func(c *servercfg.Config) {
		h.logs[c.ID] = new(testlog.Buffer)
		c.ReconfigEnabled, c.Logger = false, slog.New(slog.NewTextHandler(h.logs[c.ID], nil))
		if o.snapshots {
			c.SnapCount, c.SnapRetainCount, c.FrameBytesMax, c.PeerQueueBytesMax = 5, 1, 128<<10, 1<<20
		}
	}
	h.restart(1, 2, 3)
	h.ready(1, 2, 3)
	c := h.create("/old", 5, 1, 1)
	time.Sleep(time.Second)
	older, last := h.disks[3].Clone(), h.servers[3].Status().Zxid
	h.stop(2)
	for range o.restarts {
		h.stop(3)
		h.restart(3)
		h.ready(1, 3)
	}
	if o.restarts > 0 {
		c = h.connect(1)
	}
	for i := range o.writes {
		_, err := c.Create(t.Context(), fmt.Sprint("/lost", i), []byte("precious"), zk.Persistent)
		require.NoError(t, err)
	}
	time.Sleep(time.Second)
	killed := h.disks[3].Clone()
	h.stop(1, 3)
	_ = c.Close()
	if !o.cut {
		h.disks[3] = older
		return h
	}
	if o.torn {
		h.disks[3] = killed
		cutSegments(t, killed, "/lost0")
		return h
	}
	log, err := wal.Open("data/log", wal.Config{FS: h.disks[3]})
	require.NoError(t, err)
	require.NoError(t, log.TruncateAfter(uint64(last)))
	require.NoError(t, log.Close())
	return h
}

// cutSegments truncates the files of a log where they contain text.
func cutSegments(t *testing.T, disk *vfs.Mem, text string) {
	names, err := disk.ReadDir("data/log")
	require.NoError(t, err)
	for _, name := range names {
		data, err := vfs.ReadFile(disk, path.Join("data/log", name), 1<<30)
		require.NoError(t, err)
		if before, _, ok := bytes.Cut(data, []byte(text)); ok {
			require.NoError(t, vfs.WriteFile(disk, path.Join("data/log", name), before))
		}
	}
}

// Nothing is lost if the server with the whole history answers within the wait.
func TestWholeServerAnswersInTime(t *testing.T) {
	for _, o := range outages {
		t.Run(o.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := o.strike(t)
				h.restart(3, 2)
				time.Sleep(server.StartWait - 100*time.Millisecond)
				require.Contains(t, h.logs[3].String(), "missing=[1]")
				h.restart(1)
				h.ready(1, 2, 3)
				for id := range h.servers {
					require.Equal(t, o.writes, h.count("/lost", id))
					require.Zero(t, h.servers[id].Stats().HistoriesSetAside)
				}
			})
		})
	}
}

// A server that comes later sets aside what the others lack, says so and joins them. They keep what they have
// acknowledged meanwhile.
func TestWholeServerComesLate(t *testing.T) {
	for _, o := range outages {
		t.Run(o.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := o.strike(t)
				h.restart(3, 2)
				h.ready(2, 3)
				h.create("/new", 10, o.laterBytes, 2)
				time.Sleep(time.Second)
				epoch := h.servers[2].Status().Epoch
				h.restart(1)
				h.ready(1, 2, 3)
				for id := range h.servers {
					require.Equal(t, []int{5, 0, 10}, []int{h.count("/old", id), h.count("/lost", id), h.count("/new", id)})
					require.Zero(t, h.servers[id].Stats().DigestMismatches)
				}
				require.Equal(t, epoch, h.servers[2].Status().Epoch, "the late server has deposed the leader")
				require.EqualValues(t, 1, h.servers[1].Stats().HistoriesSetAside)
				metrics := httptest.NewRecorder()
				h.servers[1].Reports().MetricsHandler().ServeHTTP(metrics, httptest.NewRequest(http.MethodGet, "/metrics", nil))
				require.Contains(t, metrics.Body.String(), "\nvivarium_zookeeper_histories_set_aside_total 1.0\n")
				require.Regexp(t, `level=ERROR.*set aside.*data[/\\]+set-aside[/\\]`, h.logs[1].String())
				entries, snapshot := h.setAside(1, ".entries"), h.setAside(1, ".snapshot")
				require.Equal(t, o.snapshots, len(snapshot) > 0)
				require.NotContains(t, string(entries), "/old")
				for i := range o.writes {
					line := fmt.Sprintf(`path="/lost%d" data="precious"`, i)
					require.True(t, bytes.Contains(entries, []byte(line)) || bytes.Contains(snapshot, fmt.Append(nil, "/lost", i)), line)
				}

				h.stop(1, 2, 3) // its directory is a whole one again
				h.restart(1, 2)
				h.ready(1, 2)
				require.Equal(t, []int{0, 10}, []int{h.count("/lost", 1), h.count("/new", 1)})
			})
		})
	}
}

// What was set aside may be the last copy of acknowledged writes, so no age deletes it.
func TestSetAsideStays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := outages[0].strike(t)
		h.restart(3, 2)
		h.ready(2, 3)
		h.restart(1)
		h.ready(1)
		for _, days := range []time.Duration{6, 400} {
			require.NotEmpty(t, h.setAside(1, ""))
			h.stop(1, 2, 3)
			time.Sleep(days * 24 * time.Hour)
			h.restart(1)
			time.Sleep(time.Second)
			h.restart(2, 3)
		}
		require.NotEmpty(t, h.setAside(1, ".entries"))
	})
}

// Only a server that has just started waits, and only for a voter that is missing. The clock is virtual.
func TestWhoDoesNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHouse(t, false)
		h.restart(1, 2, 3)
		h.ready(1, 2, 3)
		h.write(1, 1)
		h.stop(1, 2, 3)
		began := time.Now()
		h.restart(1, 2, 3)
		h.ready(1, 2, 3)
		leader := h.servers[1].Status().Leader
		others := []int64{leader%3 + 1, (leader+1)%3 + 1}
		h.stop(others[0])
		h.restart(others[0])
		h.ready(1, 2, 3)
		h.stop(leader)
		require.Equal(t, 1, h.kept(others...))
		require.Less(t, time.Since(began), server.StartWait/3)
		require.Less(t, h.servers[others[0]].Status().Epoch, uint32(10), "no epochs were skipped")
	})
}

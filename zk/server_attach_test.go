package zk_test

import (
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// slowDisk holds back the syncs of one server's directory.
type slowDisk struct {
	mu   sync.Mutex
	dir  string
	free chan struct{}
}

func (d *slowDisk) hold(dir string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.dir, d.free = dir, make(chan struct{})
}

func (d *slowDisk) hook(op vfs.Op) error {
	d.mu.Lock()
	held, free := d.dir != "" && strings.Contains(op.Name, d.dir) && op.Kind == vfs.OpSync, d.free
	d.mu.Unlock()
	if held {
		<-free
	}
	return nil
}

// The followers alone commit a new session while the leader's disk is slow. Its
// client moves to the other follower before the leader has applied it: the
// session lives, and must not be refused.
func TestAttachAheadOfTheLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := &slowDisk{}
		e := zktest.Start(t, zk.EnsembleConfig{DataDir: "d", FS: vfs.Inject(vfs.NewMem(), disk.hook)})
		leader := e.Leader()
		var followers []int64
		for _, id := range e.IDs() {
			if id != leader {
				followers = append(followers, id)
			}
		}
		disk.hold(zktest.Host(leader))
		first := newSession(t, e, followers[0])
		moved := dialWire(t, e, followers[1])
		moved.raw(frame((&jute.ConnectRequest{Timeout: 10_000, SessionID: first.session, Password: first.password, HasReadOnly: true}).Append(nil)))
		synctest.Wait() // the leader has been asked
		close(disk.free)
		r := jute.NewReader(moved.frame())
		var p jute.ConnectResponse
		p.Decode(&r)
		require.Equal(t, first.session, p.SessionID)
		require.NoError(t, moved.Close())
		require.NoError(t, first.Close())
		require.NoError(t, e.Close())
	})
}

// sees says whether a znode is there, for this client.
func (w *wire) sees(path string) bool {
	w.t.Helper()
	w.raw(request(9, jute.OpExists, &jute.PathWatchRequest{Path: path}))
	h, _ := w.reply()
	return h.Err == jute.CodeOK
}

// A client comes back to the same server while a write of its former connection is
// still on its way, or has not even been looked at. It is done before the client reads
// again, or never: "look for your own znode, else create it anew" relies on that.
func TestWriteOfFormerConnection(t *testing.T) {
	for name, cfg := range map[string]zk.Config{
		"waits for a place": {OutstandingMax: 1}, // as if 999 others had theirs
		"local session":     {LocalSessions: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := zktest.Start(t, zk.EnsembleConfig{Server: cfg})
				at := followers(e)[0]
				former := newSession(t, e, at)
				e.Memory.Delay(zktest.Host(at), zktest.Host(e.Leader()), 200*time.Millisecond)
				former.raw(concat(
					request(1, jute.OpCreate, &jute.Op{Type: jute.OpCreate, Path: "/first", ACL: openACL}),
					request(2, jute.OpCreate, &jute.Op{Type: jute.OpCreate, Path: "/second", ACL: openACL}),
				))
				time.Sleep(100 * time.Millisecond)
				w, p := attach(t, e, at, former, 10_000)
				require.Equal(t, former.session, p.SessionID)
				require.True(t, w.sees("/first"))
				before := w.sees("/second")
				time.Sleep(time.Second)
				require.Equal(t, before, w.sees("/second"))
				require.NoError(t, e.Close())
			})
		})
	}
}

// A read that is pipelined behind a reconfiguration, whose answer waits for the next
// entry, does not see that entry.
func TestReadBehindReconfig(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Server: zk.Config{ReconfigEnabled: true, SkipACL: true}})
		w := newSession(t, e, e.Leader())
		w.raw(request(1, jute.OpCreate, &jute.Op{Type: jute.OpCreate, Path: "/x", Data: []byte("old"), ACL: openACL}))
		h, _ := w.reply()
		require.Equal(t, jute.CodeOK, h.Err)
		leaving := strconv.FormatInt(followers(e)[0], 10)
		w.raw(concat(
			request(2, jute.OpReconfig, &jute.ReconfigRequest{Leaving: &leaving, ConfigVersion: -1}),
			request(3, jute.OpGetData, &jute.PathWatchRequest{Path: "/x"}),
			request(4, jute.OpSetData, &jute.Op{Type: jute.OpSetData, Path: "/x", Data: []byte("new"), Version: -1}),
		))
		h, _ = w.reply()
		require.Equal(t, jute.CodeOK, h.Err)
		_, body := w.reply()
		require.Equal(t, "old", string(body.Buffer()))
		require.NoError(t, e.Close())
	})
}

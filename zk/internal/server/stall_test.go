//go:build integration

package server_test

import (
	"encoding/binary"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/server"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// stallable is three servers whose disks stand still while stalled is not 0, but for
// that of the server which it names.
func stallable(t *testing.T) (f *flock, stalled *atomic.Int64) {
	stalled = new(atomic.Int64)
	f = newFlock(t, func(c *servercfg.Config) {
		id := c.ID
		c.FrameBytesMax, c.PeerQueueBytesMax, c.ReconfigEnabled = 8192, 8*8192, false
		c.FS = vfs.Inject(f.disks[id], func(vfs.Op) error {
			for works := stalled.Load(); works != 0 && works != id; works = stalled.Load() {
				time.Sleep(10 * time.Millisecond)
			}
			return nil
		})
	})
	for id := int64(1); id <= 3; id++ {
		f.start(id, true, specs(1, 2, 3)...)
	}
	f.ready(1, 2, 3)
	return f, stalled
}

// fillQueue writes more than may be on its way at a time.
func fillQueue(t *testing.T, wg *sync.WaitGroup, c *zk.Client) {
	for range 8 {
		wg.Go(func() {
			_, err := c.Set(t.Context(), "/a", make([]byte, 4000), zk.AnyVersion)
			if err != nil {
				t.Error(err)
			}
		})
	}
}

// The followers' disks stand still for longer than a session lasts, so that the
// leader has to keep back what it is asked for. Clients that live are heard all the
// same: their sessions live on (E4).
func TestSessionsOutliveAStalledQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, stalled := stallable(t)
		leader := f.leader()
		quiet, err := zk.Connect(t.Context(), zk.ClientConfig{
			Servers: []string{flockSpec(leader%3 + 1).Client}, Network: f.memory, SessionTimeout: time.Second,
		})
		require.NoError(t, err)
		_, err = quiet.Create(t.Context(), "/here", nil, zk.Ephemeral)
		require.NoError(t, err)
		busy := f.connect(leader)
		_, err = busy.Create(t.Context(), "/a", nil, zk.Persistent)
		require.NoError(t, err)

		stalled.Store(leader)
		var wg sync.WaitGroup
		fillQueue(t, &wg, busy)
		time.Sleep(5 * time.Second)
		stalled.Store(0)
		wg.Wait()
		_, err = busy.Exists(t.Context(), "/here")
		require.NoError(t, err)
		require.NoError(t, quiet.Close())
		require.NoError(t, busy.Close())
	})
}

// hello attaches a session, or makes one, and hangs up. It is false if the server did
// not answer.
func (f *flock) hello(at int64, of jute.ConnectResponse) (p jute.ConnectResponse, answered bool) {
	nc, err := f.memory.DialContext(f.t.Context(), "tcp", flockSpec(at).Client)
	require.NoError(f.t, err)
	defer func() { require.NoError(f.t, nc.Close()) }()
	_, err = nc.Write(jute.EndFrame((&jute.ConnectRequest{Timeout: 1000, SessionID: of.SessionID, Password: of.Password}).Append(jute.BeginFrame(nil)), 0))
	require.NoError(f.t, err)
	var size [4]byte
	if _, err := io.ReadFull(nc, size[:]); err != nil {
		return p, false
	}
	body := make([]byte, binary.BigEndian.Uint32(size[:]))
	_, err = io.ReadFull(nc, body)
	require.NoError(f.t, err)
	r := jute.NewReader(body)
	p.Decode(&r)
	return p, true
}

// The same, for a client whose connection broke just then, and who goes on asking to be
// let in: that is heard, too, whatever its attach waits behind.
func TestAttachingOutlivesAStalledQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, stalled := stallable(t)
		leader := f.leader()
		at := leader%3 + 1
		busy := f.connect(leader)
		_, err := busy.Create(t.Context(), "/a", nil, zk.Persistent)
		require.NoError(t, err)
		session, answered := f.hello(at, jute.ConnectResponse{Password: make([]byte, server.PasswordBytes)})
		require.True(t, answered)

		stalled.Store(leader)
		var wg sync.WaitGroup
		fillQueue(t, &wg, busy)
		time.AfterFunc(3*time.Second, func() { stalled.Store(0) })
		for answered = false; !answered; {
			var again jute.ConnectResponse
			if again, answered = f.hello(at, session); answered {
				require.Equal(t, session.SessionID, again.SessionID, "it has expired")
			}
		}
		wg.Wait()
		require.NoError(t, busy.Close())
	})
}

// A leader stands still (its process is stopped, its machine is busy elsewhere) for
// longer than sessions last, but not for so long that it is deposed. What it has not
// heard meanwhile is nobody's silence: sessions live on.
func TestSessionsOutliveAStalledLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, func(c *servercfg.Config) { c.SyncLimit, c.ReconfigEnabled = 200, false })
		for id := int64(1); id <= 3; id++ {
			f.start(id, true, specs(1, 2, 3)...)
		}
		f.ready(1, 2, 3)
		leader := f.leader()
		var here []*zk.Client
		for i := range int64(20) {
			c, err := zk.Connect(t.Context(), zk.ClientConfig{
				Servers: []string{flockSpec(i%3 + 1).Client}, Network: f.memory, SessionTimeout: time.Second,
			})
			require.NoError(t, err)
			_, err = c.Create(t.Context(), "/n-", nil, zk.EphemeralSequential)
			require.NoError(t, err)
			here = append(here, c)
		}
		for range 10 {
			require.True(t, f.servers[leader].OnLoop(t.Context(), func(*server.Loop) { time.Sleep(4 * time.Second) }))
			time.Sleep(500 * time.Millisecond)
		}
		require.Equal(t, leader, f.leader())
		names, _, err := here[0].Children(t.Context(), "/")
		require.NoError(t, err)
		require.Len(t, names, len(here)+1)
		for _, c := range here {
			require.NoError(t, c.Close())
		}
	})
}

package zk_test

import (
	"encoding/binary"
	"io"
	"net"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// goodbyes returns the last requests of a client that hangs up without reading the responses. They create a persistent
// znode, create an ephemeral one, and close the session.
func goodbyes(i int) []byte {
	return concat(
		request(1, jute.OpCreate, &jute.Op{Type: jute.OpCreate, Path: "/stays-" + strconv.Itoa(i), ACL: openACL}),
		request(2, jute.OpCreate, &jute.Op{Type: jute.OpCreate, Path: "/goes-" + strconv.Itoa(i), ACL: openACL, Flags: jute.FlagEphemeral}),
		request(3, jute.OpCloseSession, nil),
	)
}

func concat(parts ...[]byte) (all []byte) {
	for _, p := range parts {
		all = append(all, p...)
	}
	return all
}

func requireGoodbyes(t *testing.T, c *zk.Client, n int) {
	require.NoError(t, c.Sync(t.Context(), "/"))
	names, _, err := c.Children(t.Context(), "/")
	require.NoError(t, err)
	for _, name := range names {
		require.NotContains(t, name, "goes-", "an ephemeral of a session that its client has ended")
	}
	require.Len(t, names, n+1)
}

// A client that hangs up has not taken back what it asked for. The C client does not
// wait for the answer to closeSession: its locks would live on until the session expires.
func TestHangUpBehindRequests(t *testing.T) {
	for _, servers := range []int{1, 3} {
		synctest.Test(t, func(t *testing.T) {
			e := zktest.Start(t, zk.EnsembleConfig{Servers: servers})
			const n = 100
			for i := range n {
				w := newSession(t, e, int64(i%servers+1))
				w.raw(goodbyes(i))
				require.NoError(t, w.Close())
			}
			synctest.Wait()
			c := e.Connect()
			requireGoodbyes(t, c, n)
			require.NoError(t, c.Close())
			require.NoError(t, e.Close())
		})
	}
}

func TestHangUpBehindRequestsTCP(t *testing.T) {
	s, err := zk.StartServer(t.Context(), zk.Config{
		ID: 1, Bootstrap: true, DataDir: t.TempDir(), Servers: []zk.ServerSpec{{ID: 1, Peer: "127.0.0.1:1"}},
		Clients: []zk.Endpoint{{Address: "127.0.0.1:0"}},
	})
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	require.NoError(t, s.Ready(t.Context()))
	at := s.Addrs()[0].String()
	c, err := zk.Connect(t.Context(), zk.ClientConfig{Servers: []string{at}})
	require.NoError(t, err)
	const n = 100
	var gone sync.WaitGroup
	gone.Add(n)
	require.NoError(t, c.AddWatch(t.Context(), "/", zk.WatchRecursive, func(ev zk.Event) {
		if ev.Type == zk.EventDeleted {
			gone.Done()
		}
	}))
	for i := range n {
		nc, err := net.Dial("tcp", at)
		require.NoError(t, err)
		_, err = nc.Write(frame((&jute.ConnectRequest{Timeout: 10_000, Password: make([]byte, 16)}).Append(nil)))
		require.NoError(t, err)
		var size [4]byte
		_, err = io.ReadFull(nc, size[:])
		require.NoError(t, err)
		_, err = io.ReadFull(nc, make([]byte, binary.BigEndian.Uint32(size[:])))
		require.NoError(t, err)
		_, err = nc.Write(goodbyes(i))
		require.NoError(t, err)
		require.NoError(t, nc.Close())
	}
	gone.Wait()
	requireGoodbyes(t, c, n)
	require.NoError(t, c.Close())
}

// What a client asked for before it hung up is done, also if one of its replies had
// to wait for space.
func TestHangUpWhileWaitingForBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, c := startWithBudget(t, 8<<20)
		dropped := e.Server(1).Stats().ConnectionsDropped
		w := newSession(t, e, 1)
		w.raw(concat(createEphemeral("/goes"), pipe(1))) // more than the network takes: its writer waits
		synctest.Wait()
		for range 3 {
			newSession(t, e, 1).raw(pipe(1))
		}
		synctest.Wait()
		w.raw(concat(pipe(1), request(3, jute.OpCloseSession, nil)))
		synctest.Wait()
		require.Equal(t, dropped, e.Server(1).Stats().ConnectionsDropped)
		require.NoError(t, w.Close())
		synctest.Wait()
		_, err := c.Exists(t.Context(), "/goes")
		require.ErrorIs(t, err, zk.ErrNoNode, "an ephemeral of a session that its client has ended")
		require.NoError(t, c.Close())
		require.NoError(t, e.Close())
	})
}

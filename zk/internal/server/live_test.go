//go:build integration

package server

import (
	"net"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// closeConn calls a function when it is closed.
type closeConn struct {
	net.Conn
	onClose func()
}

func (c *closeConn) Close() error {
	c.onClose()
	return c.Conn.Close()
}

// A leader's snapshot takes the place of a server's tree. Whatever changed between
// the two made no event here, so nobody who was connected before may see the new
// tree: its client would take the reply's zxid for proof that all events up to
// there have come, and setWatches elsewhere would pass them over (P9).
func TestNobodyReadsAcrossGoLive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := alone(t, servercfg.Config{}, vfs.NewMem(), nothing)
		var conns []*conn
		seen := 0
		for id := int64(1); id <= 3; id++ {
			c := pipeConn(t, s)
			c.session = id
			c.net = &closeConn{c.net, func() { // one is closed before the other
				for _, other := range conns {
					body := jute.NewReader((&jute.PathWatchRequest{Path: "/between"}).Append(nil))
					other.serveRead(1, jute.OpExists, &body, cannotWait)
					other.output.Lock()
					seen += len(other.output.buf)
					other.output.Unlock()
				}
			}}
			create := tree.AppendTxn(nil, &tree.Txn{Kind: tree.KindCreateSession, Session: id, Timeout: 4000, Owner: 1})
			_, ok := s.front.submitAndWait(t.Context(), &submission{kind: peer.WorkWrite, txn: create})
			require.True(t, ok)
			require.True(t, s.front.register(c))
			conns = append(conns, c)
		}
		next := tree.NewLoader(s.cfg.TreeConfig())
		require.True(t, s.onLoop(t.Context(), func(s *loop) {
			if err := s.snapshots.pin(nil).Stream(next); err != nil {
				t.Error(err)
			}
		}))
		loaded, err := next.Finish()
		require.NoError(t, err)
		var res tree.Result
		var txn tree.Txn
		require.NoError(t, tree.DecodeTxn(createTxn("/between"), &txn))
		loaded.Apply(loaded.Applied()+1, &txn, &res)
		loaded.Publish(loaded.Applied())
		require.True(t, s.onLoop(t.Context(), func(s *loop) { s.replaceTree(loaded) }))
		require.Zero(t, seen, "bytes of replies from the new tree")
		for _, c := range conns {
			require.ErrorIs(t, c.closeReason(), errTreeReplaced)
		}
		require.NoError(t, s.Close())
	})
}

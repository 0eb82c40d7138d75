//go:build integration

package server_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/server"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// The leader gets another address while a follower's work is on its way to it: what
// the old connection had not delivered is lost, and the follower finds out.
func TestLeaderMovesWhileWorkIsOnItsWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		for id := int64(1); id <= 3; id++ {
			f.start(id, true, specs(1, 2, 3)...)
		}
		f.ready(1, 2, 3)
		leader := f.leader()
		s := f.servers[leader%3+1]
		moved := flockSpec(leader)
		moved.More = []membership.PeerAddress{{Peer: moved.Peer}}
		done := make(chan jute.Code, 1)
		require.True(t, s.OnLoop(t.Context(), func(s *server.Loop) {
			s.Request(tree.AppendTxn(nil, &tree.Txn{Kind: tree.KindSetProperty, Features: tree.FeatureInternal, Name: "p"}), func(c jute.Code) { done <- c })
			s.MovePeer(moved)
		}))
		select {
		case code := <-done:
			require.Equal(t, jute.CodeOK, code)
		case <-time.After(time.Minute):
			require.Fail(t, "the work is lost, and nobody knows")
		}
	})
}

// A copy without Relocate dials the stored addresses, and names its original's as its own, as one of an earlier release
// does. The members go on with the server that answers there, also after that one has restarted.
func TestSecondHolderOfAnIDIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		for id := int64(1); id <= 3; id++ {
			f.start(id, true, specs(1, 2, 3)...)
		}
		f.ready(1, 2, 3)
		twins := newFlock(t, func(c *servercfg.Config) {
			host := fmt.Sprint("twin-", c.ID)
			c.Peers, c.PeerListen, c.Clients = f.memory.Host(host), host+":2888", nil
		})
		for id := int64(1); id <= 3; id++ {
			twins.disks[id] = f.disks[id].Clone()
			twins.start(id, false, specs(1, 2, 3)...)
		}
		leader := f.leader()
		epoch, follower := f.servers[leader].Status().Epoch, leader%3+1
		time.Sleep(5 * time.Second) // virtual
		require.NoError(t, f.servers[follower].Close())
		time.Sleep(5 * time.Second) // virtual
		f.start(follower, false, specs(1, 2, 3)...)
		f.ready(1, 2, 3)
		for range 100 {
			time.Sleep(50 * time.Millisecond) // virtual
			for id, s := range f.servers {
				require.NoError(t, s.Health())
				require.Equal(t, epoch, s.Status().Epoch)
				require.Error(t, twins.servers[id].Health())
			}
		}
	})
}

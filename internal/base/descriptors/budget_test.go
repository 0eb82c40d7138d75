package descriptors

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"
)

// socket stands for an accepted TCP connection.
type socket struct {
	net.Conn
	closed bool
}

func (s *socket) RemoteAddr() net.Addr { return &net.TCPAddr{} }

func (s *socket) Close() error {
	s.closed = true
	return nil
}

func TestSharesLeaveAQuarterFromALimitOf512(t *testing.T) {
	for limit := 512; limit <= 1<<20; limit *= 2 {
		require.LessOrEqual(t, clientsMax(limit)+admittedPeersMax(limit)+int64(4*provisionalMax(limit)+limit/8), int64(limit/4*3), limit)
	}
}

func TestGateBeyondTheBudget(t *testing.T) {
	var g Gate
	within := g.Enter(&socket{})
	require.False(t, within.Provisional())
	require.True(t, within.Pass(NewSession))
	within.Release()

	clients.Add(clientsMax(Limit()))
	defer clients.Add(-clientsMax(Limit()))
	oldest := &socket{}
	slots := []*Slot{g.Enter(oldest)}
	for range provisionalMax(Limit()) {
		require.False(t, oldest.closed)
		slots = append(slots, g.Enter(&socket{}))
	}
	require.True(t, oldest.closed, "idle connections cannot hold all places for trials")
	require.False(t, slots[0].Pass(Server))

	for rank, share := range []int64{NewSession: 4, KnownSession: 2, Broker: 1} {
		for passing := true; passing; {
			slots = append(slots, g.Enter(&socket{}))
			passing = slots[len(slots)-1].Pass(Rank(rank))
		}
		require.Equal(t, admittedPeersMax(Limit())/share, admittedPeers.Load())
	}
	require.True(t, slots[len(slots)-1].Pass(Server))

	for _, s := range slots {
		s.Release()
		s.Release()
	}
	require.Equal(t, []int64{clientsMax(Limit()), 0, 0}, []int64{clients.Load(), admittedPeers.Load(), provisional.Load()})
}

func TestConnectionsInMemoryAreFree(t *testing.T) {
	clients.Add(clientsMax(Limit()))
	defer clients.Add(-clientsMax(Limit()))
	near, _ := net.Pipe()
	require.False(t, new(Gate).Enter(near).Provisional())
}

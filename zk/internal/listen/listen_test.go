package listen

import (
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// Where a listener really is counts, whatever its Network: what other machines
// reach is an error, or with AllowInsecure one warning that names it (S1).
func TestExposedListeners(t *testing.T) {
	for _, c := range []struct {
		ip     net.IP
		allow  bool
		want   error
		warned int
	}{
		{net.IPv4zero, false, servercfg.ErrExposed, 0},
		{net.IPv6unspecified, false, servercfg.ErrExposed, 0},
		{net.IPv4(192, 0, 2, 1), true, nil, 1},
		{net.IPv4(127, 0, 0, 9), false, nil, 0},
		{net.IPv6loopback, true, nil, 0},
	} {
		var text strings.Builder
		s := &Set{cfg: &servercfg.Config{AllowInsecure: c.allow}, log: slog.New(slog.NewTextHandler(&text, nil))}
		at := &net.TCPAddr{IP: c.ip, Port: 2181}
		require.ErrorIs(t, s.checkListener("client", at), c.want, at)
		require.Equal(t, c.warned, strings.Count(text.String(), "level=WARN"), at)
		if c.warned > 0 {
			require.Contains(t, text.String(), at.String())
		}
	}
}

func TestOldPortStaysUntilTheNewOneIsFree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		at := func(address string) *membership.Membership {
			return &membership.Membership{Servers: []membership.ServerSpec{{ID: 1, Peer: address}}}
		}
		cfg := &servercfg.Config{ID: 1, Servers: at("a:1").Servers, Peers: memnet.New(), ReconfigEnabled: true}
		members := membership.NewView(cfg.Servers)
		var goroutines sync.WaitGroup
		set := New(t.Context(), cfg, slog.New(slog.DiscardHandler), members, Acceptors{Peers: func(net.Listener) {}, Go: goroutines.Go})
		require.NoError(t, set.Open(t.Context()))
		defer set.Close()

		other, err := cfg.Peers.Listen(t.Context(), "tcp", "a:2")
		require.NoError(t, err)
		members.Begin(at("a:2"))
		set.FollowMembership()
		synctest.Wait()
		require.Equal(t, []string{"a:1"}, set.PeerAddrs())

		require.NoError(t, other.Close())
		goroutines.Wait()
		require.Equal(t, []string{"a:2"}, set.PeerAddrs())
	})
}

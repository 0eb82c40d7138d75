//go:build integration

package listeners

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/zk"
)

func configWith(network brokercfg.Network, all ...brokercfg.Listener) *brokercfg.Config {
	return new(brokercfg.Config{Network: network, Listeners: all}.WithDefaults())
}

func TestChosenPortIsAdvertised(t *testing.T) {
	cfg := configWith(zk.NewMemoryNetwork(), brokercfg.Listener{Name: "A", Address: "mq:0", Advertised: "outside:0"}, brokercfg.Listener{Name: "B", Address: "mq:0", Advertised: "proxy:7"})
	s, err := Bind(t.Context(), cfg, nil)
	require.NoError(t, err)
	defer s.Close()

	_, port, err := net.SplitHostPort(s.BoundAddr(0))
	require.NoError(t, err)
	require.Equal(t, []string{"outside:" + port, "proxy:7"}, s.Addrs())
	require.Equal(t, "outside:"+port, cfg.Listeners[0].Advertised)
}

func TestFailedBindLeavesNoAddressInUse(t *testing.T) {
	network, first := zk.NewMemoryNetwork(), brokercfg.Listener{Name: "A", Address: "mq:9092"}
	_, err := Bind(t.Context(), configWith(network, first, brokercfg.Listener{Name: "B", Address: first.Address}), nil)
	require.ErrorContains(t, err, "listener B")

	s, err := Bind(t.Context(), configWith(network, first), nil)
	require.NoError(t, err)
	s.Close()
}

package listen

import (
	"log/slog"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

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

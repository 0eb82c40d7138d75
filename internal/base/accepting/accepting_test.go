package accepting

import (
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
)

// scripted is a listener whose Accept returns err.
type scripted struct{ err error }

func (s *scripted) Accept() (net.Conn, error) { return nil, s.err }
func (s *scripted) Addr() net.Addr            { return &net.TCPAddr{Port: 7} }

func (s *scripted) Close() error {
	s.err = net.ErrClosed
	return nil
}

func TestOnlyLastingFailuresCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log testlog.Buffer
		inner := new(scripted)
		l := Watch(inner, log.Logger())
		accept := func(err error, times int, pause time.Duration) {
			inner.err = err
			for range times {
				time.Sleep(pause)
				_, _ = l.Accept()
			}
		}

		accept(io.EOF, 10, time.Minute)
		accept(io.EOF, 3, time.Second)
		accept(nil, 1, 0)
		accept(io.EOF, 3, time.Second)
		require.NoError(t, l.Fault())
		require.Empty(t, log.String())

		accept(io.EOF, 10, time.Second)
		require.ErrorContains(t, l.Fault(), ":7 accepts no connections (EOF)")
		require.Equal(t, 1, log.Count("stopped accepting"))
		time.Sleep(time.Minute)
		require.NoError(t, l.Fault(), "Accept has stopped failing, and waits for a connection")

		accept(net.ErrClosed, 1, 0)
		time.Sleep(time.Minute)
		require.Error(t, l.Fault())
		require.Equal(t, 2, log.Count("stopped accepting"))
	})
}

func TestOwnCloseIsNoFault(t *testing.T) {
	var log testlog.Buffer
	l := Watch(new(scripted), log.Logger())
	require.NoError(t, l.Close())
	_, err := l.Accept()
	require.ErrorIs(t, err, net.ErrClosed)
	require.NoError(t, l.Fault())
	require.Empty(t, log.String())
}

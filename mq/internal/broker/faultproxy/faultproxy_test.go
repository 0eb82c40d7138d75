//go:build integration

package faultproxy

import (
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
)

// A network in memory stands in for TCP, so time is virtual, and the bubble shows that no goroutine is left.
func TestFaultsOfEitherEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, outer := &Network{Links: zk.NewMemoryNetwork()}, zk.NewMemoryNetwork()
		l, err := n.Through("server", outer).Listen(t.Context(), "tcp", "echo:7")
		require.NoError(t, err)
		go func() {
			if c, err := l.Accept(); err == nil {
				_, _ = io.Copy(c, c)
				_ = c.Close()
			}
		}()
		c, err := n.Through("client", outer).DialContext(t.Context(), "tcp", "echo:7")
		require.NoError(t, err)
		defer c.Close()
		require.Equal(t, "echo:7", c.RemoteAddr().String())
		read := func() error {
			require.NoError(t, c.SetReadDeadline(time.Now().Add(time.Minute)))
			_, err := c.Read(make([]byte, 1))
			return err
		}
		for _, host := range []string{"server", "client"} {
			n.Links.Partition(host, Outside)
			_, _ = c.Write([]byte{1})
			require.ErrorIs(t, read(), os.ErrDeadlineExceeded)
			n.Links.Heal()
			require.NoError(t, read())

			n.Links.Delay(host, Outside, time.Second)
			start := time.Now()
			_, _ = c.Write([]byte{2})
			require.NoError(t, read())
			require.Equal(t, 2*time.Second, time.Since(start))
			n.Links.Heal()
		}

		n.Links.Partition("server", Outside)
		defer n.Links.Heal()
		waiting, err := outer.DialContext(t.Context(), "tcp", "echo:7")
		require.NoError(t, err)
		defer waiting.Close()
		time.AfterFunc(time.Second, func() { _ = l.Close() })
		_, err = l.Accept()
		require.ErrorIs(t, err, net.ErrClosed)
		_, err = n.Through("client", outer).DialContext(t.Context(), "tcp", "echo:7")
		require.ErrorContains(t, err, "refused")
	})
}

//go:build integration

package memnet_test

import (
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/internal/base/workers"
)

// called reads a connection through nowait.Reader, and records the bytes and the final error.
type called struct {
	r     nowait.Reader
	got   []byte
	calls int
	ended chan error
}

func call(c net.Conn) *called {
	k := &called{r: c.(nowait.Reader), ended: make(chan error, 1)}
	k.resume(workers.Self())
	return k
}

func (k *called) resume(*workers.Worker) {
	k.calls++
	for {
		var b [3]byte
		n, err := k.r.ReadOr(b[:], k.resume)
		if err != nil {
			k.ended <- err
			return
		}
		if n == 0 {
			return // another goroutine owns k now
		}
		k.got = append(k.got, b[:n]...)
	}
}

// A callback reader is resumed for every event that would end a blocking Read.
func TestReadOr(t *testing.T) {
	for name, end := range map[string]struct {
		do   func(n *memnet.Network, near, far net.Conn)
		want error
	}{
		"the peer closes":     {func(_ *memnet.Network, _, far net.Conn) { _ = far.Close() }, io.EOF},
		"the reader closes":   {func(_ *memnet.Network, near, _ net.Conn) { _ = near.Close() }, net.ErrClosed},
		"a reset":             {func(n *memnet.Network, _, _ net.Conn) { n.Reset("a", "b") }, syscall.ECONNRESET},
		"a deadline":          {func(_ *memnet.Network, near, _ net.Conn) { _ = near.SetReadDeadline(time.Now().Add(time.Second)) }, os.ErrDeadlineExceeded},
		"a deadline long ago": {func(_ *memnet.Network, near, _ net.Conn) { _ = near.SetReadDeadline(time.Unix(1, 0)) }, os.ErrDeadlineExceeded},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := memnet.New()
				near, far := pair(t, n)
				k := call(near)
				require.Equal(t, 1, k.calls)
				write(t, far, "seven b")
				synctest.Wait()
				require.Equal(t, "seven b", string(k.got))
				require.Equal(t, 2, k.calls)

				n.Delay("a", "b", time.Second)
				write(t, far, "late")
				synctest.Wait()
				require.Equal(t, "seven b", string(k.got))
				n.Partition("a", "b")
				time.Sleep(time.Minute)
				require.Equal(t, "seven b", string(k.got))
				n.Heal()
				synctest.Wait()
				require.Equal(t, "seven blate", string(k.got))

				end.do(n, near, far)
				require.ErrorIs(t, <-k.ended, end.want)
				_ = near.Close() // it may be closed already
				_ = far.Close()
			})
		})
	}
}

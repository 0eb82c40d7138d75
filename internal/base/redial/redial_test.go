package redial

import (
	"context"
	"io"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// outage returns a network on which host a cannot reach the listener at b:1 for d.
func outage(t *testing.T, d time.Duration) *memnet.Network {
	n := memnet.New()
	n.BackOff()
	l, err := n.Host("b").Listen(t.Context(), "tcp", "b:1")
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	if d > 0 {
		n.Partition("a", "b")
		time.AfterFunc(d, n.Heal)
	}
	return n
}

func TestDialConnectsSoonAfterAnOutage(t *testing.T) {
	for _, d := range []time.Duration{0, 500 * time.Millisecond, 7500 * time.Millisecond, 64500 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), d+Period)
			defer cancel()
			conn, err := Dial(ctx, outage(t, d).Host("a").DialContext, "b:1")
			require.NoError(t, err, d)
			require.NoError(t, conn.Close())
		})
	}
}

// The model of TCP has the fault that this package is for.
func TestPlainDialWaitsForItsRetransmission(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Second)
		defer cancel()
		_, err := outage(t, 64*time.Second).Host("a").DialContext(ctx, "tcp", "b:1")
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestDialReturnsTheFirstAttemptsError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, err := Dial(t.Context(), outage(t, 2500*time.Millisecond).Host("a").DialContext, "b:2")
		require.ErrorIs(t, err, syscall.ECONNREFUSED)
	})
}

func TestOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		require.False(t, Outage(t.Context(), outage(t, 0).Host("a").DialContext, "b:1"), "the peer is only slow")
		require.False(t, Outage(t.Context(), outage(t, 300*time.Millisecond).Host("a").DialContext, "b:1"), "one packet is lost")
		saturated := outage(t, 0).Host("a")
		require.False(t, Outage(t.Context(), func(ctx context.Context, network, address string) (net.Conn, error) {
			_ = retry.Sleep(ctx, 2500*time.Millisecond)
			return saturated.DialContext(ctx, network, address)
		}, "b:1"), "the link is slow")
		require.True(t, Outage(t.Context(), outage(t, 9500*time.Millisecond).Host("a").DialContext, "b:1"))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.False(t, Outage(ctx, outage(t, 0).Host("a").DialContext, "b:2"), "the peer has not returned")
	})
}

func TestPauseOfTheProcessIsNoOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host, resumed := outage(t, 0).Host("a"), make(chan struct{})
		time.AfterFunc(5*time.Second, func() { close(resumed) })
		ticks := make(chan time.Time, 1)
		ticks <- time.Now() // a ticker drops the others
		require.False(t, outageByTicks(t.Context(), func(ctx context.Context, network, address string) (net.Conn, error) {
			<-resumed
			return host.DialContext(ctx, network, address)
		}, "b:1", ticks))
	})
}

func TestHeldBytesWaitForTheirRetransmission(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New()
		n.BackOff()
		l, err := n.Host("b").Listen(t.Context(), "tcp", "b:1")
		require.NoError(t, err)
		near, err := n.Host("a").DialContext(t.Context(), "tcp", "b:1")
		require.NoError(t, err)
		far, err := l.Accept()
		require.NoError(t, err)
		began := time.Now()
		n.Partition("a", "b")
		time.AfterFunc(56*time.Second, n.Heal)
		_, err = near.Write([]byte{1})
		require.NoError(t, err)
		_, err = io.ReadFull(far, make([]byte, 1))
		require.NoError(t, err)
		require.Equal(t, 102200*time.Millisecond, time.Since(began), "virtual time")
	})
}

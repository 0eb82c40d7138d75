package zk_test

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// Whoever can do no more than connect does not fill the log (S18).
func TestUnauthenticatedClientsDoNotFillTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log warnings
		e := zktest.Start(t, zk.EnsembleConfig{Logger: slog.New(&log)})
		for _, port := range []string{":2181", ":2888"} {
			for range 2000 {
				c, err := e.Memory.DialContext(t.Context(), "tcp", zktest.Host(1)+port)
				require.NoError(t, err)
				_, _ = c.Write(make([]byte, 64)) // it may be closed already
				_, _ = c.Read(make([]byte, 1))
				_ = c.Close()
			}
		}
		synctest.Wait()
		require.Less(t, log.count.Load(), int32(500))
	})
}

// More unauthenticated clients than there are places at the peer ports, who say nothing there and come
// back when they are closed, do not keep a server from the others.
func TestUnauthenticatedClientsAtThePeerPort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t)
		ctx, stop := context.WithCancel(t.Context())
		var crowd sync.WaitGroup
		for _, id := range e.IDs() {
			for range 1100 {
				crowd.Go(func() {
					for ctx.Err() == nil {
						nc, err := e.Memory.DialContext(ctx, "tcp", zktest.Host(id)+":2888")
						if err == nil {
							_, _ = nc.Read(make([]byte, 1))
							_ = nc.Close()
						}
						time.Sleep(50 * time.Millisecond)
					}
				})
			}
		}
		time.Sleep(time.Second)
		id := e.Leader()
		e.Kill(id)
		time.Sleep(time.Second)
		restart, cancel := context.WithTimeout(t.Context(), 10*time.Second) // of the bubble's clock
		defer cancel()
		require.NoError(t, e.Ensemble.Restart(restart, id))
		require.NoError(t, e.Server(id).Ready(restart))
		stop()
		require.NoError(t, e.Close())
		crowd.Wait()
	})
}

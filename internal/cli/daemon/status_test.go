//go:build integration

package daemon

import (
	"context"
	"io"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

// idleService runs until it is shut down.
type idleService struct{ stoppable }

func (idleService) Done() <-chan struct{}          { return nil }
func (idleService) Shutdown(context.Context) error { return nil }

// A service that is ready does not show the status of its start until the next check.
func TestStatusFollowsReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ours, theirs := net.Pipe()
		heard := make(chan []byte)
		go func() {
			all, _ := io.ReadAll(theirs)
			heard <- all
		}()
		ctx, stop := context.WithTimeout(t.Context(), statusPeriod/2)
		defer stop()
		log := slog.New(slog.DiscardHandler)
		var status atomic.Pointer[string]
		status.Store(new("starts"))
		require.NoError(t, serve(ctx, service{
			stoppable: idleService{},
			manager:   &serviceManager{conn: ours, log: log, period: statusPeriod},
			state:     func() string { return *status.Load() },
			ready: func() (string, error) {
				synctest.Wait()
				status.Store(new("serves"))
				return "", nil
			},
		}, io.Discard, log))
		require.NoError(t, ours.Close())
		require.Equal(t, "STATUS=starts"+"READY=1"+"STATUS=serves"+"STOPPING=1\nSTATUS=stopping", string(<-heard))
	})
}

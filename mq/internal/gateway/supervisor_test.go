//go:build integration

package gateway

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
)

// scriptedBackend opens with a given result, and fails when the test says so.
type scriptedBackend struct {
	ctx     context.Context
	fail    context.CancelCauseFunc
	openErr error
	closed  atomic.Bool
}

func (b *scriptedBackend) Open() error              { return b.openErr }
func (b *scriptedBackend) Context() context.Context { return b.ctx }
func (b *scriptedBackend) Close()                   { b.closed.Store(true) }
func (b *scriptedBackend) Wait()                    {}

func supervise(t *testing.T, openErr error) *Supervisor[*scriptedBackend] {
	s := NewSupervisor("test", slog.New(slog.DiscardHandler), func() *scriptedBackend {
		b := &scriptedBackend{openErr: openErr}
		b.ctx, b.fail = context.WithCancelCause(t.Context())
		return b
	})
	s.Start(t.Context())
	t.Cleanup(s.Wait)
	return s
}

func TestFailedBackendIsClosedAndReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := supervise(t, nil)
		first, err := s.Await(t.Context())
		require.NoError(t, err)

		first.fail(zk.ErrSessionExpired)
		synctest.Wait()
		_, err = s.Current()
		require.ErrorIs(t, err, zk.ErrSessionExpired)
		require.True(t, first.closed.Load())

		second, err := s.Await(t.Context())
		require.NoError(t, err)
		require.NotSame(t, first, second)
	})
}

func TestOnlyARefusedConfigurationFailsTheStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		require.NoError(t, supervise(t, zk.ErrConnectionLoss).AwaitStart(t.Context()))
		require.ErrorIs(t, supervise(t, zk.ErrAuthFailed).AwaitStart(t.Context()), zk.ErrAuthFailed)
	})
}

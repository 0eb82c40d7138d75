package loops_test

import (
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/client/callback"
	"github.com/vivarium-go/vivarium/mq/internal/client/loops"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

type child struct{ callbacks callback.Runner }

func (*child) Close() error { return nil }

func newSet(t *testing.T) *loops.Set { return loops.NewSet(t.Context(), slog.New(slog.DiscardHandler)) }

// A handler of one client may stop another client.
func TestHandlersBelongToOneClient(t *testing.T) {
	own, other := newSet(t), newSet(t)
	running := own.Begin(t.Context(), "a loop", nil)
	require.True(t, own.CalledFromHandler())
	require.True(t, own.GaveContext(running.HandlerCtx))
	require.False(t, other.CalledFromHandler())
	require.False(t, other.GaveContext(running.HandlerCtx))
	running.End()
	require.False(t, own.CalledFromHandler())

	c := new(child)
	require.NoError(t, own.AddChild(c, &c.callbacks))
	c.callbacks.Run(func() {
		require.True(t, own.CalledFromHandler())
		require.False(t, other.CalledFromHandler())
		own.RemoveChild(c)
		require.False(t, own.CalledFromHandler(), "no stop waits for the handler of a closed queue")
	})
}

func TestStop(t *testing.T) {
	s := newSet(t)
	c := new(child)
	require.NoError(t, s.AddChild(c, &c.callbacks))
	early := s.Begin(t.Context(), "early", c)
	defer early.End()
	require.False(t, s.ShutdownCovers(c))

	require.True(t, s.BeginShutdown(func(children []loops.Child) {
		require.Equal(t, []loops.Child{c}, children)
		require.False(t, s.Stopping(), "nothing that the stop has caused may change its plan")
	}))
	require.True(t, s.ShutdownCovers(c))
	require.False(t, s.BeginShutdown(nil))

	require.Equal(t, []*loops.Loop{early}, s.StopLoops())
	require.NoError(t, early.IntakeCtx.Err(), "the stop chooses when each running loop ends")
	late := s.Begin(t.Context(), "late", c)
	defer late.End()
	require.Error(t, late.IntakeCtx.Err())
	require.NoError(t, late.HandlerCtx.Err())

	open, first := s.BeginClose()
	require.True(t, first)
	require.Contains(t, open, c)
	require.False(t, s.ShutdownCovers(c))
	require.ErrorIs(t, s.AddChild(new(child), nil), kerr.ErrClosed)
}

//go:build integration

package gateway

import (
	"context"
	"log/slog"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func quietBudget(bytesMax, userBytesMax int) *Budget {
	return NewBudget(bytesMax, userBytesMax, NewLimitLog("MQTT", slog.New(slog.DiscardHandler)))
}

func TestGrantsLeaveSpaceForMessages(t *testing.T) {
	b := quietBudget(800, 0)
	greedy, modest := b.Account("greedy"), b.Account("modest")
	require.NoError(t, greedy.Grant(700))
	require.ErrorIs(t, modest.Grant(1), ErrMemory)
	require.NoError(t, modest.Reserve(100))
	require.ErrorIs(t, modest.Reserve(1), ErrMemory)

	greedy.Charge(50)
	require.Equal(t, 850, b.Bytes())
	require.NoError(t, modest.Grant(0))

	greedy.Close()
	greedy.Release(50)
	require.Equal(t, 100, b.Bytes())
}

func TestShareCoversAllAccountsOfAUser(t *testing.T) {
	b := quietBudget(800, 80)
	first, second := b.Account(""), b.Account("")
	require.NoError(t, first.Grant(70))
	require.ErrorIs(t, second.Grant(1), ErrUserMemory)
	require.ErrorIs(t, second.Reserve(11), ErrUserMemory)
	require.NoError(t, b.Account("other").Grant(70))
	require.NoError(t, b.CommonAccount().Grant(500))

	first.Close()
	require.Equal(t, map[string]int{"other": 70}, b.mu.userBytes)
}

func TestBudgetGrowsOnlyForObjects(t *testing.T) {
	b := quietBudget(800, 0).Growing(1000)
	objects, messages := b.Account("").ForObjects(), b.Account("")
	require.ErrorIs(t, messages.Reserve(801), ErrMemory)
	for range 10 {
		require.NoError(t, objects.Grant(100))
	}
	require.False(t, messages.Tight())

	require.NoError(t, objects.Grant(700))
	require.ErrorIs(t, objects.Grant(1), ErrMemory)
	require.Equal(t, 1700, b.Bytes())

	objects.Close()
	require.ErrorIs(t, messages.Reserve(801), ErrMemory)
	require.NoError(t, messages.Reserve(800))
}

func TestAwaitEndsWithFreeSpaceOrItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := quietBudget(800, 0)
		holder, waiter := b.Account("holder"), b.Account("waiter")
		holder.Charge(800)
		time.AfterFunc(time.Minute, holder.Close)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, waiter.Await(ctx, 10), ErrMemory)
		require.NoError(t, waiter.Await(t.Context(), 10))
		require.Equal(t, 10, b.Bytes())
	})
}

func TestReachedLimitsShowInLogAndMetrics(t *testing.T) {
	var log strings.Builder
	limits := NewLimitLog("MQTT", slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn})))
	b := NewBudget(800, 0, limits)
	for range 3 {
		require.Error(t, b.Account("ann").Grant(900))
	}
	limits.Reached("SessionsMax", 5, "bob")
	require.Equal(t, 2, strings.Count(log.String(), "\n"))
	require.Contains(t, log.String(), "limit=MemoryBytesMax value=800 user=ann")

	page := httptest.NewRecorder()
	WriteMetrics(page, "x_", append(b.Metrics(), limits.Metrics()...))
	require.Contains(t, page.Body.String(), `# TYPE x_limit_reached_total counter
x_limit_reached_total{limit="MemoryBytesMax"} 3
x_limit_reached_total{limit="SessionsMax"} 1
`)
}

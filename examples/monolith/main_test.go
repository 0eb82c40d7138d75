package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// inBubble runs a test in virtual time, and returns the warnings that the library has logged.
func inBubble(t *testing.T, test func(*testing.T)) string {
	var warnings strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&warnings)
	synctest.Test(t, test)
	return warnings.String()
}

func open(t *testing.T) *Bus {
	bus, _, err := Open(t.Context())
	require.NoError(t, err)
	return bus
}

func place(t *testing.T, bus *Bus, orders int) {
	for order := range orders {
		require.NoError(t, bus.Publish(t.Context(), orderPlaced{Order: order}))
	}
}

// work takes one second of virtual time, unless it is cancelled.
func work(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(time.Second):
		return nil
	}
}

func TestRunHandlesEveryOrderOnceBeyondTheRetention(t *testing.T) {
	const orders = 1000 // one a second
	var out strings.Builder
	warnings := inBubble(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), orders*time.Second-time.Second/2)
		defer cancel()
		require.NoError(t, run(ctx, log.New(&out, "", 0)))
	})

	var want []string
	for order := 1; order <= orders; order++ {
		want = append(want, fmt.Sprintf("ledger: 600 cents for order %d", order), fmt.Sprintf("mail: order %d is on its way", order))
	}
	require.ElementsMatch(t, want, strings.Split(strings.TrimSpace(out.String()), "\n"))
	require.Empty(t, warnings)
}

func TestStopWaitsForBacklogsRetriesAndFurtherEvents(t *testing.T) {
	var mailed []int
	warnings := inBubble(t, func(t *testing.T) {
		bus := open(t)
		signalled, signal := context.WithCancel(t.Context())
		calls := 0
		require.NoError(t, Subscribe(signalled, bus, "shipping", func(ctx context.Context, e orderPlaced) error {
			calls++
			if calls == 2 {
				return errors.New("the database is restarting")
			}
			return errors.Join(bus.Publish(ctx, orderShipped{Order: e.Order}), bus.Publish(ctx, invoiceIssued{})) // no subscriber
		}))
		require.NoError(t, Subscribe(signalled, bus, "mail", func(ctx context.Context, e orderShipped) error {
			mailed = append(mailed, e.Order)
			return work(ctx)
		}))
		place(t, bus, 5)
		signal()
		require.NoError(t, bus.Stop())
	})
	require.Equal(t, []int{0, 1, 2, 3, 4}, mailed)
	require.Empty(t, warnings)
}

func TestABadEventIsDeadLettered(t *testing.T) {
	var calls []int
	warnings := inBubble(t, func(t *testing.T) {
		bus := open(t)
		require.NoError(t, Subscribe(t.Context(), bus, "billing", func(_ context.Context, e orderPlaced) error {
			calls = append(calls, e.Order)
			if e.Order == 1 {
				return errors.New("no such customer")
			}
			return nil
		}))
		place(t, bus, 3)
		require.NoError(t, bus.Stop())
	})
	require.Equal(t, []int{0, 1, 1, 1, 1, 2}, calls)
	require.Regexp(t, `no such customer.*dlq.billing.orders.placed`, warnings)
}

func TestStopReportsABacklogThatTakesTooLong(t *testing.T) {
	warnings := inBubble(t, func(t *testing.T) {
		bus := open(t)
		require.NoError(t, Subscribe(t.Context(), bus, "billing", func(ctx context.Context, _ orderPlaced) error {
			err := errors.Join(work(ctx), work(ctx), work(ctx))
			if err != nil {
				t.Error("a running handler was cancelled")
			}
			return err
		}))
		place(t, bus, 10)
		require.ErrorContains(t, bus.Stop(), "has 3 ready and 1 running")
	})
	require.Contains(t, warnings, "Shutdown discards unfinished work, because the broker is in memory count=3 ")
}

//go:build integration

package open_test

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// subscribe starts a subscriber of the topic "orders", whose handler only counts.
type subscribe func(t *idleTest, name string)

func subscribeQueue(t *idleTest, name string) {
	q := harness.Must(t.client.NewQueue(mq.EventQueue(name, "orders")))
	go q.Receive(t.ctx, func(context.Context, *mq.Message) error {
		t.handled.Add(1)
		return nil
	})
}

func subscribeConsumer(t *idleTest, name string) {
	go t.consumer(name, "orders").Handle(t.ctx, mq.HandleConfig{}, func(context.Context, *mq.Record) error {
		t.handled.Add(1)
		return nil
	})
}

// allocationsOfAnEvent returns how often the process allocates for one event on mem:.
func allocationsOfAnEvent(t *testing.T, subscribers int, start subscribe) (allocations float64) {
	const events = 500
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("orders", 1)
		for i := range subscribers {
			start(t, fmt.Sprint("reader", i))
		}
		testwait.Sleep(time.Second)

		producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{}))
		value := []byte("tea")
		allocations = testing.AllocsPerRun(events, func() {
			require.NoError(t, producer.SendSync(t.ctx, &mq.Record{Topic: "orders", Value: value}))
			synctest.Wait()
		})
		require.EqualValues(t, subscribers*(1+events), t.handled.Load()) // AllocsPerRun begins with a run to warm up
	})
	return allocations
}

// Allocations show the work of a delivery without a clock.
func TestEventToQueuesAllocatesLittleMoreThanToConsumers(t *testing.T) {
	queues := allocationsOfAnEvent(t, 8, subscribeQueue)
	consumers := allocationsOfAnEvent(t, 8, subscribeConsumer)
	require.Less(t, queues, 2.5*consumers)
}

func TestWaitingFetchesOfQueuesHaveNoGoroutines(t *testing.T) {
	const queues = 20
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("orders", 1)
		for i := range queues {
			subscribeQueue(t, fmt.Sprint("reader", i))
		}
		testwait.Sleep(time.Second)

		stacks := make([]byte, 16<<20)
		stacks = stacks[:runtime.Stack(stacks, true)]
		require.GreaterOrEqual(t, strings.Count(string(stacks), "mq.(*shareSession).serve("), queues)
		require.NotContains(t, string(stacks), "api.(*shareOp).")
	})
}

//go:build integration

package open_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// allocationsOfAnEvent returns how often the process allocates for one event to eight subscribers on mem:.
func allocationsOfAnEvent(t *testing.T, subscribe func(t *idleTest, name string)) (allocations float64) {
	const subscribers, events = 8, 500
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("orders", 1)
		for i := range subscribers {
			subscribe(t, fmt.Sprint("reader", i))
		}
		testwait.Sleep(time.Second)

		producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{}))
		allocations = testing.AllocsPerRun(events, func() {
			require.NoError(t, producer.SendSync(t.ctx, &mq.Record{Topic: "orders", Value: []byte("tea")}))
			synctest.Wait()
		})
		require.EqualValues(t, subscribers*(1+events), t.handled.Load()) // AllocsPerRun begins with a run to warm up
	})
	return allocations
}

// Allocations show the work of a delivery without a clock.
func TestEventToQueuesAllocatesLittleMoreThanToConsumers(t *testing.T) {
	queues := allocationsOfAnEvent(t, func(t *idleTest, name string) {
		q := harness.Must(t.client.NewQueue(mq.EventQueue(name, "orders")))
		go q.Receive(t.ctx, func(context.Context, *mq.Message) error {
			t.handled.Add(1)
			return nil
		})
	})
	consumers := allocationsOfAnEvent(t, func(t *idleTest, name string) {
		go t.consumer(name, "orders").Handle(t.ctx, mq.HandleConfig{}, func(context.Context, *mq.Record) error {
			t.handled.Add(1)
			return nil
		})
	})
	t.Logf("allocations: %.0f with queues, %.0f with consumers", queues, consumers)
	require.Less(t, queues, 2.5*consumers)
}

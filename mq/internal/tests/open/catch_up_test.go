//go:build integration

package open_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// broadcasts is a broker in memory with the topics "a" and "b", for loops without a group under Client.Go.
type broadcasts struct {
	*testing.T
	ctx      context.Context
	client   *mq.Client
	producer *mq.Producer
	log      *testlog.Buffer
}

func withBroadcasts(t *testing.T, fn func(b *broadcasts)) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		client, log := harness.OpenBus(ctx, t, "mem:")
		require.NoError(t, client.CreateTopics(ctx, mq.TopicSpec{Name: "a"}, mq.TopicSpec{Name: "b"}))
		fn(&broadcasts{t, ctx, client, harness.Must(client.NewProducer(mq.ProducerConfig{Linger: time.Second})), log})
	})
}

func (b *broadcasts) send(topic string, n int) {
	for range n {
		assert.NoError(b, b.producer.Send(b.ctx, &mq.Record{Topic: topic}, nil))
	}
}

// follow starts a loop that takes some time for each record, and then calls next unless that is nil.
func (b *broadcasts) follow(topic string, each time.Duration, next func()) (handled *atomic.Int32) {
	handled = new(atomic.Int32)
	consumer := harness.Must(b.client.NewConsumer(mq.ConsumerConfig{Topics: []string{topic}}))
	b.client.Go(func(ctx context.Context) error {
		for _, err := range consumer.Records(ctx) {
			if err != nil {
				return err
			}
			testwait.Sleep(each)
			if next != nil {
				next()
			}
			handled.Add(1)
		}
		return nil
	})
	testwait.Sleep(time.Minute) // a stop no longer waits for the function to reach a loop
	return handled
}

// keepSending lets a producer write a record every 50 ms, until its client stops.
func (b *broadcasts) keepSending(client *mq.Client, topic string) {
	producer := harness.Must(client.NewProducer(mq.ProducerConfig{}))
	var sender sync.WaitGroup
	ctx, cancel := context.WithCancel(b.ctx)
	sender.Go(func() {
		for producer.SendSync(ctx, &mq.Record{Topic: topic}) == nil {
			testwait.Sleep(50 * time.Millisecond)
		}
	})
	b.Cleanup(func() {
		cancel()
		sender.Wait()
	})
}

var stopsInMemory = map[string]func(b *broadcasts) error{
	"RunUntilIdle":     func(b *broadcasts) error { return b.client.RunUntilIdle(b.ctx, nil) },
	"Run":              func(b *broadcasts) error { return b.client.Run(b.ctx, returnAtOnce) },
	"ShutdownWhenIdle": func(b *broadcasts) error { return b.client.ShutdownWhenIdle(b.ctx) },
	"Shutdown":         func(b *broadcasts) error { return b.client.Shutdown(context.Background()) },
}

func eachStopInMemory(t *testing.T, fn func(b *broadcasts, name string, stop func() error)) {
	for name, stop := range stopsInMemory {
		t.Run(name, func(t *testing.T) {
			withBroadcasts(t, func(b *broadcasts) { fn(b, name, func() error { return stop(b) }) })
		})
	}
}

// The first loop's last output still lingers when that loop has caught up.
func TestStopLetsLoopsUnderGoCatchUp(t *testing.T) {
	for _, n := range []int{1, 30} {
		eachStopInMemory(t, func(b *broadcasts, _ string, stop func() error) {
			second := b.follow("b", 100*time.Millisecond, nil)
			first := b.follow("a", 200*time.Millisecond, func() { b.send("b", 1) })
			b.send("a", n)
			require.NoError(b, stop())
			require.EqualValues(b, n, first.Load())
			require.EqualValues(b, n, second.Load())
			require.NotContains(b, b.log.Take(), "without waiting for its work")
		})
	}
}

func TestStopReportsWhatALoopUnderGoLeaves(t *testing.T) {
	eachStopInMemory(t, func(b *broadcasts, name string, stop func() error) {
		handled := b.follow("a", time.Second, nil)
		b.send("a", 100)
		err := stop()
		if hasTimeLimit := name == "Run" || name == "Shutdown"; hasTimeLimit {
			require.ErrorContains(b, err, "the broker in memory has lost")
			return
		}
		require.NoError(b, err)
		require.EqualValues(b, 100, handled.Load())
	})
}

// Another client writes faster than the cache reads, and this one never stops writing to another topic.
func TestBusyCacheUnderGoCatchesUpOnce(t *testing.T) {
	eachStopInMemory(t, func(b *broadcasts, _ string, stop func() error) {
		b.follow("a", 100*time.Millisecond, nil)
		b.keepSending(harness.Must(b.client.Embedded().Connect(b.ctx)), "a")
		b.keepSending(b.client, "b")
		testwait.Sleep(time.Second)

		began := time.Now()
		require.NoError(b, stop())
		require.Less(b, time.Since(began), 15*time.Second)
	})
}

func TestStopReportsAJobThatMatchesNoFilter(t *testing.T) {
	eachStopInMemory(t, func(b *broadcasts, _ string, stop func() error) {
		cfg := mq.JobQueue("notices")
		cfg.Filter.Subjects = []string{"mail"}
		q := harness.Must(b.client.NewQueue(cfg))
		b.client.Go(func(ctx context.Context) error { return q.Receive(ctx, harness.RejectAll) })
		require.NoError(b, q.Send(b.ctx, &mq.Message{Subject: "fax"}))
		testwait.Sleep(time.Second)
		require.ErrorContains(b, stop(), "notices")
	})
}

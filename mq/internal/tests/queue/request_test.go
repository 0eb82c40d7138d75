//go:build integration

package queue_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// Brokers lose power or are cut off, and responders come and go. Each stored request gets a reply from each of two
// queues, and no reply to another request.
func TestRequestsInChaos(t *testing.T) {
	for _, seed := range sim.Seeds(t, "0-1", "0") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			harness.InBubble(t, 20*time.Minute, func(ctx context.Context, t *testing.T) { requestsInChaos(ctx, t, seed+1) })
		})
	}
}

func requestsInChaos(ctx context.Context, t *testing.T, seed uint64) {
	network := zk.NewMemoryNetwork()
	c := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 3, Seed: seed, Network: network})
	client, err := c.Connect(ctx)
	require.NoError(t, err)
	defer client.Close()
	require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "prices", Partitions: 3}))
	answering, retire := context.WithCancel(ctx)
	defer retire()
	var responders, requesters errgroup.Group
	for _, shop := range []string{"north", "south"} {
		q, err := client.NewQueue(mq.QueueConfig{Name: shop, Topic: "prices", Concurrency: 2})
		require.NoError(t, err)
		responders.Go(func() (err error) {
			for err == nil && answering.Err() == nil {
				shift, end := context.WithTimeout(answering, 7*time.Second)
				err = q.Receive(shift, func(ctx context.Context, m *mq.Message) error {
					testwait.Sleep(50 * time.Millisecond) // virtual time, so that faults hit requests in progress
					return m.Reply(ctx, &mq.Message{Subject: shop, Value: m.Value})
				})
				end()
			}
			return err
		})
	}
	var asked atomic.Int64
	var calm atomic.Bool
	ask := func() error {
		request, shops := fmt.Sprint(asked.Add(1)), map[string]bool{}
		for answer, err := range client.RequestMany(ctx, "prices", &mq.Message{Key: []byte(request), Value: []byte(request)}) {
			if err != nil {
				return err
			}
			if string(answer.Value) != request {
				return fmt.Errorf("question %s got the answer to %s", request, answer.Value)
			}
			shops[answer.Subject] = true
			if len(shops) == 2 {
				return nil
			}
		}
		return fmt.Errorf("question %s has answers from %v only", request, shops)
	}
	require.NoError(t, ask())
	for range 3 {
		requesters.Go(func() (err error) {
			for err == nil && !calm.Load() {
				err = ask()
			}
			return err
		})
	}
	rng := rand.New(rand.NewPCG(seed, 0))
	for range 8 {
		testwait.Sleep(time.Duration(rng.IntN(2000)) * time.Millisecond)
		victim, over := 1+rng.Int32N(3), time.After(time.Duration(rng.IntN(8000))*time.Millisecond)
		if rng.IntN(2) == 0 {
			require.NoError(t, c.Kill(victim))
			<-over
			require.NoError(t, c.Restart(ctx, victim))
		} else {
			network.Isolate(fmt.Sprint("mq-", victim), "mq-1", "mq-2", "mq-3", "zk-1", "zk-2", "zk-3")
			<-over
			network.Heal()
		}
	}
	calm.Store(true)
	require.NoError(t, requesters.Wait())
	retire()
	require.NoError(t, responders.Wait())
	require.Greater(t, asked.Load(), int64(20))
}

func TestRejectedRequest(t *testing.T) {
	harness.WithQueues(t, 2, func(t *harness.QueueTest) {
		respond := func(cfg mq.QueueConfig, handle func(context.Context, *mq.Message) error) {
			q := t.Queue(cfg)
			go func() { _ = q.Receive(t.Ctx, handle) }() // ends with the client
			t.Pass(time.Second)
		}
		request := func(subject string) (*mq.Message, error) {
			ctx, cancel := context.WithTimeout(t.Ctx, 3*time.Second)
			defer cancel()
			return t.Client.Request(ctx, "orders", &mq.Message{Subject: subject})
		}
		respond(mq.QueueConfig{Name: "north", DeliveriesMax: 1}, func(_ context.Context, m *mq.Message) error {
			if m.Subject == "fails" {
				return errors.New("a secret")
			}
			return mq.Reject(errors.New("no such article"))
		})
		respond(mq.QueueConfig{Name: "south", Filter: mq.Filter{Subjects: []string{"south.*"}}}, func(ctx context.Context, m *mq.Message) error {
			testwait.Sleep(time.Second)
			switch m.Subject {
			case "south.rejects":
				return mq.Reject(errors.New("sold out"))
			case "south.replies":
				return m.Reply(ctx, &mq.Message{})
			}
			return nil
		})
		respond(mq.QueueConfig{Name: "west", Filter: mq.Filter{Headers: map[string]string{"size": "large"}}}, func(ctx context.Context, m *mq.Message) error {
			testwait.Sleep(time.Second)
			return m.Reply(ctx, &mq.Message{})
		})
		_, err := t.Client.Request(t.Ctx, "orders", &mq.Message{Headers: []mq.Header{{Key: "size", Value: []byte("large")}}})
		require.NoError(t, err)
		for subject, want := range map[string]string{
			"tea": `"north": no such article`, "fails": "its last delivery has failed", "south.rejects": `"south": sold out`, "south.ignores": "no such article",
		} {
			_, err := request(subject)
			require.ErrorIs(t, err, mq.ErrRejected, subject)
			require.ErrorContains(t, err, want)
			require.Equal(t, subject == "south.ignores", errors.Is(err, context.DeadlineExceeded), subject)
		}
		_, err = request("south.replies")
		require.NoError(t, err, "one queue's rejection does not hide another's reply")
	})
}

func TestRequestOutlastsTheLimitThatAnotherReceiverHasRaised(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		first := t.Queue(mq.QueueConfig{DeliveriesMax: 1})
		go func() { // ends with the client
			_ = first.Receive(t.Ctx, func(ctx context.Context, m *mq.Message) error {
				if m.Deliveries == 1 {
					return errors.New("not yet")
				}
				return m.Reply(ctx, &mq.Message{})
			})
		}()
		t.Pass(time.Second)
		cfg := harness.Only("other")
		cfg.DeliveriesMax = 2
		defer t.Start(cfg, nil).Stop()
		t.Pass(6 * time.Second)
		_, err := t.Client.Request(t.Ctx, "orders", &mq.Message{})
		require.NoError(t, err)
	})
}

func TestRequestEscapesARejection(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		responder := t.Start(mq.QueueConfig{}, func(*mq.Message) error { return mq.Reject(errors.New("sold\x1b[2J out\nforged line")) })
		defer responder.Stop()
		_, err := t.Client.Request(t.Ctx, "orders", &mq.Message{})
		require.ErrorIs(t, err, mq.ErrRejected)
		require.ErrorContains(t, err, `sold\u001b[2J out\nforged line`)
	})
}

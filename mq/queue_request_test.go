package mq

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/zk"
)

var requestSeeds = flag.Uint64("request.seeds", 2, "seeds of TestRequestsInChaos")

// Brokers lose power or are cut off, and responders come and go. Each stored request gets a reply from each of two
// queues, and no reply to another request.
func TestRequestsInChaos(t *testing.T) {
	for seed := range *requestSeeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inBubble(t, 20*time.Minute, func(ctx context.Context, t *testing.T) { requestsInChaos(ctx, t, seed+1) })
		})
	}
}

func requestsInChaos(ctx context.Context, t *testing.T, seed uint64) {
	network := zk.NewMemoryNetwork()
	c := startTestCluster(ctx, t, ClusterConfig{Brokers: 3, Seed: seed, Network: network})
	client, err := c.Connect(ctx)
	require.NoError(t, err)
	defer client.Close()
	require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: "prices", Partitions: 3}))
	answering, retire := context.WithCancel(ctx)
	defer retire()
	var responders, requesters errgroup.Group
	for _, shop := range []string{"north", "south"} {
		q, err := client.NewQueue(QueueConfig{Name: shop, Topic: "prices", Concurrency: 2})
		require.NoError(t, err)
		responders.Go(func() (err error) {
			for err == nil && answering.Err() == nil {
				shift, end := context.WithTimeout(answering, 7*time.Second)
				err = q.Receive(shift, func(ctx context.Context, m *Message) error {
					<-time.After(50 * time.Millisecond) // virtual time, so that faults hit requests in progress
					return m.Reply(ctx, &Message{Subject: shop, Value: m.Value})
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
		for answer, err := range client.RequestMany(ctx, "prices", &Message{Key: []byte(request), Value: []byte(request)}) {
			if err != nil {
				return err
			}
			if string(answer.Value) != request {
				return fmt.Errorf("question %s got the answer to %s", request, answer.Value)
			}
			if shops[answer.Subject] = true; len(shops) == 2 {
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
		<-time.After(time.Duration(rng.IntN(2000)) * time.Millisecond)
		victim, over := 1+rng.Int32N(3), time.After(time.Duration(rng.IntN(8000))*time.Millisecond)
		if rng.IntN(2) == 0 {
			require.NoError(t, c.Kill(victim))
			<-over
			require.NoError(t, c.Restart(ctx, victim))
		} else {
			network.Isolate(fmt.Sprint("mq-", victim))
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

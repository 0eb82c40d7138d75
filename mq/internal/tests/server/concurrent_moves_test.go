//go:build integration

package server_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// distantClient returns a client whose round trips to the running brokers take 200 ms.
func (f *fleet) distantClient() *mq.Client {
	network := f.ensemble.Network().(*zk.MemoryNetwork)
	for id := range f.running {
		network.Delay("distant", fmt.Sprint("mq-", id), 100*time.Millisecond)
	}
	client := harness.Must(mq.Connect(f.ctx, mq.ClientConfig{Seeds: f.running[1].Addrs(), Network: network.Host("distant")}))
	f.Cleanup(func() { _ = client.Close() })
	harness.Must(client.Reassignments(f.ctx)) // connects to the controller
	return client
}

// A spread is planned for partitions with one replica, which have three when its request arrives.
func TestSpreadKeepsReplicasThatWereAddedMeanwhile(t *testing.T) {
	for pause := time.Duration(0); pause < time.Second; pause += 190 * time.Millisecond {
		t.Run(pause.String(), func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				f.join(2)
				distant := f.distantClient()
				f.join(3)
				testwait.Sleep(pause)
				harness.Must(distant.SpreadPartitions(f.ctx))
				f.requireOn(1, 2, 3)
			})
		})
	}
}

// duringDrainOfSecond calls overtake while a distant client plans the drain of broker 2, and then check. The topic
// "t" begins on the brokers 1, 2 and 3. The brokers 4 to 6 are empty, and broker 7 is down.
func duringDrainOfSecond(t *testing.T, overtake, check func(*fleet)) {
	for pause := time.Duration(0); pause < 1200*time.Millisecond; pause += 190 * time.Millisecond {
		t.Run(pause.String(), func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				require.NoError(f, f.client.DeleteTopics(f.ctx, "t"))
				f.join(2, 3, 4, 5, 6, 7)
				f.stop(7)
				require.NoError(f, f.client.CreateTopic(f.ctx, mq.TopicSpec{Name: "t", Assignment: [][]int32{{1, 2, 3}}}))

				distant := f.distantClient()
				drained := make(chan error, 1)
				go func() { drained <- distant.DrainBroker(f.ctx, 2) }()
				testwait.Sleep(pause)
				overtake(f)
				require.NoError(f, <-drained)
				check(f)
			})
		})
	}
}

func TestDrainDoesNotRefillABrokerThatWasDrainedMeanwhile(t *testing.T) {
	duringDrainOfSecond(t, func(f *fleet) { f.drain(3) }, func(f *fleet) { f.requireOn(1, 4, 5) })
}

// A move begins between two of the drain's requests, so the drain sees both that move's old and new replicas.
func TestDrainKeepsTheFactorDuringAnotherMove(t *testing.T) {
	duringDrainOfSecond(t, func(f *fleet) { f.reassign("t", 1, 2, 7) }, func(f *fleet) {
		f.join(7)
		require.Equal(f, map[int][]string{3: {"t"}}, f.factors())
	})
}

func TestNewTopicPrefersARestartingBrokerToARetiredOne(t *testing.T) {
	withFleet(t, func(f *fleet) {
		f.join(2, 3, 4)
		f.drain(3)
		f.requireOn(1, 2, 4)
		f.stop(3, 2)
		require.NoError(f, f.client.CreateTopic(f.ctx, mq.TopicSpec{Name: "new", Partitions: 4, Replicas: 3}))
		f.join(2)
		f.requireOn(1, 2, 4)
	})
}

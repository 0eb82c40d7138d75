//go:build integration

package server_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

const fleetSize = 9

// fleet has brokers of StartBroker that keep their disks, and a client that knows all their addresses.
type fleet struct {
	*lateBrokers
	running map[int32]*mq.Broker
	disks   map[int32]*vfs.Mem
}

// withFleet begins with broker 1, and the topic "t" of four partitions.
func withFleet(t *testing.T, fn func(*fleet)) {
	withLateBrokers(t, func(t *lateBrokers) {
		f := &fleet{t, map[int32]*mq.Broker{}, map[int32]*vfs.Mem{}}
		f.join(1)
		require.NoError(t, t.client.Close())
		cfg := mq.ClientConfig{Network: t.ensemble.Network(), Logger: t.log.Logger()}
		for i := range fleetSize {
			cfg.Seeds = append(cfg.Seeds, fmt.Sprintf("mq-%d:9092", i+1))
		}
		t.client = harness.Must(mq.Connect(t.ctx, cfg))
		require.NoError(t, t.client.CreateTopic(t.ctx, mq.TopicSpec{Name: "t", Partitions: 4}))
		fn(f)
	})
}

func (f *fleet) join(ids ...int32) {
	for _, id := range ids {
		if f.disks[id] == nil {
			f.disks[id] = vfs.NewMem()
		}
		f.running[id] = f.start(id, mq.Config{FS: f.disks[id], DataDir: "data"})
	}
}

func (f *fleet) stop(ids ...int32) {
	for _, id := range ids {
		require.NoError(f, f.running[id].Shutdown(f.ctx))
		delete(f.running, id)
	}
}

func (f *fleet) tryDrain(id int32, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(f.ctx, limit)
	defer cancel()
	return f.client.DrainBroker(ctx, id)
}

func (f *fleet) drain(ids ...int32) {
	for _, id := range ids {
		if err := f.tryDrain(id, time.Minute); err != nil {
			f.Fatalf("%v\n%+v\n%+v", err, harness.Must(f.client.Topics(f.ctx)), harness.Must(f.client.Reassignments(f.ctx)))
		}
	}
}

// requireOn requires that all partitions settle on exactly these brokers, and that a write succeeds.
func (f *fleet) requireOn(ids ...int32) {
	f.Helper()
	f.factors()
	for _, topic := range harness.Must(f.client.Topics(f.ctx)) {
		for _, p := range topic.Partitions {
			require.ElementsMatch(f, ids, p.Replicas, topic.Name)
		}
	}
	require.NoError(f, harness.Must(f.client.NewProducer(mq.ProducerConfig{})).SendSync(f.ctx, &mq.Record{Topic: "t"}))
}

func TestSecondBrokerStaysDispensable(t *testing.T) {
	withFleet(t, func(f *fleet) {
		f.join(2)
		f.requireOn(1)
		f.stop(1, 2)
		f.join(1)
		f.requireOn(1)
		require.Empty(f, f.running[1].HealthDetails())
	})
}

func TestDrainOfTwoStoppedBrokers(t *testing.T) {
	withFleet(t, func(f *fleet) {
		f.join(2, 3)
		f.requireOn(1, 2, 3)
		f.stop(3)
		testwait.Sleep(time.Second)
		require.Empty(f, f.running[1].HealthDetails())
		f.stop(2)
		testwait.Sleep(time.Second)
		require.Regexp(f, `t-0 .*min.insync.replicas: start the brokers \[2 3\].*DrainBroker`, f.running[1].HealthDetails())

		require.ErrorIs(f, f.tryDrain(1, time.Minute), mq.ErrInvalidReplicationFactor)
		f.drain(3, 2)
		f.requireOn(1)
		require.Empty(f, f.running[1].HealthDetails())
	})
}

func TestDrainOfTwoRunningBrokers(t *testing.T) {
	withFleet(t, func(f *fleet) {
		f.join(2, 3)
		f.requireOn(1, 2, 3)
		f.drain(3, 2)
		f.requireOn(1)

		f.join(4, 5)
		f.requireOn(1, 4, 5)
		other := make(chan error, 1)
		go func() { other <- f.tryDrain(4, time.Minute) }()
		f.drain(5)
		require.NoError(f, <-other)
		f.requireOn(1)
	})
}

func TestDrainLastsUntilTheBrokerRestarts(t *testing.T) {
	withFleet(t, func(f *fleet) {
		f.join(2, 3)
		f.requireOn(1, 2, 3)
		f.drain(3)
		require.NoError(f, f.client.CreateTopic(f.ctx, mq.TopicSpec{Name: "new", Partitions: 3}))
		harness.Must(f.client.SpreadPartitions(f.ctx))
		f.stop(1) // the controller
		f.join(1)
		f.requireOn(1, 2)

		network := f.ensemble.Network().(*zk.MemoryNetwork)
		network.Partition("mq-3", "zk-1")
		testwait.Sleep(10 * time.Second)
		require.Len(f, harness.Must(f.client.Cluster(f.ctx)).Brokers, 2, "the session has expired")
		network.Heal()
		f.requireOn(1, 2)
		require.NoError(f, f.running[3].Health())

		f.stop(3)
		f.join(3)
		f.requireOn(1, 2, 3)
	})
}

func TestDrainOfAnEmptyBroker(t *testing.T) {
	withFleet(t, func(f *fleet) {
		f.join(2)
		f.drain(2, 4) // broker 4 is unknown
		f.join(3, 4)
		f.requireOn(1, 3, 4)
	})
}

// A move from broker 3 to broker 4 is stuck, since both are dead.
func TestDrainRedirectsACopyToADeadBroker(t *testing.T) {
	for _, order := range [][]int32{{3, 4}, {4, 3}} {
		withFleet(t, func(f *fleet) {
			f.join(2, 3)
			require.NoError(f, f.client.CreateTopic(f.ctx, mq.TopicSpec{Name: "chosen", Replicas: 3}))
			f.requireOn(1, 2, 3)
			f.join(4, 5)
			f.stop(3, 4)
			f.reassign("chosen", 1, 2, 4)
			f.drain(order...)
			f.requireOn(1, 2, 5)
		})
	}
}

func TestDrainOfDeadBrokersAfterThatOfALiveOne(t *testing.T) {
	withFleet(t, func(f *fleet) {
		f.join(2, 3)
		f.requireOn(1, 2, 3)
		f.join(4, 5, 6)
		f.stop(2, 3)
		require.ErrorIs(f, f.tryDrain(1, 10*time.Second), context.DeadlineExceeded)
		f.drain(2, 3, 1)
		f.requireOn(4, 5, 6)
	})
}

// Brokers join, stop, die and are drained while a producer writes.
func TestBrokersComeAndGoInChaos(t *testing.T) {
	for _, seed := range sim.Seeds(t, "0-2", "0") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				rng := rand.New(rand.NewPCG(seed, 0))
				finish := f.keepWriting()
				for range 25 {
					f.disturb(rng)
					testwait.Sleep(time.Duration(rng.IntN(2500)) * time.Millisecond)
				}

				f.join(fleetSize-2, fleetSize-1, fleetSize)
				f.restartLastCopies()
				for _, id := range slices.Sorted(maps.Keys(f.disks)) {
					if f.running[id] == nil {
						f.drain(id)
					}
				}
				acknowledged := finish()
				require.Equal(f, map[int][]string{3: {"t"}}, f.factors())
				f.requireThreeCopies(acknowledged)
			})
		})
	}
}

// keepWriting sends numbered records until finish, which returns the acknowledged ones.
func (f *fleet) keepWriting() (finish func() []string) {
	ctx, cancel := context.WithCancel(f.ctx)
	producer := harness.Must(f.client.NewProducer(mq.ProducerConfig{}))
	var acknowledged []string
	var writer sync.WaitGroup
	writer.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			value := fmt.Append(nil, n)
			if producer.SendSync(ctx, &mq.Record{Topic: "t", Key: value, Value: value}) == nil {
				acknowledged = append(acknowledged, string(value))
			}
			testwait.Sleep(100 * time.Millisecond)
		}
	})
	f.Cleanup(func() { finish() })
	return func() []string {
		cancel()
		writer.Wait()
		return acknowledged
	}
}

// disturb does something to one broker. It leaves the last three ids unused.
func (f *fleet) disturb(rng *rand.Rand) {
	id := 1 + rng.Int32N(fleetSize-3)
	switch action := rng.IntN(4); {
	case action == 0: // may be refused, or cut short
		f.Log("drain", id, f.tryDrain(id, time.Duration(rng.IntN(3000))*time.Millisecond))
	case f.running[id] == nil:
		f.Log("start", id)
		f.join(id)
	case action == 1:
		f.Log("stop", id)
		f.stop(id)
	default:
		f.Log("kill", id)
		require.NoError(f, f.running[id].Close())
		delete(f.running, id)
		f.disks[id] = f.disks[id].CrashClone(rng)
	}
}

// restartLastCopies starts the brokers that have the last in-sync copy of a partition.
func (f *fleet) restartLastCopies() {
	testwait.Sleep(20 * time.Second)
	for _, p := range harness.Must(f.client.DescribeTopic(f.ctx, "t")).Partitions {
		if p.Leader < 0 && f.running[p.ISR[0]] == nil {
			f.join(p.ISR[0])
		}
	}
}

// requireThreeCopies requires that each partition has three equal logs, and that the topic has the records.
func (f *fleet) requireThreeCopies(values []string) {
	total := 0
	for _, p := range harness.Must(f.client.DescribeTopic(f.ctx, "t")).Partitions {
		var logs []mq.ReplicaStatus
		for _, id := range p.Replicas {
			isOther := func(r mq.ReplicaStatus) bool { return r.Partition != p.Partition }
			logs = append(logs, slices.DeleteFunc(harness.Must(f.running[id].Replicas("t")), isOther)...)
			require.NoError(f, f.running[id].Health())
		}
		require.Len(f, logs, 3)
		for _, log := range logs[1:] {
			require.Equal(f, logs[0].LogEnd, log.LogEnd)
			require.Equal(f, logs[0].Checksum, log.Checksum)
		}
		total += int(logs[0].LogEnd)
	}

	require.NotEmpty(f, values)
	consumer := harness.Must(f.client.NewConsumer(mq.ConsumerConfig{Topics: []string{"t"}}))
	require.Subset(f, harness.Take(f, consumer, total), values)
}

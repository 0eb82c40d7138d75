package mqtest_test

import (
	"context"
	"fmt"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/example"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// These tests count what an embedded bus costs its host. They do not use mqtest.Start, whose idle mode would hide that.

// startBus starts one broker and one server, and returns when a receiver has handled their first job. disk may be nil.
func startBus(t *testing.T, disk vfs.FS) (*mq.Cluster, *mq.Client, *mq.Queue) {
	cfg := mq.ClusterConfig{Brokers: 1, Servers: 1}
	if disk != nil {
		cfg.FS, cfg.DataDir = disk, "data"
	}
	cluster, err := mq.StartCluster(t.Context(), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = cluster.Close() })
	client, err := cluster.Connect(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })

	jobs, err := client.NewQueue(mq.JobQueue("jobs"))
	require.NoError(t, err)
	require.NoError(t, jobs.Send(t.Context(), &mq.Message{}))
	waiting, handled := context.WithCancel(t.Context())
	go jobs.Receive(t.Context(), func(context.Context, *mq.Message) error {
		handled()
		return nil
	})
	<-waiting.Done()
	return cluster, client, jobs
}

// wakeUps returns how often goroutines have woken from channels, locks and conditions while the block profile was on.
func wakeUps(t *testing.T, records []runtime.BlockProfileRecord) (total int64) {
	n, fits := runtime.BlockProfile(records)
	require.True(t, fits)
	for _, r := range records[:n] {
		total += r.Count
	}
	return total
}

// activeInstants sleeps for d, and counts the steps of 20 ms in which any other goroutine has woken up.
func activeInstants(t *testing.T, d time.Duration) (active int) {
	const step = 20 * time.Millisecond
	runtime.SetBlockProfileRate(1)
	defer runtime.SetBlockProfileRate(0)
	records := make([]runtime.BlockProfileRecord, 10_000)

	for range d / step {
		before := wakeUps(t, records)
		synctest.Sleep(step)
		if wakeUps(t, records) > before {
			active++
		}
	}
	return active
}

func TestIdleBusWakesOnceASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(370 * time.Millisecond) // timers that are not aligned must not fall on whole seconds by chance
		startBus(t, vfs.NewMem())
		time.Sleep(15 * time.Second)
		require.InDelta(t, 60, activeInstants(t, time.Minute), 10)
	})
}

func openInMemory(t *testing.T) *mq.Client {
	client, err := mq.Open(t.Context(), "mem:")
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// startIdleLoops starts five subscribers and five workers, at different times within a second.
func startIdleLoops(t *testing.T, client *mq.Client, protocol mq.GroupProtocol) {
	for i := range 5 {
		time.Sleep(137 * time.Millisecond)
		topic := fmt.Sprint("events-", i)
		require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: topic, Partitions: 1}))
		consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: topic, Topics: []string{topic}, GroupProtocol: protocol})
		require.NoError(t, err)
		go consumer.Handle(t.Context(), mq.HandleConfig{}, func(context.Context, *mq.Record) error { return nil })

		jobs, err := client.NewQueue(mq.JobQueue(fmt.Sprint("jobs-", i)))
		require.NoError(t, err)
		go jobs.Receive(t.Context(), func(context.Context, *mq.Message) error { return nil })
	}
}

func TestIdleSubscribersShareTheBeat(t *testing.T) {
	for _, protocol := range []mq.GroupProtocol{mq.GroupProtocolAuto, mq.GroupProtocolClassic} {
		synctest.Test(t, func(t *testing.T) {
			startIdleLoops(t, openInMemory(t), protocol)
			time.Sleep(15 * time.Second)
			require.InDelta(t, 30, activeInstants(t, 30*time.Second), 10)
		})
	}
}

// idleHourOfAMember returns the allocations of an idle hour on mem:, through which a group must keep its member.
func idleHourOfAMember(t *testing.T, cfg mq.ConsumerConfig) (allocations float64) {
	synctest.Test(t, func(t *testing.T) {
		client := openInMemory(t)
		require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: "events"}))
		cfg.Group, cfg.Topics = "g", []string{"events"}
		consumer, err := client.NewConsumer(cfg)
		require.NoError(t, err)
		go consumer.Handle(t.Context(), mq.HandleConfig{}, func(context.Context, *mq.Record) error { return nil })
		member := func() string {
			group, err := client.DescribeGroup(t.Context(), "g")
			require.NoError(t, err)
			require.Len(t, group.Members, 1)
			return group.Members[0].ID
		}

		synctest.Sleep(time.Minute)
		first := member()
		allocations = testing.AllocsPerRun(1, func() { synctest.Sleep(time.Hour) })
		require.Equal(t, first, member())
	})
	return allocations
}

// A static member keeps its interval, since a test can see when its session ends.
func TestIdleMembersInVirtualTimeBeatLessOften(t *testing.T) {
	for _, protocol := range []mq.GroupProtocol{mq.GroupProtocolConsumer, mq.GroupProtocolClassic} {
		static := idleHourOfAMember(t, mq.ConsumerConfig{GroupProtocol: protocol, InstanceID: "static"})
		require.Less(t, idleHourOfAMember(t, mq.ConsumerConfig{GroupProtocol: protocol}), static/2)
	}
}

func BenchmarkIdleDay(b *testing.B) {
	run := func(name string, connect func(*testing.T) *mq.Client) {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				example.Test(func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						startIdleLoops(t, connect(t), mq.GroupProtocolAuto)
						time.Sleep(24 * time.Hour)
					})
				})
			}
		})
	}
	run("mem", openInMemory)
	run("mqtest", func(t *testing.T) *mq.Client { return mqtest.Start(t).Connect() })
}

func TestFirstJobWaitsOnlyForSyncs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var syncs atomic.Int64
		disk := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpSync || op.Kind == vfs.OpSyncDir {
				syncs.Add(1)
			}
			return nil
		})
		began := time.Now()
		startBus(t, disk)
		require.Zero(t, time.Since(began), "no step waits for a timer")
		require.LessOrEqual(t, syncs.Load(), int64(112), "a few writes to the ensemble may or may not share a sync")
	})
}

func TestIdleBusNoticesAStalledDiskOnTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, _, jobs := startBus(t, nil)
		time.Sleep(16*time.Second + time.Millisecond) // the broker has just begun to sleep

		cluster.Disk(1).Hang()
		defer cluster.Disk(1).Resume()
		go jobs.Send(t.Context(), &mq.Message{})
		time.Sleep(2200 * time.Millisecond)
		require.ErrorContains(t, cluster.Health(), "stalled")
	})
}

// The first broker of a bus has a long session, which must not delay its replacement once the cluster has grown.
func TestGrownBusReplacesItsFirstBrokerAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, client, _ := startBus(t, nil)
		time.Sleep(15 * time.Second)
		for range 2 {
			_, err := cluster.AddBroker(t.Context())
			require.NoError(t, err)
		}
		require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: "t", Partitions: 3, Replicas: 3}))
		time.Sleep(5 * time.Second)

		require.NoError(t, cluster.Kill(1))
		time.Sleep(500 * time.Millisecond)
		for partition := range int32(3) {
			require.Greater(t, cluster.Leader("t", partition), int32(1))
		}

		began := time.Now()
		require.NoError(t, cluster.Restart(t.Context(), 1))
		require.Less(t, time.Since(began), time.Second)
	})
}

func TestBusRestartsWithoutWaitingForItsSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, _, _ := startBus(t, nil)
		require.NoError(t, cluster.Kill(1))
		began := time.Now()
		require.NoError(t, cluster.Restart(t.Context(), 1))
		require.Less(t, time.Since(began), time.Second)
	})
}

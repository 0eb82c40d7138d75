//go:build integration

package client_test

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

func TestOpenSaysWhatItWaitsFor(t *testing.T) {
	for address, cure := range map[string]string{
		"kafka://mq-1:9092?tls=true":  "may have no TLS",
		"kafka://mq-1:9093":           "a login",
		"kafka://u:hunter2@mq-1:9094": "tls=true",
		"kafka://mq-1:9095":           `cure="check that the brokers run`,
	} {
		log := testlog.Default(t)
		harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
			secure, err := mq.TLSStores{KeyStore: testcert.New(t.TempDir()).Issue("broker", "mq-1")}.Load()
			require.NoError(t, err)
			network := zk.NewMemoryNetwork()
			cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{
				Brokers: 1, Servers: 1, Network: network, Logger: slog.New(slog.DiscardHandler),
				Listen: func(int32) []mq.Listener {
					return []mq.Listener{{Address: "mq-1:9092"}, {Address: "mq-1:9093", SASL: &mq.SASLConfig{}}, {Address: "mq-1:9094", TLS: secure}}
				},
			})
			require.NoError(t, err)
			defer cluster.Close()

			ctx, cancel := context.WithTimeout(ctx, 70*time.Second)
			defer cancel()
			_, err = mq.OpenWith(ctx, address, mq.ClientConfig{Network: network, RetryBackoffMax: 4 * time.Second})
			require.Error(t, err)
			require.Equal(t, 2, log.Count(cure), "%s: %s", address, log)
			require.Equal(t, 2, log.Count("\n"), log.String())
			require.NotContains(t, log.String(), "hunter2")
		})
	}
}

func TestStartsSayWhatTheyWaitFor(t *testing.T) {
	log := testlog.Default(t)
	harness.InBubble(t, 20*time.Second, func(ctx context.Context, t *testing.T) {
		_, err := mq.StartNode(ctx, mq.NodeConfig{ID: 1, Hosts: []string{"a", "b", "c"}, Network: zk.NewMemoryNetwork()})
		require.Error(t, err)
		require.Equal(t, 1, log.Count("\n"), log.String())
		require.Regexp(t, `not heard of yet: server 2 \(b:2888.*c:2888.*must run.*refused`, log.Take())
	})

	harness.InBubble(t, 20*time.Second, func(ctx context.Context, t *testing.T) {
		_, err := zk.Connect(ctx, zk.ClientConfig{Servers: []string{"a:2181"}, Network: zk.NewMemoryNetwork()})
		require.Error(t, err)
		require.Equal(t, 1, log.Count("\n"), log.String())
		require.Regexp(t, `waiting for a server.*a:2181.*refused.*cure=`, log.Take())
	})
}

func TestHealthyProgramIsSilentOnASlowDisk(t *testing.T) {
	log := testlog.Default(t)
	for _, size := range []int{1, 3} {
		harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
			disk := diskWithSlowSyncs(30 * time.Millisecond)
			for range 2 {
				cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: size, Servers: size, DataDir: "/bus", FS: disk})
				require.NoError(t, err)
				defer cluster.Close()
				client, err := cluster.Connect(ctx)
				require.NoError(t, err)

				harness.JobQueueWith(ctx, t, client, "mail", "a")
				require.Equal(t, []string{"a"}, harness.TakeJobs(ctx, t, client, "mail"))
				testwait.Sleep(10 * time.Second)
				require.NoError(t, client.Shutdown(ctx))
				require.NoError(t, cluster.Shutdown(ctx))
			}
			require.Empty(t, log.String())
		})
	}
}

func diskWithSlowSyncs(syncTime time.Duration) vfs.FS {
	return vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
		if op.Kind == vfs.OpSync || op.Kind == vfs.OpSyncDir {
			testwait.Sleep(syncTime)
		}
		return nil
	})
}

// What a stop interrupts is no fault.
func TestStopAtAnyMomentIsSilent(t *testing.T) {
	log := testlog.Default(t)
	for round := range 8 {
		harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
			size := 1 + round&2
			cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: size, Servers: size, DataDir: "/bus", FS: diskWithSlowSyncs(30 * time.Millisecond)})
			require.NoError(t, err)
			client, err := cluster.Connect(ctx)
			require.NoError(t, err)
			require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "events"}))
			jobs, err := client.NewQueue(mq.JobQueue("mail"))
			require.NoError(t, err)
			events, err := client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"events"}})
			require.NoError(t, err)
			producer, err := client.NewProducer(mq.ProducerConfig{TransactionalID: "p"})
			require.NoError(t, err)

			var work sync.WaitGroup
			work.Go(func() { _ = jobs.Send(ctx, &mq.Message{}, &mq.Message{Delay: time.Hour}) })
			work.Go(func() { _ = jobs.Receive(ctx, func(context.Context, *mq.Message) error { return nil }) })
			work.Go(func() {
				_ = events.Handle(ctx, mq.HandleConfig{}, func(context.Context, *mq.Record) error { return nil })
			})
			work.Go(func() {
				_ = producer.Transact(ctx, func(tx *mq.Transaction) error { return tx.Send(&mq.Record{Topic: "events"}) })
			})

			testwait.Sleep(time.Duration(round) * 170 * time.Millisecond)
			if round%2 == 0 {
				require.NoError(t, cluster.Close())
			} else {
				require.NoError(t, client.Shutdown(ctx))
				require.NoError(t, cluster.Shutdown(ctx))
			}
			work.Wait()
		})
	}
	require.Empty(t, log.String())
}

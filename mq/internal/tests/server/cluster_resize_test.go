//go:build integration

package server_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// pipelineLoad writes numbers to the topic in, and copies them to out in transactions. The function that it returns
// ends it, and checks that no call failed and that out has each number once.
func pipelineLoad(ctx context.Context, t *testing.T, client *mq.Client) (check func()) {
	require.NoError(t, client.CreateTopics(ctx, mq.TopicSpec{Name: "in", Partitions: 3, Replicas: 3}, mq.TopicSpec{Name: "out", Partitions: 1, Replicas: 3}))
	plain, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	copier, err := client.NewProducer(mq.ProducerConfig{TransactionalID: "copier"})
	require.NoError(t, err)
	in, err := client.NewConsumer(mq.ConsumerConfig{Group: "copier", Topics: []string{"in"}, Isolation: mq.ReadCommitted})
	require.NoError(t, err)
	sent := 0
	round := func() error {
		value := []byte(strconv.Itoa(sent))
		if err := plain.SendSync(ctx, &mq.Record{Topic: "in", Key: value, Value: value}); err != nil {
			return err
		}
		sent++
		return copier.Transact(ctx, func(tx *mq.Transaction) error {
			for r, err := range tx.Records(in) {
				if err == nil {
					err = tx.Send(&mq.Record{Topic: "out", Value: r.Value})
				}
				if err != nil {
					return err
				}
			}
			return nil
		})
	}
	require.NoError(t, round())
	running, stop := context.WithCancel(ctx)
	var load errgroup.Group
	load.Go(func() (err error) {
		for tick := time.Tick(50 * time.Millisecond); err == nil && running.Err() == nil; <-tick {
			err = round()
		}
		return err
	})
	t.Cleanup(func() { _ = load.Wait() })
	return func() {
		stop()
		require.NoError(t, load.Wait())
		out, err := client.NewConsumer(mq.ConsumerConfig{Topics: []string{"out"}, Isolation: mq.ReadCommitted})
		require.NoError(t, err)
		read := 0
		for r, err := range out.Records(ctx) {
			require.NoError(t, err)
			require.Equal(t, strconv.Itoa(read), string(r.Value))
			read++
			if read == sent {
				break
			}
		}
		require.Equal(t, sent, read)
	}
}

// Under load every broker is restarted, has its replicas moved between its directories, and is replaced by a new one.
func TestAdministrationUnderLoad(t *testing.T) {
	for _, seed := range sim.Seeds(t, "0-2", "0") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			cfg := mq.ClusterConfig{Servers: 1, Seed: seed + 1, Broker: mq.Config{ExtraDataDirs: []string{"b"}, OffsetsTopicNumPartitions: 1, TxnTopicNumPartitions: 1}}
			harness.WithClient(t, cfg, func(ctx context.Context, t *testing.T, c *mq.Cluster, client *mq.Client) {
				rng := rand.New(rand.NewPCG(seed, 0))
				check := pipelineLoad(ctx, t, client)
				began := time.Now()
				amidRound := func() {
					testwait.Sleep(time.Duration(1+rng.IntN(3))*50*time.Millisecond - time.Since(began)%(50*time.Millisecond))
				}
				require.ErrorIs(t, c.RemoveBroker(ctx, 1), mq.ErrInvalidReplicationFactor)
				require.ErrorContains(t, c.RemoveBroker(ctx, 9), "no broker 9")
				for _, id := range c.IDs() {
					amidRound()
					require.NoError(t, c.Stop(ctx, id))
					amidRound()
					require.NoError(t, c.Restart(ctx, id))
					require.NoError(t, c.Ready(ctx))
					amidRound()
					electAllPreferred(ctx, t, c, client, id)
					amidRound()
					emptyFirstDir(ctx, t, client, id)
					_, err := c.AddBroker(ctx)
					require.NoError(t, err)
					amidRound()
					if id == 3 {
						require.NoError(t, c.Stop(ctx, id))
					}
					require.NoError(t, c.RemoveBroker(ctx, id))
				}
				check()
				require.Equal(t, []int32{4, 5, 6}, c.IDs())
				require.Equal(t, c.IDs(), c.InSync("__consumer_offsets", 0))
				_, err := client.LogDirs(ctx, 1)
				require.ErrorIs(t, err, mq.ErrBrokerNotAvailable)
			})
		})
	}
}

// electAllPreferred elects the first replica of each partition that a broker has.
func electAllPreferred(ctx context.Context, t *testing.T, c *mq.Cluster, client *mq.Client, broker int32) {
	replicas := c.Broker(broker).Stats().Replicas
	require.NotEmpty(t, replicas)
	for _, r := range replicas {
		require.NoError(t, client.ElectLeaders(ctx, mq.ElectPreferred, mq.TopicPartition{Topic: r.Topic, Partition: r.Partition}))
		info, err := client.DescribeTopic(ctx, r.Topic)
		require.NoError(t, err)
		testwait.Until(t, "the first replica leads", func() bool { return c.Leader(r.Topic, r.Partition) == info.Partitions[r.Partition].Replicas[0] })
	}
}

func emptyFirstDir(ctx context.Context, t *testing.T, client *mq.Client, broker int32) {
	dirs, err := client.LogDirs(ctx, broker)
	require.NoError(t, err)
	require.Len(t, dirs[0].Replicas, 3)
	for p := range dirs[0].Replicas {
		require.ErrorIs(t, client.MoveToLogDir(ctx, broker, p, "elsewhere"), mq.ErrLogDirNotFound)
		require.NoError(t, client.MoveToLogDir(ctx, broker, p, dirs[1].Path))
	}
	testwait.Until(t, "all replicas are in the second directory", func() bool {
		dirs, err := client.LogDirs(ctx, broker)
		return err == nil && len(dirs[0].Replicas) == 0 && len(dirs[1].Replicas) == 6
	})
}

func TestResizeAtTheEnds(t *testing.T) {
	harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		require.ErrorContains(t, c.RemoveBroker(ctx, 1), "the last")
		require.NoError(t, c.Close())
		_, err := c.AddBroker(ctx)
		require.ErrorIs(t, err, mq.ErrClosed)
	})
}

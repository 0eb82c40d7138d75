//go:build integration

package server_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// damagedCluster is a cluster on the operating system's disk, which a test starts again and again.
type damagedCluster struct {
	t   *testing.T
	ctx context.Context
	cfg mq.ClusterConfig
	log *logText // of the last run
}

func withDamagedCluster(t *testing.T, brokers int, fn func(d *damagedCluster)) {
	dir := t.TempDir()
	harness.InBubble(t, 10*time.Minute, func(ctx context.Context, t *testing.T) {
		fn(&damagedCluster{t: t, ctx: ctx, cfg: mq.ClusterConfig{Brokers: brokers, Servers: 1, DataDir: dir}})
	})
}

// run starts the cluster, calls fn, and shuts the cluster down.
func (d *damagedCluster) run(fn func(c *mq.Cluster, client *mq.Client)) {
	d.t.Helper()
	d.log = new(logText)
	d.cfg.Logger = d.log.logger()
	c := harness.StartCluster(d.ctx, d.t, d.cfg)
	client, err := c.Connect(d.ctx)
	require.NoError(d.t, err)
	defer client.Close()
	fn(c, client)
	require.NoError(d.t, c.Shutdown(d.ctx))
}

func (d *damagedCluster) send(client *mq.Client, records ...*mq.Record) {
	d.t.Helper()
	p, err := client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner, Linger: time.Second})
	require.NoError(d.t, err)
	defer p.Close()
	require.NoError(d.t, p.SendSync(d.ctx, records...))
}

// create makes a topic of three partitions, with one record in the second.
func (d *damagedCluster) create(client *mq.Client, topic, value string) {
	require.NoError(d.t, client.CreateTopic(d.ctx, mq.TopicSpec{Name: topic, Partitions: 3}))
	d.send(client, &mq.Record{Topic: topic, Partition: 1, Value: []byte(value)})
}

// first returns the first record of a partition.
func (d *damagedCluster) first(client *mq.Client, topic string, partition int32) *mq.Record {
	d.t.Helper()
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Partitions: map[mq.TopicPartition]int64{{Topic: topic, Partition: partition}: mq.OffsetEarliest}})
	require.NoError(d.t, err)
	defer consumer.Close()
	for r, err := range consumer.Records(d.ctx) {
		require.NoError(d.t, err)
		return &mq.Record{Key: append([]byte(nil), r.Key...), Value: append([]byte(nil), r.Value...)}
	}
	require.Fail(d.t, "no record")
	return nil
}

// forget runs fn, and then puts ZooKeeper's files back as they were before.
func (d *damagedCluster) forget(fn func(c *mq.Cluster, client *mq.Client)) {
	server, before := filepath.Join(d.cfg.DataDir, "zk-1"), filepath.Join(d.t.TempDir(), "zk-1")
	require.NoError(d.t, os.CopyFS(before, os.DirFS(server)))
	d.run(fn)
	require.NoError(d.t, os.RemoveAll(server))
	require.NoError(d.t, os.Rename(before, server))
}

func (d *damagedCluster) recoverTopics() {
	report, err := mq.RecoverTopics(d.ctx, d.cfg.DataDir)
	require.NoError(d.t, err)
	require.Empty(d.t, report.Left)
}

func TestForgottenTopicsReturnClosed(t *testing.T) {
	withDamagedCluster(t, 1, func(d *damagedCluster) {
		d.cfg.Broker.Authorizer = &mq.AuthorizerConfig{SuperUsers: []string{"User:ANONYMOUS"}}
		d.run(func(_ *mq.Cluster, client *mq.Client) { d.create(client, "grown", "kept") })
		d.forget(func(_ *mq.Cluster, client *mq.Client) {
			d.create(client, "orders", "old")
			d.create(client, "users", "old")
			require.NoError(d.t, client.CreatePartitions(d.ctx, "grown", 5))
			d.send(client, &mq.Record{Topic: "grown", Partition: 3, Value: []byte("added")})
		})

		report, err := mq.RepairDataDir(d.ctx, d.cfg.DataDir, true)
		require.NoError(d.t, err)
		require.Regexp(d.t, `^topic grown from partition 3 on: .*\ntopic orders: .*\ntopic users: .*-recover-topics`, strings.Join(report.Left, "\n"))
		d.run(func(c *mq.Cluster, client *mq.Client) {
			require.ErrorContains(d.t, c.Health(), "topic orders, topic users, whose records are on the disk")
			require.Contains(d.t, d.log.String(), "ZooKeeper has forgotten topic users")
			require.Equal(d.t, "kept", string(d.first(client, "grown", 1).Value))
			d.create(client, "users", "new")
		})

		d.recoverTopics()
		d.run(func(c *mq.Cluster, client *mq.Client) {
			require.NoError(d.t, c.Ready(d.ctx))
			require.Equal(d.t, "added", string(d.first(client, "grown", 3).Value))
			require.Equal(d.t, "new", string(d.first(client, "users", 1).Value))
			acls, err := client.DescribeACLs(d.ctx, mq.ACLFilter{})
			require.NoError(d.t, err)
			require.Len(d.t, acls, 2)
			require.Regexp(d.t, "orders recovered-|recovered-.* orders", acls[0].Name+" "+acls[1].Name)
			for _, acl := range acls {
				require.Equal(d.t, mq.ACL{Principal: "User:*", Host: "*", Operation: mq.ACLAll, Permission: mq.ACLDeny, Resource: mq.ACLTopic, Name: acl.Name, Pattern: mq.ACLLiteral}, acl)
				require.Equal(d.t, "old", string(d.first(client, acl.Name, 1).Value))
				info, err := client.DescribeTopic(d.ctx, acl.Name)
				require.NoError(d.t, err)
				require.Len(d.t, info.Partitions, 3)
			}
		})
	})
}

func TestRecoveredTopicsOutliveRetention(t *testing.T) {
	withDamagedCluster(t, 1, func(d *damagedCluster) {
		d.run(func(*mq.Cluster, *mq.Client) {})
		d.forget(func(_ *mq.Cluster, client *mq.Client) { d.create(client, "orders", "old") })
		d.recoverTopics()
		d.cfg.Broker.LogRetention, d.cfg.Broker.LogRetentionCheckInterval = time.Second, time.Second
		d.run(func(_ *mq.Cluster, client *mq.Client) {
			testwait.Sleep(10 * time.Second)
			require.Equal(d.t, "old", string(d.first(client, "orders", 1).Value))
		})
		require.NoFileExists(d.t, filepath.Join(d.cfg.DataDir, "mq-1", "consent"))
	})
}

func TestForgottenTopicsOfSeveralBrokersAreOnlyNamed(t *testing.T) {
	withDamagedCluster(t, 2, func(d *damagedCluster) {
		d.run(func(*mq.Cluster, *mq.Client) {})
		d.forget(func(_ *mq.Cluster, client *mq.Client) { d.create(client, "orders", "old") })
		for _, dir := range []string{d.cfg.DataDir, filepath.Join(d.cfg.DataDir, "mq-1")} {
			_, err := mq.RecoverTopics(d.ctx, dir)
			require.ErrorContains(d.t, err, "only in a cluster of one broker")
		}
		report, err := mq.RepairDataDir(d.ctx, d.cfg.DataDir, true)
		require.NoError(d.t, err)
		require.Contains(d.t, fmt.Sprint(report.Lost), "topic orders: ZooKeeper has forgotten it")
		d.run(func(c *mq.Cluster, _ *mq.Client) {
			require.NoError(d.t, c.Ready(d.ctx))
			require.Contains(d.t, fmt.Sprint(c.HealthDetails()), "ZooKeeper has forgotten topic orders")
		})
	})
}

func TestOnlyTheHolderOfALostReplicaIsUnhealthy(t *testing.T) {
	withDamagedCluster(t, 2, func(d *damagedCluster) {
		d.run(func(_ *mq.Cluster, client *mq.Client) {
			require.NoError(d.t, client.CreateTopic(d.ctx, mq.TopicSpec{Name: "orders", Assignment: [][]int32{{2}}}))
			d.send(client, &mq.Record{Topic: "orders"})
		})
		require.NoError(d.t, os.RemoveAll(filepath.Join(d.cfg.DataDir, "mq-2")))
		d.run(func(c *mq.Cluster, _ *mq.Client) {
			require.NoError(d.t, c.Broker(1).Health())
			require.ErrorContains(d.t, c.Broker(2).Health(), "run vivarium repair "+d.cfg.DataDir)
		})

		report, err := mq.RepairDataDir(d.ctx, d.cfg.DataDir, true)
		require.NoError(d.t, err)
		require.Contains(d.t, fmt.Sprint(report.Lost), "topic orders partition 0: all records")
		d.run(func(c *mq.Cluster, client *mq.Client) {
			d.send(client, &mq.Record{Topic: "orders"})
			require.NoError(d.t, c.Health())
		})
	})
}

func TestRepairKeepsAnotherClustersEnsembleApart(t *testing.T) {
	withDamagedCluster(t, 1, func(d *damagedCluster) {
		other := *d
		other.cfg.DataDir = d.t.TempDir()
		other.run(func(*mq.Cluster, *mq.Client) {})
		d.run(func(*mq.Cluster, *mq.Client) {})
		require.NoError(d.t, os.RemoveAll(filepath.Join(d.cfg.DataDir, "zk-1")))
		require.NoError(d.t, os.Rename(filepath.Join(other.cfg.DataDir, "zk-1"), filepath.Join(d.cfg.DataDir, "zk-1")))

		report, err := mq.RecoverTopics(d.ctx, d.cfg.DataDir)
		require.NoError(d.t, err)
		require.Contains(d.t, fmt.Sprint(report.Left), "put the right ones back")
		_, err = mq.StartCluster(d.ctx, d.cfg)
		require.ErrorContains(d.t, err, "is this the right ensemble")
	})
}

// The damaged files have one record of a batch that the new copy lacks, and no trace of its tombstone is left.
func TestRepairOfACompactedReplicaEnds(t *testing.T) {
	withDamagedCluster(t, 2, func(d *damagedCluster) {
		d.run(func(c *mq.Cluster, client *mq.Client) {
			require.NoError(d.t, client.CreateTopic(d.ctx, mq.TopicSpec{Name: "users", Assignment: [][]int32{{1, 2}}, Configs: map[string]string{
				"cleanup.policy": "compact", "segment.ms": "1000", "delete.retention.ms": "1000", "min.cleanable.dirty.ratio": "0", "min.insync.replicas": "1",
			}}))
			put := func(key string, value []byte) *mq.Record {
				return &mq.Record{Topic: "users", Key: []byte(key), Value: value}
			}
			d.send(client, put("ann", []byte("1")), put("bob", []byte("1")))
			require.NoError(d.t, c.Stop(d.ctx, 2))
			d.send(client, put("ann", nil))
			for range 4 {
				d.send(client, put("other", []byte("1")))
				testwait.Sleep(20 * time.Second) // one compaction
			}
			require.Equal(d.t, "bob", string(d.first(client, "users", 0).Key))

			manifests, err := filepath.Glob(filepath.Join(d.cfg.DataDir, "mq-2", "topics", "*", "0", "log", "MANIFEST"))
			require.NoError(d.t, err)
			require.Len(d.t, manifests, 1)
			require.NoError(d.t, os.Remove(manifests[0]))
			require.NoError(d.t, c.Restart(d.ctx, 2))
			require.NoError(d.t, c.Broker(2).Ready(d.ctx))
			require.Contains(d.t, d.log.String(), "the old files of a repaired replica are kept")
		})
	})
}

// The repair begins the log anew, and the queue's progress is intact.
func TestNewJobsRunAfterTheRepairOfALostLog(t *testing.T) {
	withDamagedCluster(t, 1, func(d *damagedCluster) {
		var logs []string
		d.run(func(_ *mq.Cluster, client *mq.Client) {
			require.NoError(d.t, client.CreateTopic(d.ctx, mq.TopicSpec{Name: "jobs", Partitions: 1}))
			d.send(client, &mq.Record{Topic: "jobs"}, &mq.Record{Topic: "jobs"})
			logs = harness.Must(filepath.Glob(filepath.Join(d.cfg.DataDir, "mq-1", "topics", "*", "0")))
			require.Len(d.t, harness.TakeJobs(d.ctx, d.t, client, "jobs"), 2)
		})
		require.Len(d.t, logs, 1)
		require.NoError(d.t, os.RemoveAll(logs[0]))
		_, err := mq.RepairDataDir(d.ctx, d.cfg.DataDir, true)
		require.NoError(d.t, err)

		d.run(func(_ *mq.Cluster, client *mq.Client) {
			harness.JobQueueWith(d.ctx, d.t, client, "jobs", "x", "y", "z")
			require.ElementsMatch(d.t, []string{"x", "y", "z"}, harness.TakeJobs(d.ctx, d.t, client, "jobs"))
		})
	})
}

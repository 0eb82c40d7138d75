//go:build integration

package server_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// Earlier releases of "vivarium up" kept servers and brokers in subdirectories, and it has three servers by default.
func TestNodeOnTheDirectoryOfUp(t *testing.T) {
	for _, up := range []struct {
		servers            int
		zookeeper, brokers string
	}{{1, "data/zk", "data/mq"}, {3, "data/zk", "data/mq"}, {3, "data", "data"}} {
		harness.WithMachines(t, func(m *harness.Machines) {
			ensemble := harness.Must(zk.StartEnsemble(m.Ctx, zk.EnsembleConfig{Servers: up.servers, DataDir: up.zookeeper, FS: m.Disks[1]}))
			if up.servers > 1 {
				require.NoError(m, ensemble.Stop(m.Ctx, 1)) // so its directory lacks what follows
			}
			cluster := harness.Must(mq.StartCluster(m.Ctx, mq.ClusterConfig{Brokers: 1, Ensemble: ensemble, DataDir: up.brokers, FS: m.Disks[1]}))
			c := harness.Must(cluster.Connect(m.Ctx))
			require.NoError(m, c.CreateTopic(m.Ctx, mq.TopicSpec{Name: "t", Partitions: 1}))
			require.NoError(m, harness.Must(c.NewProducer(mq.ProducerConfig{})).SendSync(m.Ctx, &mq.Record{Topic: "t"}))
			require.NoError(m, c.Close())
			require.NoError(m, cluster.Shutdown(m.Ctx))
			require.NoError(m, ensemble.Shutdown(m.Ctx))
			for range 2 {
				startAlone(m)
				awaitReady(m, 1)
				require.EqualValues(m, 1, harness.Must(m.Nodes[1].Broker().Replicas("t"))[0].LogEnd)
				m.Kill(1)
			}
		})
	}
}

// Node 1 has never run alone, so its ensemble has three members from its first start as a node.
func TestClusterOfOneBecomesThreeNodesAtOnce(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		cluster := harness.Must(mq.StartCluster(m.Ctx, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: "data", FS: m.Disks[1]}))
		require.NoError(m, harness.Must(cluster.Connect(m.Ctx)).CreateTopic(m.Ctx, mq.TopicSpec{Name: "t", Partitions: 1}))
		require.NoError(m, cluster.Shutdown(m.Ctx))
		m.Start(1, 2, 3)
		awaitReady(m, 1, 2, 3)
		require.Equal(m, map[int32]int{1: 1, 2: 1, 3: 1}, replicasOf(m, clientThrough(m, 2), "t"))
	})
}

func TestNestedFields(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		log, disk := new(logText), vfs.NewMem()
		nested := mq.Config{DataDir: "nested", FS: disk, BrokerID: 7, Network: m.Network}
		cluster := harness.Must(mq.StartCluster(m.Ctx, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: nested, Logger: log.logger()}))
		id := cluster.Broker(1).ClusterID()
		require.NoError(m, cluster.Shutdown(m.Ctx))
		require.ElementsMatch(m, []string{"mq-1", "zk-1"}, harness.Must(disk.ReadDir("nested")))
		require.Contains(m, log.String(), `since ClusterConfig decides them" fields="Broker.BrokerID, Broker.Network"`)

		cfg := mq.NodeConfig{ID: 1, Hosts: []string{"a"}, Network: m.Network, Broker: nested, Server: zk.Config{ID: 2}, Logger: log.logger()}
		node := harness.Must(mq.StartNode(m.Ctx, cfg))
		require.Equal(m, id, node.Broker().ClusterID())
		require.NoError(m, node.Close())
		require.Contains(m, log.String(), `since NodeConfig decides them" fields="Broker.BrokerID, Server.ID"`)

		cfg.DataDir, cfg.FS = "outer", disk
		require.ErrorContains(m, cfg.Validate(), `Broker.DataDir is "nested", but the data is in "outer"`)
		cfg.DataDir = harness.Must(filepath.Abs("nested"))
		require.NoError(m, cfg.Validate())
		_, err := mq.StartCluster(m.Ctx, mq.ClusterConfig{DataDir: "outer", FS: disk, Broker: nested})
		require.ErrorContains(m, err, `Broker.DataDir is "nested", but the data is in "outer"`)
		_, err = mq.StartCluster(m.Ctx, mq.ClusterConfig{Broker: nested, MemoryBytesMax: 1})
		require.ErrorContains(m, err, "MemoryBytesMax is for a cluster in memory")
	})
}

// testConnector is a cluster or a node.
type testConnector interface {
	Connect(context.Context) (*mq.Client, error)
	Close() error
}

// anyPort is a network in memory that the cluster takes for TCP, so that its brokers get new ports at each start.
type anyPort struct{ mq.Network }

// withEnsemble is a cluster that ends together with its caller's ensemble.
type withEnsemble struct {
	*mq.Cluster
	ensemble *zk.Ensemble
}

func (c withEnsemble) Close() error { return errors.Join(c.Cluster.Close(), c.ensemble.Close()) }

// A program is killed with its cluster and its consumer. Its next run does not wait for the dead member.
func TestGroupWorksAtOnceAfterAKill(t *testing.T) {
	var hosts atomic.Int32
	starts := map[string]func(m *harness.Machines) testConnector{
		"cluster": func(m *harness.Machines) testConnector {
			return harness.Must(mq.StartCluster(m.Ctx, mq.ClusterConfig{DataDir: "data", FS: m.Disks[1]}))
		},
		"new ports": func(m *harness.Machines) testConnector {
			return harness.Must(mq.StartCluster(m.Ctx, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: "data", FS: m.Disks[1], Network: anyPort{m.Network.Host("127.0.0.1")}}))
		},
		"node": func(m *harness.Machines) testConnector { return harness.Must(m.Try(time.Minute, 1, m.Disks[1], "a")) },
		"node at a new address": func(m *harness.Machines) testConnector {
			return harness.Must(m.Try(time.Minute, 1, m.Disks[1], fmt.Sprint("a", hosts.Add(1))))
		},
		"as vivarium up": func(m *harness.Machines) testConnector {
			e := harness.Must(zk.StartEnsemble(m.Ctx, zk.EnsembleConfig{DataDir: "data", FS: m.Disks[1]}))
			cfg := mq.ClusterConfig{Ensemble: e, DataDir: "data", FS: m.Disks[1], Network: anyPort{m.Network.Host("127.0.0.1")}}
			return withEnsemble{harness.Must(mq.StartCluster(m.Ctx, cfg)), e}
		},
	}
	for name, start := range starts {
		for _, protocol := range []mq.GroupProtocol{mq.GroupProtocolClassic, mq.GroupProtocolConsumer} {
			t.Run(fmt.Sprint(name, " ", protocol), func(t *testing.T) {
				harness.WithMachines(t, func(m *harness.Machines) {
					for run := range 2 {
						began := time.Now()
						program := start(m)
						c := harness.Must(program.Connect(m.Ctx))
						if run == 0 {
							require.NoError(m, c.CreateTopic(m.Ctx, mq.TopicSpec{Name: "t", Partitions: 1}))
						}
						require.NoError(m, harness.Must(c.NewProducer(mq.ProducerConfig{})).SendSync(m.Ctx, &mq.Record{Topic: "t"}))
						k := harness.Must(c.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}, GroupProtocol: protocol}))
						for r, err := range k.Records(m.Ctx) {
							require.NoError(m, err)
							if r.Offset == int64(run) {
								break
							}
						}
						if run > 0 {
							require.Less(m, time.Since(began), time.Second, "virtual time")
						}
						members := harness.Must(c.DescribeGroup(m.Ctx, "g")).Members
						require.Len(m, members, 1)
						require.Regexp(m, "^/", members[0].Host)
						require.NoError(m, program.Close())
						_ = c.Close() // it cannot leave its group
					}
				})
			})
		}
	}
}

// In the consumer protocol a static member must release its instance id, which a killed one has not done.
func TestStaticMemberReturnsAfterAKill(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		for run := range 2 {
			cluster := harness.StartCluster(m.Ctx, m.T, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: "data", FS: m.Disks[1]})
			c := harness.Must(cluster.Connect(m.Ctx))
			if run == 0 {
				require.NoError(m, c.CreateTopic(m.Ctx, mq.TopicSpec{Name: "t", Partitions: 1}))
			}
			require.NoError(m, harness.Must(c.NewProducer(mq.ProducerConfig{})).SendSync(m.Ctx, &mq.Record{Topic: "t"}))
			join := func() error {
				cfg := mq.ConsumerConfig{Group: "g", Topics: []string{"t"}, GroupProtocol: mq.GroupProtocolConsumer, InstanceID: "only"}
				for _, err := range harness.Must(c.NewConsumer(cfg)).Records(m.Ctx) {
					return err
				}
				return m.Ctx.Err()
			}
			require.NoError(m, join())
			require.ErrorIs(m, join(), mq.ErrUnreleasedInstanceID, "its holder is alive")
			require.NoError(m, cluster.Close())
			_ = c.Close() // it cannot leave its group
		}
	})
}

func TestMemoryBound(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		const bound, size = 6 << 20, 100 << 10
		cluster := harness.StartCluster(m.Ctx, m.T, mq.ClusterConfig{MemoryBytesMax: bound})
		c, empty := harness.Must(cluster.Connect(m.Ctx)), cluster.Disk(1).Used()
		defer c.Close()
		p := harness.Must(c.NewProducer(mq.ProducerConfig{Compression: mq.CompressionNone}))
		for _, topic := range []string{"first", "after-a-deletion"} {
			require.NoError(m, c.CreateTopic(m.Ctx, mq.TopicSpec{Name: topic, Partitions: 1}))
			sent := 0
			var err error
			for ; err == nil && sent <= bound; sent += 3 * size {
				err = p.SendSync(m.Ctx, &mq.Record{Topic: topic, Value: make([]byte, size)})
			}
			require.ErrorIs(m, err, mq.ErrPolicyViolation)
			require.ErrorContains(m, err, "MemoryBytesMax is 6291456")
			require.Greater(m, sent, bound/4)
			require.NoError(m, c.DeleteTopics(m.Ctx, topic))
			for _, id := range cluster.IDs() {
				testwait.Until(m.T, "the topic's files stay", func() bool { return cluster.Disk(id).Used() < empty+size })
			}
		}
	})
}

func TestFullMemoryStillDeliversDelayedMessages(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		cluster := harness.StartCluster(m.Ctx, m.T, mq.ClusterConfig{Brokers: 1, Servers: 1, MemoryBytesMax: 2 << 20})
		c := harness.Must(cluster.Connect(m.Ctx))
		defer c.Close()
		require.NoError(m, c.CreateTopic(m.Ctx, mq.TopicSpec{Name: "orders", Partitions: 1}))
		test := &harness.QueueTest{T: m.T, Ctx: m.Ctx, Cluster: cluster, Client: c}
		q, sent := test.Queue(mq.QueueConfig{}), 0
		for ; sent < 100; sent++ {
			if err := q.Send(m.Ctx, &mq.Message{Value: make([]byte, 100<<10), Delay: 3 * time.Second}); err != nil {
				require.ErrorContains(m, err, "MemoryBytesMax")
				break
			}
		}
		require.Positive(m, sent)
		require.Equal(m, sent, len(test.Receive(q, 10*time.Second, nil)))
	})
}

// The copy is taken while the original runs, so it holds the registrations of the original's brokers.
func TestCopyOfAClusterLeavesTheOriginalAlone(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		dialed := new(logText)
		start := func(host string, disk *vfs.Mem) *mq.Cluster {
			return harness.StartCluster(m.Ctx, m.T, mq.ClusterConfig{
				DataDir: "data", FS: disk, Network: dialLog{m.Network.Host("127.0.0.1"), dialed},
				Listen: func(id int32) []mq.Listener {
					return []mq.Listener{{Network: m.Network.Host(host), Address: fmt.Sprintf("%s:909%d", host, id)}}
				},
			})
		}
		original := start("original", m.Disks[1])
		c := harness.Must(original.Connect(m.Ctx))
		require.NoError(m, c.CreateTopic(m.Ctx, mq.TopicSpec{Name: "t", Partitions: 3}))
		require.NoError(m, c.Close())
		disk := m.Disks[1].Clone()
		require.NoError(m, original.Close())
		before := dialed.String()
		require.NoError(m, start("copy", disk).Ready(m.Ctx))
		require.NotContains(m, dialed.String()[len(before):], "original")
	})
}

func TestClusterWarnsOfBrokersThatItDoesNotStart(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		start := func(brokers int) string {
			log := new(logText)
			cfg := mq.ClusterConfig{Brokers: brokers, Servers: 1, DataDir: "data", FS: m.Disks[1], Logger: log.logger()}
			require.NoError(m, harness.Must(mq.StartCluster(m.Ctx, cfg)).Shutdown(m.Ctx))
			return log.String()
		}
		start(3)
		require.Contains(m, start(1), `brokers=1 directories="mq-2, mq-3"`)
		require.NotContains(m, start(3), "directories=")

		log := new(logText)
		defer slog.SetDefault(slog.Default())
		slog.SetDefault(log.logger())
		require.NoError(m, harness.Must(mq.StartCluster(m.Ctx, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: "data", FS: m.Disks[1]})).Shutdown(m.Ctx))
		require.Contains(m, log.String(), `directories="mq-2, mq-3"`, "without a Logger")
	})
}

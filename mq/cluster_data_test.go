package mq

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
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// Earlier releases of "vivarium up" kept servers and brokers in subdirectories, and it has three servers by default.
func TestNodeOnTheDirectoryOfUp(t *testing.T) {
	for _, up := range []struct {
		servers            int
		zookeeper, brokers string
	}{{1, "data/zk", "data/mq"}, {3, "data/zk", "data/mq"}, {3, "data", "data"}} {
		withMachines(t, func(m *machines) {
			ensemble := surely(zk.StartEnsemble(m.ctx, zk.EnsembleConfig{Servers: up.servers, DataDir: up.zookeeper, FS: m.disks[1]}))
			if up.servers > 1 {
				require.NoError(m, ensemble.Stop(m.ctx, 1)) // so its directory lacks what follows
			}
			cluster := surely(StartCluster(m.ctx, ClusterConfig{Brokers: 1, Ensemble: ensemble, DataDir: up.brokers, FS: m.disks[1]}))
			c := surely(cluster.Connect(m.ctx))
			require.NoError(m, c.CreateTopic(m.ctx, TopicSpec{Name: "t", Partitions: 1}))
			require.NoError(m, surely(c.NewProducer(ProducerConfig{})).SendSync(m.ctx, &Record{Topic: "t"}))
			require.NoError(m, c.Close())
			require.NoError(m, cluster.Shutdown(m.ctx))
			require.NoError(m, ensemble.Shutdown(m.ctx))
			for range 2 {
				m.startAlone()
				m.ready(1)
				require.EqualValues(m, 1, surely(m.nodes[1].Broker().Replicas("t"))[0].LogEnd)
				m.kill(1)
			}
		})
	}
}

// Node 1 has never run alone, so its ensemble has three members from its first start as a node.
func TestClusterOfOneBecomesThreeNodesAtOnce(t *testing.T) {
	withMachines(t, func(m *machines) {
		cluster := surely(StartCluster(m.ctx, ClusterConfig{Brokers: 1, Servers: 1, DataDir: "data", FS: m.disks[1]}))
		require.NoError(m, surely(cluster.Connect(m.ctx)).CreateTopic(m.ctx, TopicSpec{Name: "t", Partitions: 1}))
		require.NoError(m, cluster.Shutdown(m.ctx))
		m.start(1, 2, 3)
		m.ready(1, 2, 3)
		require.Equal(m, map[int32]int{1: 1, 2: 1, 3: 1}, replicasOf(m, m.through(2), "t"))
	})
}

func TestNestedFields(t *testing.T) {
	withMachines(t, func(m *machines) {
		log, disk := new(logText), vfs.NewMem()
		nested := Config{DataDir: "nested", FS: disk, BrokerID: 7, Network: m.network}
		cluster := surely(StartCluster(m.ctx, ClusterConfig{Brokers: 1, Servers: 1, Broker: nested, Logger: log.logger()}))
		id := cluster.Broker(1).ClusterID()
		require.NoError(m, cluster.Shutdown(m.ctx))
		require.ElementsMatch(m, []string{"mq-1", "zk-1"}, surely(disk.ReadDir("nested")))
		require.Contains(m, log.String(), `since ClusterConfig decides them" fields="Broker.BrokerID, Broker.Network"`)

		cfg := NodeConfig{ID: 1, Hosts: []string{"a"}, Network: m.network, Broker: nested, Server: zk.Config{ID: 2}, Logger: log.logger()}
		node := surely(StartNode(m.ctx, cfg))
		require.Equal(m, id, node.Broker().ClusterID())
		require.NoError(m, node.Close())
		require.Contains(m, log.String(), `since NodeConfig decides them" fields="Broker.BrokerID, Server.ID"`)

		cfg.DataDir, cfg.FS = "outer", disk
		require.ErrorContains(m, cfg.Validate(), `Broker.DataDir is "nested", but the data is in "outer"`)
		cfg.DataDir = surely(filepath.Abs("nested"))
		require.NoError(m, cfg.Validate())
		_, err := StartCluster(m.ctx, ClusterConfig{DataDir: "outer", FS: disk, Broker: nested})
		require.ErrorContains(m, err, `Broker.DataDir is "nested", but the data is in "outer"`)
		_, err = StartCluster(m.ctx, ClusterConfig{Broker: nested, MemoryBytesMax: 1})
		require.ErrorContains(m, err, "MemoryBytesMax is for a cluster in memory")
	})
}

// testConnector is a cluster or a node.
type testConnector interface {
	Connect(context.Context) (*Client, error)
	Close() error
}

// anyPort is a network in memory that the cluster takes for TCP, so that its brokers get new ports at each start.
type anyPort struct{ Network }

// withEnsemble is a cluster that ends together with its caller's ensemble.
type withEnsemble struct {
	*Cluster
	ensemble *zk.Ensemble
}

func (c withEnsemble) Close() error { return errors.Join(c.Cluster.Close(), c.ensemble.Close()) }

// A program is killed with its cluster and its consumer. Its next run does not wait for the dead member.
func TestGroupWorksAtOnceAfterAKill(t *testing.T) {
	var hosts atomic.Int32
	starts := map[string]func(m *machines) testConnector{
		"cluster": func(m *machines) testConnector {
			return surely(StartCluster(m.ctx, ClusterConfig{DataDir: "data", FS: m.disks[1]}))
		},
		"new ports": func(m *machines) testConnector {
			return surely(StartCluster(m.ctx, ClusterConfig{Brokers: 1, Servers: 1, DataDir: "data", FS: m.disks[1], Network: anyPort{m.network.Host("127.0.0.1")}}))
		},
		"node": func(m *machines) testConnector { return surely(m.try(time.Minute, 1, m.disks[1], "a")) },
		"node at a new address": func(m *machines) testConnector {
			return surely(m.try(time.Minute, 1, m.disks[1], fmt.Sprint("a", hosts.Add(1))))
		},
		"as vivarium up": func(m *machines) testConnector {
			e := surely(zk.StartEnsemble(m.ctx, zk.EnsembleConfig{DataDir: "data", FS: m.disks[1]}))
			cfg := ClusterConfig{Ensemble: e, DataDir: "data", FS: m.disks[1], Network: anyPort{m.network.Host("127.0.0.1")}}
			return withEnsemble{surely(StartCluster(m.ctx, cfg)), e}
		},
	}
	for name, start := range starts {
		for _, protocol := range []GroupProtocol{GroupProtocolClassic, GroupProtocolConsumer} {
			t.Run(fmt.Sprint(name, " ", protocol), func(t *testing.T) {
				withMachines(t, func(m *machines) {
					for run := range 2 {
						began := time.Now()
						program := start(m)
						c := surely(program.Connect(m.ctx))
						if run == 0 {
							require.NoError(m, c.CreateTopic(m.ctx, TopicSpec{Name: "t", Partitions: 1}))
						}
						require.NoError(m, surely(c.NewProducer(ProducerConfig{})).SendSync(m.ctx, &Record{Topic: "t"}))
						k := surely(c.NewConsumer(ConsumerConfig{Group: "g", Topics: []string{"t"}, GroupProtocol: protocol}))
						for r, err := range k.Records(m.ctx) {
							require.NoError(m, err)
							if r.Offset == int64(run) {
								break
							}
						}
						if run > 0 {
							require.Less(m, time.Since(began), time.Second, "virtual time")
						}
						members := surely(c.DescribeGroup(m.ctx, "g")).Members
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
	withMachines(t, func(m *machines) {
		for run := range 2 {
			cluster := startTestCluster(m.ctx, m.T, ClusterConfig{Brokers: 1, Servers: 1, DataDir: "data", FS: m.disks[1]})
			c := surely(cluster.Connect(m.ctx))
			if run == 0 {
				require.NoError(m, c.CreateTopic(m.ctx, TopicSpec{Name: "t", Partitions: 1}))
			}
			require.NoError(m, surely(c.NewProducer(ProducerConfig{})).SendSync(m.ctx, &Record{Topic: "t"}))
			join := func() error {
				cfg := ConsumerConfig{Group: "g", Topics: []string{"t"}, GroupProtocol: GroupProtocolConsumer, InstanceID: "only"}
				for _, err := range surely(c.NewConsumer(cfg)).Records(m.ctx) {
					return err
				}
				return m.ctx.Err()
			}
			require.NoError(m, join())
			require.ErrorIs(m, join(), ErrUnreleasedInstanceID, "its holder is alive")
			require.NoError(m, cluster.Close())
			_ = c.Close() // it cannot leave its group
		}
	})
}

func TestMemoryBound(t *testing.T) {
	withMachines(t, func(m *machines) {
		const bound, size = 6 << 20, 100 << 10
		cluster := startTestCluster(m.ctx, m.T, ClusterConfig{MemoryBytesMax: bound})
		c, empty := surely(cluster.Connect(m.ctx)), cluster.Disk(1).Used()
		defer c.Close()
		p := surely(c.NewProducer(ProducerConfig{Compression: CompressionNone}))
		for _, topic := range []string{"first", "after-a-deletion"} {
			require.NoError(m, c.CreateTopic(m.ctx, TopicSpec{Name: topic, Partitions: 1}))
			sent := 0
			var err error
			for ; err == nil && sent <= bound; sent += 3 * size {
				err = p.SendSync(m.ctx, &Record{Topic: topic, Value: make([]byte, size)})
			}
			require.ErrorIs(m, err, ErrPolicyViolation)
			require.ErrorContains(m, err, "MemoryBytesMax is 6291456")
			require.Greater(m, sent, bound/4)
			require.NoError(m, c.DeleteTopics(m.ctx, topic))
			for _, id := range cluster.IDs() {
				testwait.Until(m.T, "the topic's files stay", func() bool { return cluster.Disk(id).Used() < empty+size })
			}
		}
	})
}

func TestFullMemoryStillDeliversDelayedMessages(t *testing.T) {
	withMachines(t, func(m *machines) {
		cluster := startTestCluster(m.ctx, m.T, ClusterConfig{Brokers: 1, Servers: 1, MemoryBytesMax: 2 << 20})
		c := surely(cluster.Connect(m.ctx))
		defer c.Close()
		require.NoError(m, c.CreateTopic(m.ctx, TopicSpec{Name: "orders", Partitions: 1}))
		test := &queueTest{m.T, m.ctx, cluster, c}
		q, sent := test.queue(QueueConfig{}), 0
		for ; sent < 100; sent++ {
			if err := q.Send(m.ctx, &Message{Value: make([]byte, 100<<10), Delay: 3 * time.Second}); err != nil {
				require.ErrorContains(m, err, "MemoryBytesMax")
				break
			}
		}
		require.Positive(m, sent)
		require.Equal(m, sent, len(test.receive(q, 10*time.Second, nil)))
	})
}

// The copy is taken while the original runs, so it holds the registrations of the original's brokers.
func TestCopyOfAClusterLeavesTheOriginalAlone(t *testing.T) {
	withMachines(t, func(m *machines) {
		dialed := new(logText)
		start := func(host string, disk *vfs.Mem) *Cluster {
			return startTestCluster(m.ctx, m.T, ClusterConfig{
				DataDir: "data", FS: disk, Network: dialLog{m.network.Host("127.0.0.1"), dialed},
				Listen: func(id int32) []Listener {
					return []Listener{{Network: m.network.Host(host), Address: fmt.Sprintf("%s:909%d", host, id)}}
				},
			})
		}
		original := start("original", m.disks[1])
		c := surely(original.Connect(m.ctx))
		require.NoError(m, c.CreateTopic(m.ctx, TopicSpec{Name: "t", Partitions: 3}))
		require.NoError(m, c.Close())
		disk := m.disks[1].Clone()
		require.NoError(m, original.Close())
		before := dialed.String()
		require.NoError(m, start("copy", disk).Ready(m.ctx))
		require.NotContains(m, dialed.String()[len(before):], "original")
	})
}

func TestClusterWarnsOfBrokersThatItDoesNotStart(t *testing.T) {
	withMachines(t, func(m *machines) {
		start := func(brokers int) string {
			log := new(logText)
			cfg := ClusterConfig{Brokers: brokers, Servers: 1, DataDir: "data", FS: m.disks[1], Logger: log.logger()}
			require.NoError(m, surely(StartCluster(m.ctx, cfg)).Shutdown(m.ctx))
			return log.String()
		}
		start(3)
		require.Contains(m, start(1), `brokers=1 directories="mq-2, mq-3"`)
		require.NotContains(m, start(3), "directories=")

		log := new(logText)
		defer slog.SetDefault(slog.Default())
		slog.SetDefault(log.logger())
		require.NoError(m, surely(StartCluster(m.ctx, ClusterConfig{Brokers: 1, Servers: 1, DataDir: "data", FS: m.disks[1]})).Shutdown(m.ctx))
		require.Contains(m, log.String(), `directories="mq-2, mq-3"`, "without a Logger")
	})
}

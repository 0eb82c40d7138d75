//go:build integration

package client_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
)

// heldUpStage is a cluster of two brokers with the topic t, which has one replica, and a client without a Logger.
type heldUpStage struct {
	*testing.T
	ctx     context.Context
	cluster *mq.Cluster
	client  *mq.Client
	work    sync.WaitGroup
}

func (s *heldUpStage) producer(cfg mq.ProducerConfig) *mq.Producer {
	p, err := s.client.NewProducer(cfg)
	require.NoError(s, err)
	return p
}

func (s *heldUpStage) send(p *mq.Producer) {
	s.work.Go(func() { _ = p.SendSync(s.ctx, &mq.Record{Topic: "t"}) })
}

// handle consumes t in the background, and returns when that has begun.
func (s *heldUpStage) handle(cfg mq.ConsumerConfig, handler func() error) {
	cfg.Topics = []string{"t"}
	c, err := s.client.NewConsumer(cfg)
	require.NoError(s, err)
	s.work.Go(func() {
		_ = c.Handle(s.ctx, mq.HandleConfig{DeliveriesMax: -1}, func(context.Context, *mq.Record) error { return handler() })
	})
	testwait.Sleep(time.Second)
}

func (s *heldUpStage) hang() error {
	<-s.ctx.Done()
	return s.ctx.Err()
}

func (s *heldUpStage) stopLeader() {
	require.NoError(s, s.cluster.Stop(s.ctx, s.cluster.Leader("t", 0)))
}

// heldUpCases has, by the pattern of its warning, each way to hold up work.
var heldUpCases = map[string]func(s *heldUpStage){
	"records are stalled.*t/0.*has no leader": func(s *heldUpStage) {
		s.stopLeader()
		s.send(s.producer(mq.ProducerConfig{DeliveryTimeout: time.Hour}))
	},
	"waiting for a topic.*UNKNOWN_TOPIC": func(s *heldUpStage) {
		p := s.producer(mq.ProducerConfig{UnknownTopicTimeout: 7 * time.Second})
		require.Error(s, p.SendSync(s.ctx, &mq.Record{Topic: "misspelt"}))
	},
	"a partition is stalled.*t/0.*has no leader": func(s *heldUpStage) {
		s.stopLeader()
		s.handle(mq.ConsumerConfig{}, s.hang)
	},
	"a record fails.*offset=0.*no database": func(s *heldUpStage) {
		s.send(s.producer(mq.ProducerConfig{}))
		s.handle(mq.ConsumerConfig{}, func() error { return errors.New("no database") })
	},
	"loop body has not returned.*offset=0": func(s *heldUpStage) {
		s.send(s.producer(mq.ProducerConfig{}))
		s.handle(mq.ConsumerConfig{}, s.hang)
	},
	"a group member has no running loop.*group=g": func(s *heldUpStage) {
		s.send(s.producer(mq.ProducerConfig{}))
		_, err := s.client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}})
		require.NoError(s, err)
	},
	"behind an open transaction.*t/0": func(s *heldUpStage) {
		p := s.producer(mq.ProducerConfig{TransactionalID: "p"})
		s.work.Go(func() {
			_ = p.Transact(s.ctx, func(tx *mq.Transaction) error { return errors.Join(tx.Send(&mq.Record{Topic: "t"}), s.hang()) })
		})
		s.handle(mq.ConsumerConfig{Isolation: mq.ReadCommitted}, s.hang)
	},
	"(?s)other members to join.*a rebalance waits|(?s)a rebalance waits.*other members to join": func(s *heldUpStage) {
		s.send(s.producer(mq.ProducerConfig{}))
		for range 2 {
			s.handle(mq.ConsumerConfig{Group: "g", GroupProtocol: mq.GroupProtocolClassic}, s.hang)
		}
	},
	"waiting for OnAssigned": func(s *heldUpStage) {
		s.handle(mq.ConsumerConfig{OnAssigned: func(context.Context, *mq.Consumer, []mq.TopicPartition) { _ = s.hang() }}, s.hang)
	},
	"Shutdown waits": func(s *heldUpStage) {
		s.send(s.producer(mq.ProducerConfig{}))
		s.handle(mq.ConsumerConfig{}, s.hang)
		s.work.Go(func() { _ = s.client.Shutdown(s.ctx) })
	},
	"Close waits.*producer": func(s *heldUpStage) {
		p := s.producer(mq.ProducerConfig{})
		require.NoError(s, p.Send(s.ctx, &mq.Record{Topic: "t"}, func(*mq.Record, error) { _ = s.hang() }))
		s.work.Go(func() { _ = p.Close() })
	},
	"messages are dropped.*relay=t": func(s *heldUpStage) {
		relay, err := s.client.OpenRelay(s.ctx, "t")
		require.NoError(s, err)
		_, err = relay.Subscribe(s.ctx, mq.SubscriptionConfig{PendingBytesMax: 1}, func(context.Context, *mq.Message) error { return s.hang() })
		require.NoError(s, err)
		for range 10 {
			require.NoError(s, relay.Publish(s.ctx, &mq.Message{Subject: "a"}))
			testwait.Sleep(time.Second)
		}
	},
	"DrainBroker waits": func(s *heldUpStage) {
		leader := s.cluster.Leader("t", 0)
		s.stopLeader()
		s.work.Go(func() { _ = s.client.DrainBroker(s.ctx, leader) })
	},
}

func TestHeldUpWorkIsLogged(t *testing.T) {
	for want, holdUp := range heldUpCases {
		t.Run(want, func(t *testing.T) {
			log := testlog.Default(t)
			harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
				cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 2, Servers: 1})
				client, err := cluster.Connect(ctx)
				require.NoError(t, err)
				defer client.Close()
				require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 1, Replicas: 1}))

				ctx, cancel := context.WithCancel(ctx)
				s := &heldUpStage{T: t, ctx: ctx, cluster: cluster, client: client}
				defer s.work.Wait()
				defer cancel()
				holdUp(s)

				testwait.Sleep(100 * time.Second)
				require.Regexp(t, want, log.String())
				require.Equal(t, log.Count("\n"), log.Count("cure="), log.String())
				require.LessOrEqual(t, log.Count("\n"), 4, log.String())
			})
		})
	}
}

func TestUnexpandedDirectoryIsRefusedUnlessItExists(t *testing.T) {
	t.Chdir(t.TempDir())
	harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		for name, err := range map[string]error{
			"file:":         errorOf(mq.Open(ctx, "file:$HOME/data")),
			"node:":         errorOf(mq.Open(ctx, "node:data-${POD}")),
			"StartCluster":  errorOf(mq.StartCluster(ctx, mq.ClusterConfig{DataDir: "~/data"})),
			"zk.Open":       errorOf(zk.Open(ctx, "file:$HOME/data")),
			"StartEnsemble": errorOf(zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1, DataDir: "~/data"})),
		} {
			require.ErrorContains(t, err, "nothing has expanded", name)
		}
		require.Empty(t, harness.Must(os.ReadDir(".")))

		require.NoError(t, os.Mkdir("$HOME", 0o700))
		for range 2 {
			client, err := mq.Open(ctx, "file:$HOME/data")
			require.NoError(t, err)
			require.NoError(t, client.Close())
		}
	})
}

func errorOf[T any](_ T, err error) error { return err }

func TestBusyReceiverTakesSeparateFailuresForNoStall(t *testing.T) {
	log := new(testlog.Buffer)
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		client := harness.Must(cluster.ConnectWith(ctx, mq.ClientConfig{Logger: log.Logger()}))
		defer client.Close()
		cluster.CreateTopic("mail", 1)
		jobs := harness.Must(client.NewQueue(mq.JobQueue("mail")))
		require.NoError(t, jobs.Send(ctx, harness.Numbered(100)...))
		client.Go(func(ctx context.Context) error {
			return jobs.Receive(ctx, func(ctx context.Context, _ *mq.Message) error { return retry.Sleep(ctx, time.Second) })
		})

		for range 2 {
			testwait.Sleep(10 * time.Second)
			cluster.Inject(kmsg.ShareFetch, mqtest.Fault{Topic: "mail", Err: mq.ErrNotLeaderOrFollower}).Wait(1)
		}
		testwait.Sleep(time.Second)
		require.Zero(t, log.Count("a receiver is stalled"))
	})
}

// With syncs of 60 ms, a returning follower needs longer to empty its logs than their leaders to delete again.
func TestRollingRestartIsSilent(t *testing.T) {
	for _, syncTime := range []time.Duration{30 * time.Millisecond, 60 * time.Millisecond} {
		t.Run(syncTime.String(), func(t *testing.T) { restartInTurn(t, syncTime) })
	}
}

func restartInTurn(t *testing.T, syncTime time.Duration) {
	log := testlog.Default(t)
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		network, disk := zk.NewMemoryNetwork(), diskWithSlowSyncs(syncTime)
		nodes := make([]*mq.Node, 3)
		start := func(i int) (err error) {
			nodes[i], err = mq.StartNode(ctx, mq.NodeConfig{ID: int32(i + 1), Hosts: []string{"a", "b", "c"}, Network: network, FS: disk, DataDir: fmt.Sprint("/bus", i)})
			if err != nil {
				return err
			}
			t.Cleanup(func() { _ = nodes[i].Close() })
			return nodes[i].Ready(ctx)
		}
		var work errgroup.Group
		for i := range nodes {
			work.Go(func() error { return start(i) })
		}
		require.NoError(t, work.Wait())

		client, err := mq.Connect(ctx, mq.ClientConfig{Seeds: []string{"a", "b", "c"}, Network: network})
		require.NoError(t, err)
		defer client.Close()
		jobs := harness.JobQueueWith(ctx, t, client, "mail", "a", "b", "c")
		work.Go(func() error {
			return jobs.Receive(ctx, func(ctx context.Context, _ *mq.Message) error {
				return jobs.Send(ctx, &mq.Message{Delay: 100 * time.Millisecond})
			})
		})
		consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"mail"}})
		require.NoError(t, err)
		work.Go(func() error {
			return consumer.Handle(ctx, mq.HandleConfig{}, func(context.Context, *mq.Record) error { return nil })
		})

		for i := range nodes {
			testwait.Sleep(5 * time.Second)
			require.NoError(t, nodes[i].Shutdown(ctx))
			testwait.Sleep(7 * time.Second)
			require.NoError(t, start(i))
		}
		require.NoError(t, client.Shutdown(ctx))
		require.NoError(t, work.Wait())
		require.Empty(t, log.String())
	})
}

func TestDelayedMessagesThatCannotArriveAreLogged(t *testing.T) {
	log := testlog.Default(t)
	harness.WithClient(t, mq.ClusterConfig{Brokers: 3, Servers: 1}, func(ctx context.Context, t *testing.T, c *mq.Cluster, client *mq.Client) {
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "mail", Partitions: 1, Replicas: 1}))
		require.NoError(t, harness.JobQueueWith(ctx, t, client, "mail").Send(ctx, &mq.Message{Delay: 10 * time.Second}))
		require.NoError(t, c.Stop(ctx, c.Leader("mail", 0)))

		testwait.Sleep(40 * time.Second)
		require.Equal(t, 1, log.Count("delayed messages cannot be appended"), log.String())
	})
}

func TestWaitForADeadMemberIsLogged(t *testing.T) {
	log := testlog.Default(t)
	network := zk.NewMemoryNetwork()
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Network: network}, func(ctx context.Context, t *testing.T, c *mq.Cluster, client *mq.Client) {
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 1}))
		doomed, err := mq.Connect(ctx, mq.ClientConfig{Seeds: c.Addrs(), Network: network.Host("doomed"), ClientID: "doomed", Logger: slog.New(slog.DiscardHandler)})
		require.NoError(t, err)
		defer doomed.Close()

		ctx, cancel := context.WithCancel(ctx)
		s := &heldUpStage{T: t, ctx: ctx, client: doomed}
		defer s.work.Wait()
		defer cancel()
		cfg := mq.ConsumerConfig{Group: "g", SessionTimeout: 45 * time.Second}
		s.handle(cfg, s.hang)

		network.Partition("doomed", "mq-1")
		testwait.Sleep(10 * time.Second)
		require.Empty(t, log.String(), "nobody waits yet")

		s.client = client
		s.handle(cfg, s.hang)
		require.Regexp(t, "stopped its heartbeats.*group=g.*client=doomed.*cure=", log.Take())

		s.handle(cfg, s.hang)
		testwait.Sleep(time.Minute)
		require.Empty(t, log.String(), "the line comes once, and never for a live member")
	})
}

func TestNodeWithALoggerLogsNowhereElse(t *testing.T) {
	defaultLog := testlog.Default(t)
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		var log testlog.Buffer
		network := zk.NewMemoryNetwork()
		nodes := make([]*mq.Node, 3)
		var starts errgroup.Group
		for i := range nodes {
			starts.Go(func() (err error) {
				nodes[i], err = mq.StartNode(ctx, mq.NodeConfig{ID: int32(i + 1), Hosts: []string{"a", "b", "c"}, Network: network, Logger: log.Logger()})
				return err
			})
		}
		require.NoError(t, starts.Wait())
		defer nodes[0].Close()

		require.NoError(t, nodes[1].Close())
		require.NoError(t, nodes[2].Close())
		testwait.Sleep(40 * time.Second)
		require.Contains(t, log.String(), "no leader yet")
		require.Empty(t, defaultLog.String())
	})
}

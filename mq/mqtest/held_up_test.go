package mqtest_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// stallStage is a cluster of two brokers and a client, both without a Logger. The topic t has one record, and broker 1
// leads its only partition.
type stallStage struct {
	*testing.T
	ctx     context.Context
	cluster *mqtest.Cluster
	client  *mq.Client
	work    sync.WaitGroup
}

// refuse fails all requests of a type.
func (s *stallStage) refuse(key kmsg.Key, code mq.Error) {
	s.cluster.Inject(key, mqtest.Fault{Err: code, Times: mqtest.Always})
}

func (s *stallStage) producer(cfg mq.ProducerConfig) *mq.Producer {
	p, err := s.client.NewProducer(cfg)
	require.NoError(s, err)
	return p
}

// consume handles t in the background, in the group g.
func (s *stallStage) consume() {
	c, err := s.client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}})
	require.NoError(s, err)
	s.work.Go(func() { _ = c.Handle(s.ctx, mq.HandleConfig{}, func(context.Context, *mq.Record) error { return nil }) })
}

// process copies t to itself in the background, in transactions.
func (s *stallStage) process(ctx context.Context) {
	c, err := s.client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}, Isolation: mq.ReadCommitted})
	require.NoError(s, err)
	p := s.producer(mq.ProducerConfig{TransactionalID: "billing"})
	s.work.Go(func() {
		_ = p.Process(ctx, c, func(tx *mq.Transaction, _ *mq.Record) error { return tx.Send(&mq.Record{Topic: "t"}) })
	})
}

// receive sends jobs to a queue, and receives them in the background with a handler that ignores its context.
func (s *stallStage) receive(cfg mq.QueueConfig, jobs int) {
	q, err := s.client.NewQueue(cfg)
	require.NoError(s, err)
	for range jobs {
		require.NoError(s, q.Send(s.ctx, &mq.Message{}))
	}
	s.work.Go(func() {
		_ = q.Receive(s.ctx, func(context.Context, *mq.Message) error {
			<-s.ctx.Done()
			return nil
		})
	})
}

// stalls has, by the pattern of its warning, each fault that holds up work.
var stalls = map[string]func(s *stallStage){
	"a request keeps failing.*NOT_CONTROLLER": func(s *stallStage) {
		s.refuse(kmsg.CreateTopics, mq.ErrNotController)
		s.work.Go(func() { _ = s.client.CreateTopic(s.ctx, mq.TopicSpec{Name: "u"}) })
	},
	"a partition is stalled.*t/0.*STORAGE": func(s *stallStage) {
		s.cluster.Inject(kmsg.Fetch, mqtest.Fault{Topic: "t", Err: mq.ErrKafkaStorageError, Times: mqtest.Always})
		s.consume()
	},
	"the group is stalled.*UNSTABLE": func(s *stallStage) {
		s.cluster.Inject(kmsg.OffsetFetch, mqtest.Fault{Topic: "t", Err: mq.ErrUnstableOffsetCommit, Times: mqtest.Always})
		s.consume()
	},
	`an offset is not committed.*group=g.*\n.*commits keep failing`: func(s *stallStage) {
		s.refuse(kmsg.OffsetCommit, mq.ErrUnknownTopicID)
		s.consume()
	},
	"waiting for a partition.*t/7": func(s *stallStage) {
		p := s.producer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner, UnknownTopicTimeout: 7 * time.Second})
		require.Error(s, p.SendSync(s.ctx, &mq.Record{Topic: "t", Partition: 7}))
	},
	"transactions keep being aborted.*billing": func(s *stallStage) {
		s.refuse(kmsg.Produce, mq.ErrTransactionAbortable)
		s.process(s.ctx)
	},
	"partitions wait for their committed offsets.*group g": func(s *stallStage) {
		ctx, cancel := context.WithCancel(s.ctx)
		s.cluster.Inject(kmsg.EndTxn, mqtest.Fault{Handle: func(*mqtest.Request) kmsg.Response {
			s.cluster.Inject(kmsg.OffsetFetch, mqtest.Fault{Topic: "t", Err: mq.ErrUnstableOffsetCommit, Times: mqtest.Always})
			s.cluster.Inject(kmsg.EndTxn, mqtest.Fault{Drop: true, Times: mqtest.Always, Optional: true})
			cancel() // the commit's outcome stays unknown
			return nil
		}})
		s.process(ctx)
	},
	"over its quota.*mq-1": func(s *stallStage) {
		s.cluster.Inject(kmsg.Produce, mqtest.Fault{Handle: func(r *mqtest.Request) kmsg.Response {
			resp := r.Serve().(*kmsg.ProduceResponse)
			resp.ThrottleMillis = 6000
			return resp
		}})
		require.NoError(s, s.producer(mq.ProducerConfig{}).SendSync(s.ctx, &mq.Record{Topic: "t"}))
	},
	"a receiver is stalled.*queue mail.*LOAD_IN_PROGRESS": func(s *stallStage) {
		s.refuse(kmsg.ShareGroupHeartbeat, mq.ErrCoordinatorLoadInProgress)
		s.receive(mq.JobQueue("mail"), 1)
	},
	"a receiver is stalled.*queue mail.*broker [12]": func(s *stallStage) {
		s.cluster.Inject(kmsg.ShareFetch, mqtest.Fault{Drop: true, Times: mqtest.Always})
		s.receive(mq.JobQueue("mail"), 1)
	},
	"a receiver is stalled.*queue mail.*STORAGE": func(s *stallStage) {
		s.cluster.Inject(kmsg.ShareFetch, mqtest.Fault{Topic: "mail", Err: mq.ErrKafkaStorageError, Times: mqtest.Always})
		s.receive(mq.JobQueue("mail"), 1)
	},
	"a receiver waits.*max.share.sessions.*queue=mail": func(s *stallStage) {
		s.refuse(kmsg.ShareFetch, mq.ErrShareSessionLimitReached)
		s.receive(mq.JobQueue("mail"), 1)
	},
	"too many handlers hang.*queue=mail": func(s *stallStage) {
		cfg := mq.JobQueue("mail")
		cfg.Concurrency = 60
		cfg.HandlerTimeout = time.Second
		s.receive(cfg, 120)
	},
	"a relay cannot connect.*t: .*EOF": func(s *stallStage) {
		relay, err := s.client.OpenRelay(s.ctx, "t")
		require.NoError(s, err)
		s.cluster.Inject(mqtest.Relay, mqtest.Fault{Drop: true, Times: mqtest.Always})
		s.work.Go(func() {
			_, _ = relay.Subscribe(s.ctx, mq.SubscriptionConfig{}, func(context.Context, *mq.Message) error { return nil })
		})
	},
	"replicas cannot fetch from their leader": func(s *stallStage) {
		s.cluster.Network.Partition("mq-1", "mq-2")
	},
	"waits for the ZooKeeper session of an earlier process": func(s *stallStage) {
		twin := mq.Config{BrokerID: 1, Zookeeper: s.cluster.Ensemble().ClientConfig(), Network: s.cluster.Network, Listeners: []mq.Listener{{Address: "twin:9092"}}}
		twin.ZookeeperSessionTimeout = 10 * time.Second
		_, err := mq.StartBroker(s.ctx, twin)
		require.Error(s, err)
	},
	"Ready waits": func(s *stallStage) {
		s.cluster.Isolate(2)
		time.Sleep(5 * time.Second)
		s.work.Go(func() { _ = s.cluster.Ready(s.ctx) })
	},
	"SpreadPartitions waits": func(s *stallStage) {
		require.NoError(s, s.client.CreateTopic(s.ctx, mq.TopicSpec{Name: "u", Assignment: [][]int32{{1}, {1}, {1}, {1}}}))
		s.cluster.Network.Partition("mq-1", "mq-2")
		s.work.Go(func() { _, _ = s.client.SpreadPartitions(s.ctx) })
	},
}

func onStallStage(t *testing.T, story func(s *stallStage)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 2, Servers: 1, Logger: loglimit.OrDefault(nil)})
		s := &stallStage{T: t, ctx: ctx, cluster: cluster, client: cluster.Connect()}
		defer s.work.Wait()
		defer cluster.Heal()
		defer cancel()
		require.NoError(t, s.client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Assignment: [][]int32{{1, 2}}}))
		cluster.Produce("t", "tea")
		story(s)
	})
}

func TestStallsAreLoggedWithTheirCure(t *testing.T) {
	for want, stall := range stalls {
		t.Run(want, func(t *testing.T) {
			log := testlog.Default(t)
			onStallStage(t, func(s *stallStage) {
				require.Empty(s, log.String())

				stall(s)
				time.Sleep(70 * time.Second)
				require.Regexp(s, want+".* cure=", log.String())
				require.Equal(s, log.Count("\n"), log.Count(" cure="), log.String())
			})
		})
	}
}

// Broker 1 fails all fetches, and leads twice for a short time. In between, broker 2 serves the receiver.
func TestLeaderThatReturnsIsNoStall(t *testing.T) {
	log := testlog.Default(t)
	onStallStage(t, func(s *stallStage) {
		require.NoError(s, s.client.CreateTopic(s.ctx, mq.TopicSpec{Name: "mail", Assignment: [][]int32{{1, 2}}}))
		s.cluster.Inject(kmsg.ShareFetch, mqtest.Fault{Broker: 1, Drop: true, Times: mqtest.Always})
		s.receive(mq.QueueConfig{Name: "mail", Topic: "mail"}, 0)
		time.Sleep(time.Second)
		s.cluster.MoveLeader("mail", 0, 2)
		time.Sleep(10 * time.Second)

		s.cluster.MoveLeader("mail", 0, 1)
		time.Sleep(2 * time.Second)
		require.NotContains(s, log.String(), "stalled")
		time.Sleep(10 * time.Second)
		require.Contains(s, log.String(), "a receiver is stalled")
	})
}

func TestStartThatKeepsLosingItsSessionIsLogged(t *testing.T) {
	log := testlog.Default(t)
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		e.Inject(zktest.Create, zktest.Fault{Expire: true, Times: zktest.Always})
		time.AfterFunc(20*time.Second, e.Heal)

		broker, err := mq.StartBroker(t.Context(), mq.Config{BrokerID: 1, Zookeeper: e.ClientConfig(), Network: e.Memory, Listeners: []mq.Listener{{Address: "mq-1:9092"}}})
		require.NoError(t, err)
		require.NoError(t, broker.Close())
		require.Regexp(t, "keeps losing its ZooKeeper session.*cure=", log.String())
	})
}

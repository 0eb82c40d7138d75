//go:build integration

package open_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/blackbox/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// These tests show that a topic keeps the jobs of a sender which has outlived the deletion of its queue (R38).

// waysToSend send a job of each of two priorities.
var waysToSend = map[string]func(t *keepTest, sender *mq.Queue){
	"Send": func(t *keepTest, sender *mq.Queue) {
		require.NoError(t, sender.Send(t.ctx, &mq.Message{}, &mq.Message{Priority: 1}))
	},
	"Send with a delay": func(t *keepTest, sender *mq.Queue) {
		require.NoError(t, sender.Send(t.ctx, &mq.Message{Delay: time.Second}, &mq.Message{Priority: 1, Delay: time.Second}))
		t.pass(time.Minute)
	},
	"SendIn": func(t *keepTest, sender *mq.Queue) {
		producer := harness.TxnProducer(t.T, t.client)
		defer producer.Close()
		require.NoError(t, producer.Transact(t.ctx, func(tx *mq.Transaction) error {
			return sender.SendIn(tx, &mq.Message{}, &mq.Message{Priority: 1})
		}))
		// A marker that is written only after a restart would begin the retention anew.
		for _, topic := range []string{"mail", "mail.priority1"} {
			for partition := range harness.Must(t.client.ListOffsets(t.ctx, topic, mq.OffsetLatest)) {
				testwait.Until(t, "each job has its marker", func() bool {
					return harness.Must(t.client.ListOffsets(t.ctx, topic, mq.OffsetLatest))[partition].Offset%2 == 0
				})
			}
		}
	},
}

func TestSenderOutlivesTheDeletionOfItsQueue(t *testing.T) {
	mailers := renamedJobQueue("mailers", "mail")
	mailers.Priorities = 2
	audit := mq.EventQueue("audit", "mail")
	audit.Priorities = 2
	for way, send := range waysToSend {
		for place, at := range keepAddresses {
			for _, wasLast := range []bool{false, true} {
				t.Run(fmt.Sprint(way, " ", place, " ", wasLast), func(t *testing.T) {
					withService(t, at.address, at.options, func(t *keepTest) {
						t.create("mail")
						if !wasLast {
							t.declare(audit)
						}
						sender := t.queue(mailers)
						send(t, sender)
						harness.Must(t.queue(mailers).Delete(t.ctx))
						require.Empty(t, t.setting("mail", "queue.awaited"))

						send(t, sender)
						require.NoError(t, sender.Close())
						if !wasLast {
							require.Equal(t, 4, t.work(audit))
						}
						t.outlastRetention()
						require.Equal(t, 4, t.work(mailers))
						require.Zero(t, t.left("mail")+t.left("mail.priority1"))
					})
				})
			}
		}
	}
}

func TestSenderOutlivesTheDeletionOfItsDeclaredQueue(t *testing.T) {
	mailers := renamedJobQueue("mailers", "mail")
	mailers.Priorities = 2
	for way, send := range waysToSend {
		t.Run(way, func(t *testing.T) {
			withService(t, "file:", "", func(t *keepTest) {
				t.create("mail")
				t.declare(mailers)
				sender := t.queue(mailers)
				send(t, sender)
				harness.Must(t.queue(mailers).Delete(t.ctx))

				send(t, sender)
				t.outlastRetention()
				require.Equal(t, 4, t.work(mailers))
			})
		})
	}
}

func TestSenderOutlivesTheDeletionOfAllDeclaredQueues(t *testing.T) {
	withService(t, "file:", "", func(t *keepTest) {
		mailers := renamedJobQueue("mailers", "mail")
		audit := mq.EventQueue("audit", "mail")
		t.create("mail")
		t.declare(audit)
		t.declare(mailers)
		sender := t.queue(mailers)
		require.NoError(t, sender.Send(t.ctx, &mq.Message{}))
		harness.Must(t.queue(mailers).Delete(t.ctx))

		require.NoError(t, sender.Send(t.ctx, &mq.Message{}))
		require.NotZero(t, t.log.Count("has restored its topic's settings"))
		harness.Must(t.queue(audit).Delete(t.ctx))
		t.outlastRetention()
		require.Equal(t, 2, t.work(mailers))
	})
}

func TestSendersRestoreOneTopicAtOnce(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		operator := connectService(ctx, t, cluster)
		operator.create("mail")
		names := []string{"a", "b", "c"}
		var senders []*mq.Queue
		for _, name := range names {
			senders = append(senders, connectService(ctx, t, cluster).queue(renamedJobQueue(name, "mail")))
		}

		for range 20 {
			began := time.Now()
			var sends errgroup.Group
			for _, sender := range senders {
				sends.Go(func() error { return sender.Send(ctx, &mq.Message{}) })
			}
			require.NoError(t, sends.Wait())
			require.Less(t, time.Since(began), time.Second, "virtual time")
			require.Equal(t, "a,b,c", operator.setting("mail", "queue.awaited"))
			for _, name := range names {
				harness.Must(operator.queue(renamedJobQueue(name, "mail")).Delete(ctx))
			}
		}
	})
}

func TestSendersRestoreNothingOnABrokerThatLags(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		network := zk.NewMemoryNetwork()
		log := new(testlog.Buffer)
		cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 3, Servers: 1, Network: network, Logger: log.Logger()})
		network.Delay("mq-2", "zk-1", 20*time.Millisecond)
		var services []*keepTest
		for range 6 {
			services = append(services, connectService(ctx, t, cluster))
		}

		for i := range 12 {
			topic := fmt.Sprint("mail", i)
			services[0].create(topic)
			var sends errgroup.Group
			for _, service := range services {
				sender := service.queue(renamedJobQueue("send-"+topic, topic))
				sends.Go(func() error { return sender.Send(ctx, &mq.Message{}) })
				testwait.Sleep(10 * time.Millisecond)
			}
			require.NoError(t, sends.Wait())
		}
		require.Zero(t, log.Count("has restored"))
	})
}

func TestSenderOutlivesADeletionByAnotherClient(t *testing.T) {
	mailers := renamedJobQueue("mailers", "mail")
	for name, remove := range map[string]func(operator *keepTest){
		"the queue": func(operator *keepTest) { harness.Must(operator.queue(mailers).Delete(operator.ctx)) },
		"its group": func(operator *keepTest) {
			operator.declare(mq.QueueConfig{Name: "mailers", Topic: "mail"})
			require.NoError(operator, operator.client.DeleteGroups(operator.ctx, "mailers"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
				cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 3})
				service := connectService(ctx, t, cluster)
				operator := connectService(ctx, t, cluster)
				operator.create("mail")
				operator.declare(mq.QueueConfig{Name: "audit", Topic: "mail"})
				sender := service.queue(mailers)
				for range 10 {
					require.NoError(t, sender.Send(ctx, &mq.Message{}))
					require.Equal(t, "mailers", operator.setting("mail", "queue.awaited"))
					remove(operator)
					require.Empty(t, operator.setting("mail", "queue.awaited"))
				}
			})
		})
	}
}

func TestSenderRestoresWhatASenderWithFewerPrioritiesLeaves(t *testing.T) {
	withService(t, "file:", "", func(t *keepTest) {
		t.create("mail")
		mailers := renamedJobQueue("mailers", "mail")
		urgent := mailers
		urgent.Priorities = 2
		sender := t.queue(urgent)
		require.NoError(t, sender.Send(t.ctx, &mq.Message{}))
		harness.Must(t.queue(urgent).Delete(t.ctx))

		t.send(mailers, &mq.Message{})
		require.NoError(t, sender.Send(t.ctx, &mq.Message{Priority: 1}))
		t.outlastRetention()
		require.Equal(t, 3, t.work(urgent))
	})
}

func TestSenderIsDeletedDuringItsFirstSend(t *testing.T) {
	mailers := renamedJobQueue("mailers", "mail")
	for start := range time.Duration(30) {
		harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
			network := zk.NewMemoryNetwork()
			cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 1, Servers: 1, Network: network})
			network.Delay("service", "mq-1", time.Millisecond/2)
			client := harness.Must(cluster.ConnectWith(ctx, mq.ClientConfig{Network: network.Host("service")}))
			service := &keepTest{T: t, ctx: ctx, client: client}
			service.create("mail")
			service.declare(mq.QueueConfig{Name: "audit", Topic: "mail"})
			harness.Must(service.queue(mailers).Delete(ctx)) // opens the connections

			sender := service.queue(mailers)
			var deletion errgroup.Group
			deletion.Go(func() error {
				service.pass(15 * time.Millisecond)
				_, err := sender.Delete(ctx)
				return err
			})
			service.pass(start * time.Millisecond)
			require.NoError(t, sender.Send(ctx, &mq.Message{}))
			require.NoError(t, deletion.Wait())

			require.NoError(t, sender.Send(ctx, &mq.Message{}))
			require.Equal(t, "mailers", service.setting("mail", "queue.awaited"), "the first Send began after %d ms", start)
		})
	}
}

func TestSenderRestoresNothingWithoutAlterConfigs(t *testing.T) {
	harness.WithSecured(t, 1, mq.SASLConfig{}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
		mailers := renamedJobQueue("mailers", "mail")
		admin := &keepTest{T: t, ctx: ctx, client: s.Admin}
		admin.create("mail")
		admin.send(mailers, &mq.Message{})
		s.Allow("alice", mq.ACLWrite, mq.ACLTopic, "mail")
		s.Allow("alice", mq.ACLDescribeConfigs, mq.ACLTopic, "mail")
		sender := harness.Must(s.As("alice").NewQueue(mailers))
		require.NoError(t, sender.Send(ctx, &mq.Message{}))
		harness.Must(admin.queue(mailers).Delete(ctx))

		require.NoError(t, sender.Send(ctx, &mq.Message{}))
		require.Empty(t, admin.setting("mail", "queue.keep.unfinished"))
		require.NotZero(t, s.Log.Count("may lose the jobs"))

		s.Allow("alice", mq.ACLAlterConfigs, mq.ACLTopic, "mail")
		require.NoError(t, sender.Send(ctx, &mq.Message{}))
		require.Equal(t, "true", admin.setting("mail", "queue.keep.unfinished"))
	})
}

func TestSenderNeedsNoAlterConfigsBesideADeclaredJobQueue(t *testing.T) {
	harness.WithSecured(t, 1, mq.SASLConfig{}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
		admin := &keepTest{T: t, ctx: ctx, client: s.Admin}
		admin.declare(renamedJobQueue("shipping", "orders"))
		s.Allow("alice", mq.ACLWrite, mq.ACLTopic, "orders")
		s.Allow("alice", mq.ACLDescribeConfigs, mq.ACLTopic, "orders")

		alice := &keepTest{T: t, ctx: ctx, client: s.As("alice")}
		alice.send(renamedJobQueue("publisher", "orders"), &mq.Message{})
		require.Equal(t, "(ended),shipping", admin.setting("orders", "queue.awaited"))
		require.Zero(t, s.Log.Count("may lose the jobs"))
	})
}

func TestSenderOfADeletedQueueGoesOnWithoutZookeeper(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		network := zk.NewMemoryNetwork()
		log := new(testlog.Buffer)
		cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 1, Servers: 1, Network: network, Logger: log.Logger()})
		service := connectService(ctx, t, cluster)
		service.create("mail")
		mailers := renamedJobQueue("mailers", "mail")
		sender := service.queue(mailers)
		require.NoError(t, sender.Send(ctx, &mq.Message{}))
		harness.Must(service.queue(mailers).Delete(ctx))
		service.create("sms")
		texters := renamedJobQueue("texters", "sms")
		later := service.queue(texters)
		require.NoError(t, later.Send(ctx, &mq.Message{}))
		harness.Must(service.queue(texters).Delete(ctx))

		network.Partition("mq-1", "zk-1")
		began := time.Now()
		for range 100 {
			require.NoError(t, sender.Send(ctx, &mq.Message{}))
		}
		require.Less(t, time.Since(began), 5*time.Second, "virtual time")
		require.NotZero(t, log.Count("may lose the jobs of a deleted JobQueue"))
		require.NoError(t, later.Send(ctx, &mq.Message{}))
		require.NotZero(t, log.Count("topic=sms queue=texters code="))

		network.Heal()
		service.pass(time.Minute)
		require.NoError(t, sender.Send(ctx, &mq.Message{}))
		require.Equal(t, "mailers", service.setting("mail", "queue.awaited"))
		require.Equal(t, 102, service.left("mail"))
	})
}

func TestLastJobOfAnOutageIsKept(t *testing.T) {
	mailers := renamedJobQueue("mailers", "mail")
	harness.InBubble(t, 24*time.Hour, func(ctx context.Context, t *testing.T) {
		network := zk.NewMemoryNetwork()
		cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 1, Servers: 1, Network: network})
		service := connectService(ctx, t, cluster)
		service.create("mail")
		audit := mq.EventQueue("audit", "mail")
		service.declare(audit)
		sender := service.queue(mailers)

		for range 3 {
			require.NoError(t, sender.Send(ctx, &mq.Message{}))
			harness.Must(service.queue(mailers).Delete(ctx))
			network.Partition("mq-1", "zk-1")
			require.NoError(t, sender.Send(ctx, &mq.Message{}))
			service.pass(time.Minute)
			network.Heal()
			service.pass(time.Minute)
			require.Equal(t, "mailers", service.setting("mail", "queue.awaited"))
		}
		require.Equal(t, 6, service.work(audit))
		service.pass(time.Hour)
		require.Equal(t, 6, service.left("mail"))

		harness.Must(service.queue(mailers).Delete(ctx))
		service.pass(time.Hour)
		require.Empty(t, service.setting("mail", "queue.awaited"), "the broker has stopped retrying")
		require.Zero(t, service.left("mail"))
	})
}

// outlivingSenders creates n topics, and returns for each a sender whose queue, "send-" and the topic, is deleted.
func (t *keepTest) outlivingSenders(n int) map[string]*mq.Queue {
	senders := map[string]*mq.Queue{}
	for i := range n {
		topic := fmt.Sprint("mail", i)
		t.create(topic)
		cfg := renamedJobQueue("send-"+topic, topic)
		senders[topic] = t.queue(cfg)
		require.NoError(t, senders[topic].Send(t.ctx, &mq.Message{}))
		harness.Must(t.queue(cfg).Delete(t.ctx))
	}
	return senders
}

func TestOutageDelaysManySendersOnce(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		network := zk.NewMemoryNetwork()
		cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 1, Servers: 1, Network: network})
		service := connectService(ctx, t, cluster)
		senders := service.outlivingSenders(30)

		network.Partition("mq-1", "zk-1")
		began := time.Now()
		for _, sender := range senders {
			require.NoError(t, sender.Send(ctx, &mq.Message{}))
		}
		require.Less(t, time.Since(began), 3*time.Second, "virtual time")

		network.Heal()
		service.pass(time.Minute)
		for topic := range senders {
			require.Equal(t, "send-"+topic, service.setting(topic, "queue.awaited"))
		}
	})
}

func TestRestoresOutlastASecondOutage(t *testing.T) {
	for _, between := range []time.Duration{20, 120, 220, 320} { // some outages begin during a write
		harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
			network := zk.NewMemoryNetwork()
			log := new(testlog.Buffer)
			cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 1, Servers: 3, Network: network, Logger: log.Logger()})
			service := connectService(ctx, t, cluster)
			senders := service.outlivingSenders(10)
			breakQuorum := func() {
				network.Partition("zk-1", "zk-2")
				network.Partition("zk-1", "zk-3")
				network.Partition("zk-2", "zk-3")
			}

			breakQuorum()
			for _, sender := range senders {
				require.NoError(t, sender.Send(ctx, &mq.Message{}))
			}
			network.Heal()
			for _, server := range []string{"zk-1", "zk-2", "zk-3"} {
				network.Delay("mq-1", server, 50*time.Millisecond)
			}
			testwait.Until(t, "the first restore", func() bool { return log.Count("has restored its") > 0 })
			service.pass(between * time.Millisecond)

			breakQuorum()
			service.pass(45 * time.Second)
			network.Heal()
			service.pass(time.Minute)
			for topic := range senders {
				require.Equal(t, "send-"+topic, service.setting(topic, "queue.awaited"))
			}
		})
	}
}

func TestUnreadableSettingsDelayNoOtherTopicsRestore(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		log := new(testlog.Buffer)
		cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 1, Servers: 1, Logger: log.Logger()})
		service := connectService(ctx, t, cluster)
		var senders []*mq.Queue
		for _, topic := range []string{"bad", "mail"} {
			service.create(topic)
			cfg := renamedJobQueue("send-"+topic, topic)
			sender := service.queue(cfg)
			require.NoError(t, sender.Send(ctx, &mq.Message{}))
			harness.Must(service.queue(cfg).Delete(ctx))
			senders = append(senders, sender)
		}
		znodes := harness.Must(zk.Connect(ctx, cluster.ZookeeperConfig()))
		defer znodes.Close()
		harness.Must(znodes.Set(ctx, "/config/topics/bad", []byte("{oops"), -1))

		for _, sender := range senders {
			require.NoError(t, sender.Send(ctx, &mq.Message{}))
		}
		require.Equal(t, "send-mail", service.setting("mail", "queue.awaited"))
		require.NotZero(t, log.Count("topic=bad queue=send-bad code="))
		require.Zero(t, log.Count("ZooKeeper does not respond"))
	})
}

func TestLateRestoreSparesANewTopicOfTheSameName(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		network := zk.NewMemoryNetwork()
		log := new(testlog.Buffer)
		cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 3, Servers: 1, Network: network, Logger: log.Logger()})
		service := connectService(ctx, t, cluster)
		require.NoError(t, service.client.CreateTopic(ctx, mq.TopicSpec{Name: "mail", Assignment: [][]int32{{3}}}))
		mailers := renamedJobQueue("mailers", "mail")
		sender := service.queue(mailers)
		require.NoError(t, sender.Send(ctx, &mq.Message{}))
		harness.Must(service.queue(mailers).Delete(ctx))

		network.Partition("mq-3", "zk-1")
		require.NoError(t, sender.Send(ctx, &mq.Message{}))
		require.NotZero(t, log.Count("may lose the jobs"))
		service.pass(time.Minute)
		require.NoError(t, service.client.DeleteTopics(ctx, "mail"))
		require.NoError(t, service.client.CreateTopic(ctx, mq.TopicSpec{Name: "mail", Partitions: 1, Replicas: 2}))

		network.Heal()
		service.pass(time.Minute)
		require.Empty(t, service.setting("mail", "queue.keep.unfinished"))
	})
}

func TestOtherSendersLeaveADeletedQueueDeleted(t *testing.T) {
	withService(t, "mem:", "", func(t *keepTest) {
		t.create("mail")
		mailers := t.queue(renamedJobQueue("mailers", "mail"))
		events := t.queue(mq.EventQueue("publisher", "mail"))
		producer := harness.TxnProducer(t.T, t.client)
		sendIn := func(q *mq.Queue) error {
			return producer.Transact(t.ctx, func(tx *mq.Transaction) error { return q.SendIn(tx, &mq.Message{}) })
		}
		require.NoError(t, sendIn(mailers))
		require.NoError(t, events.Send(t.ctx, &mq.Message{}))
		harness.Must(t.queue(renamedJobQueue("mailers", "mail")).Delete(t.ctx))

		require.NoError(t, events.Send(t.ctx, &mq.Message{}))
		require.NoError(t, sendIn(events))
		require.Empty(t, t.setting("mail", "queue.keep.unfinished"))
		require.Empty(t, t.setting("mail", "queue.awaited"))
	})
}

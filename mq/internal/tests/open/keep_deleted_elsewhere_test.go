//go:build integration

package open_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// These tests show that a running sender declares its queue again after another client has deleted it (R44).

// withTwoClients runs fn with two clients of a cluster in memory.
func withTwoClients(t *testing.T, cfg mq.ClusterConfig, fn func(cluster *mqtest.Cluster, admin, service *keepTest)) {
	harness.InBubble(t, keepDay, func(ctx context.Context, t *testing.T) {
		cfg.Servers = 1
		cluster := mqtest.Start(t, cfg)
		fn(cluster, &keepTest{T: t, ctx: ctx, client: cluster.Connect()}, &keepTest{T: t, ctx: ctx, client: cluster.Connect()})
	})
}

var briefRetention = mq.ClusterConfig{Brokers: 1, Broker: mq.Config{LogRetention: time.Minute}}

// sendsInHandle is the way to send of a handler of Transaction.Handle, whose records are held back until it returns.
func sendsInHandle(t *keepTest, sender *mq.Queue) {
	t.publish("orders", 1)
	consumer := harness.Must(t.client.NewConsumer(mq.ConsumerConfig{Group: "shop", Topics: []string{"orders"}}))
	defer consumer.Close()
	producer := harness.TxnProducer(t.T, t.client)
	defer producer.Close()
	require.NoError(t, producer.Transact(t.ctx, func(tx *mq.Transaction) error {
		return tx.Handle(consumer, mq.HandleConfig{}, func(context.Context, *mq.Record) error {
			return sender.SendIn(tx, &mq.Message{})
		})
	}))
}

func TestHookedAndHeldSendsOutliveTheDeletion(t *testing.T) {
	ignoreSend := func(context.Context, *mq.Operation) func(error) { return nil }
	plainSend := func(t *keepTest, sender *mq.Queue) { require.NoError(t, sender.Send(t.ctx, &mq.Message{})) }
	for _, send := range []func(*keepTest, *mq.Queue){plainSend, sendsInHandle} {
		withTwoClients(t, briefRetention, func(cluster *mqtest.Cluster, admin, service *keepTest) {
			service.client = harness.Must(cluster.ConnectWith(service.ctx, mq.ClientConfig{OnSend: ignoreSend}))
			defer service.client.Close()
			mailers := renamedJobQueue("mailers", "mail")
			admin.create("orders")
			admin.declare(mq.EventQueue("audit", "mail"))
			sender := service.queue(mailers)
			plainSend(service, sender)
			harness.Must(admin.queue(mailers).Delete(admin.ctx))

			send(service, sender)
			require.Equal(t, 2, admin.work(mq.EventQueue("audit", "mail")))
			admin.pass(time.Hour)
			require.Equal(t, 2, admin.work(mailers))
		})
	}
}

func TestSenderOfAnotherClientOutlivesTheDeletion(t *testing.T) {
	beginnings := map[string]func(admin *keepTest, mail mq.QueueConfig){
		"only sent to": func(*keepTest, mq.QueueConfig) {},
		"declared":     func(admin *keepTest, mail mq.QueueConfig) { admin.declare(mail) },
		"prepared":     func(admin *keepTest, mail mq.QueueConfig) { admin.create("mail") },
	}
	for way, send := range waysToSend {
		for beginning, begin := range beginnings {
			for _, mail := range []mq.QueueConfig{mq.JobQueue("mail"), renamedJobQueue("mailers", "mail")} {
				t.Run(fmt.Sprint(way, " ", beginning, " ", mail.Name), func(t *testing.T) {
					withTwoClients(t, briefRetention, func(_ *mqtest.Cluster, admin, service *keepTest) {
						mail.Priorities = 2
						audit := mq.EventQueue("audit", "mail")
						begin(admin, mail)
						sender := service.queue(mail)
						send(service, sender)
						admin.declare(audit)
						harness.Must(admin.queue(mail).Delete(admin.ctx))
						require.Equal(t, 2, admin.work(audit))
						admin.pass(time.Hour)
						require.Zero(t, admin.left("mail")+admin.left("mail.priority1"), "an idle sender holds nothing")

						send(service, sender)
						require.NoError(t, sender.Close())
						require.Equal(t, 2, admin.work(audit))
						admin.pass(time.Hour)
						require.Equal(t, 2, admin.work(mail))
					})
				})
			}
		}
	}
}

func TestJobsAfterADeletionAreNotFreedWithFinishedEvents(t *testing.T) {
	for _, brokers := range []int{1, 3} {
		harness.InBubble(t, keepDay, func(ctx context.Context, t *testing.T) {
			cluster := harness.Must(mq.StartCluster(ctx, mq.ClusterConfig{Brokers: brokers}))
			defer cluster.Close()
			admin, service := connectService(ctx, t, cluster), connectService(ctx, t, cluster)
			defer admin.client.Close()
			defer service.client.Close()
			mail, audit := mq.JobQueue("mail"), mq.EventQueue("audit", "mail")
			admin.declare(mail)
			admin.declare(audit)
			sender := service.queue(mail)
			require.NoError(t, sender.Send(ctx, &mq.Message{}))
			harness.Must(admin.queue(mail).Delete(ctx))

			for range 40 {
				require.NoError(t, sender.Send(ctx, &mq.Message{Key: []byte("ann"), Value: harness.Noise(100_000)}))
			}
			require.Equal(t, 41, admin.work(audit))
			admin.pass(10 * time.Minute)
			require.GreaterOrEqual(t, admin.work(mail), 40)
		})
	}
}

func TestAnotherJobQueueTakesNoJobAfterADeletion(t *testing.T) {
	deletions := map[string]func(admin *keepTest, cfg mq.QueueConfig){
		"queue": func(admin *keepTest, cfg mq.QueueConfig) { harness.Must(admin.queue(cfg).Delete(admin.ctx)) },
		"group": func(admin *keepTest, cfg mq.QueueConfig) {
			require.NoError(admin, admin.client.DeleteGroups(admin.ctx, cfg.Name))
		},
	}
	for name, remove := range deletions {
		t.Run(name, func(t *testing.T) {
			withTwoClients(t, mq.ClusterConfig{Brokers: 1}, func(_ *mqtest.Cluster, admin, service *keepTest) {
				mailers, archivers := renamedJobQueue("mailers", "mail"), renamedJobQueue("archivers", "mail")
				admin.declare(archivers)
				sender := service.queue(mailers)
				require.NoError(t, sender.Send(service.ctx, &mq.Message{}))
				remove(admin, mailers)

				require.NoError(t, sender.Send(service.ctx, &mq.Message{}))
				require.Equal(t, 2, admin.work(archivers))
				admin.pass(time.Hour)
				require.Equal(t, 2, admin.work(mailers))
			})
		})
	}
}

func TestSendersWindowOutlivesADeletion(t *testing.T) {
	for _, cfg := range []mq.QueueConfig{renamedJobQueue("mailers", "mail"), mq.EventQueue("mailers", "mail")} {
		withTwoClients(t, mq.ClusterConfig{Brokers: 1}, func(_ *mqtest.Cluster, admin, service *keepTest) {
			admin.declare(mq.EventQueue("audit", "mail"))
			once := cfg
			once.DuplicateWindow = time.Hour
			sender := service.queue(once)
			require.NoError(t, sender.Send(service.ctx, &mq.Message{ID: "welcome"}))
			harness.Must(admin.queue(cfg).Delete(admin.ctx))

			require.NoError(t, sender.Send(service.ctx, &mq.Message{ID: "welcome"}))
			require.Equal(t, 1, admin.work(cfg))
		})
	}
}

// The delayed jobs of all queues share their batches.
func TestTransactionDeclaresOnlyItsDeletedQueuesAgain(t *testing.T) {
	withTwoClients(t, briefRetention, func(_ *mqtest.Cluster, admin, service *keepTest) {
		audit := mq.EventQueue("audit", "mail")
		admin.declare(audit)
		var senders []*mq.Queue
		for _, name := range []string{"kept", "deleted, 100%", "idle"} {
			cfg := renamedJobQueue(name, "mail")
			cfg.DeadLetters = "dlq.mail"
			senders = append(senders, service.queue(cfg))
		}
		producer := harness.TxnProducer(service.T, service.client)
		sendWith := func(senders ...*mq.Queue) {
			require.NoError(t, producer.Transact(service.ctx, func(tx *mq.Transaction) error {
				for _, sender := range senders {
					require.NoError(t, sender.SendIn(tx, &mq.Message{Delay: time.Second}))
				}
				return nil
			}))
			admin.pass(time.Minute)
		}
		sendWith(senders...)
		harness.Must(admin.queue(senders[1].Config()).Delete(admin.ctx))
		harness.Must(admin.queue(senders[2].Config()).Delete(admin.ctx))

		sendWith(senders[0], senders[1])
		var names []string
		for _, queue := range harness.Must(admin.client.Queues(admin.ctx)) {
			names = append(names, queue.Name)
		}
		require.ElementsMatch(t, []string{"audit", "kept", "deleted, 100%"}, names)
	})
}

func TestJobsKeepTheirOrderAcrossADeletion(t *testing.T) {
	withTwoClients(t, briefRetention, func(cluster *mqtest.Cluster, admin, service *keepTest) {
		mailers := renamedJobQueue("mailers", "mail")
		admin.create("mail")
		sender := service.queue(mailers)
		require.NoError(t, sender.Send(service.ctx, &mq.Message{ID: "0"}))
		harness.Must(admin.queue(mailers).Delete(admin.ctx))

		var jobs []*mq.Message
		for i := range 20 { // in several batches, which are in flight together
			jobs = append(jobs, &mq.Message{ID: fmt.Sprint(i + 1), Value: make([]byte, 300_000)})
		}
		require.NoError(t, sender.Send(service.ctx, jobs...))
		records := cluster.Records("mail")
		require.Len(t, records, 21)
		for i, r := range records {
			id, _ := r.Header("vivarium.id")
			require.Equal(t, fmt.Sprint(i), string(id))
		}
	})
}

func TestSendFailsIfItsDeletedQueueCannotBeDeclared(t *testing.T) {
	withTwoClients(t, briefRetention, func(cluster *mqtest.Cluster, admin, service *keepTest) {
		mailers := renamedJobQueue("mailers", "mail")
		admin.create("mail")
		sender := service.queue(mailers)
		require.NoError(t, sender.Send(service.ctx, &mq.Message{}))
		harness.Must(admin.queue(mailers).Delete(admin.ctx))

		refusal := cluster.Inject(kmsg.ShareGroupHeartbeat, mqtest.Fault{Err: mq.ErrGroupMaxSizeReached, Times: mqtest.Always})
		err := sender.Send(service.ctx, &mq.Message{})
		require.ErrorIs(t, err, mq.ErrGroupMaxSizeReached)
		require.NotErrorIs(t, err, mq.ErrUnknownOutcome)
		require.Equal(t, 1, admin.left("mail"))

		refusal.Remove()
		require.NoError(t, sender.Send(service.ctx, &mq.Message{}))
		require.Equal(t, 2, admin.work(mailers))
	})
}

func TestRunningSenderHoldsItsJobsAgainstANewRetention(t *testing.T) {
	withTwoClients(t, mq.ClusterConfig{Brokers: 1}, func(_ *mqtest.Cluster, admin, service *keepTest) {
		sender := service.queue(mq.JobQueue("mail"))
		require.NoError(t, sender.Send(service.ctx, &mq.Message{}))
		require.NoError(t, admin.client.AlterTopicConfigs(admin.ctx, "mail", mq.ConfigChange{Name: "retention.ms", Value: "60000"}))

		require.NoError(t, sender.Send(service.ctx, &mq.Message{}))
		admin.pass(time.Hour)
		require.Equal(t, 2, admin.work(mq.JobQueue("mail")))
	})
}

func TestJobSenderHoldsItsJobsAfterAnEventSenderOfItsName(t *testing.T) {
	withTwoClients(t, briefRetention, func(_ *mqtest.Cluster, admin, service *keepTest) {
		audit, events, jobs := mq.EventQueue("audit", "mail"), mq.EventQueue("mailers", "mail"), renamedJobQueue("mailers", "mail")
		admin.declare(audit)
		events.DuplicateWindow = time.Minute
		admin.send(events, &mq.Message{})

		service.send(jobs, &mq.Message{})
		require.Equal(t, 2, admin.work(audit))
		admin.pass(time.Hour)
		require.Equal(t, 2, admin.work(jobs))
	})
}

func deletesAGroup(r *mqtest.Request) bool {
	tags := &r.Body.(*kmsg.DescribeShareGroupOffsetsRequest).UnknownTags
	request, err := queueadmin.ParseRequest(wire.Tagged(tags, wire.QueueAdminTag))
	return err == nil && request.Op == queueadmin.Delete
}

func TestDeleteLeavesTheTopicToAQueueThatIsDeclaredMeanwhile(t *testing.T) {
	withTwoClients(t, briefRetention, func(cluster *mqtest.Cluster, admin, service *keepTest) {
		mail := mq.JobQueue("mail")
		admin.declare(mail)
		admin.declare(mq.EventQueue("audit", "mail"))
		cluster.Inject(kmsg.DescribeShareGroupOffsets, mqtest.Fault{
			When: deletesAGroup,
			Handle: func(r *mqtest.Request) kmsg.Response {
				resp := r.Serve()
				assert.NoError(t, service.queue(mail).Declare(service.ctx))
				return resp
			},
		})
		harness.Must(admin.queue(mail).Delete(admin.ctx))
		require.Equal(t, "true", admin.setting("mail", "queue.delete.finished"))
	})
}

func TestDeleteKeepsTheHistoryThatAnOperatorHasAskedFor(t *testing.T) {
	withService(t, "mem:", "?retention=1m", func(t *keepTest) {
		audit := mq.EventQueue("audit", "mail")
		t.declare(mq.JobQueue("mail"))
		t.declare(audit)
		require.NoError(t, t.client.AlterTopicConfigs(t.ctx, "mail", mq.ConfigChange{Name: "queue.delete.finished", Value: "false"}))
		harness.Must(t.queue(mq.JobQueue("mail")).Delete(t.ctx))

		t.publish("mail", 3)
		require.Equal(t, 3, t.work(audit))
		t.outlastRetention()
		require.Equal(t, 3, t.left("mail"))
	})
}

func TestSenderWithFewRightsOutlivesTheDeletion(t *testing.T) {
	rights := map[string]func(s *harness.Secured){
		"to the topic's settings": func(s *harness.Secured) { s.Allow("alice", mq.ACLAlterConfigs, mq.ACLTopic, "mail") },
		"to the group": func(s *harness.Secured) {
			s.Allow("alice", mq.ACLRead, mq.ACLTopic, "mail")
			s.Allow("alice", mq.ACLAll, mq.ACLGroup, "mail")
		},
	}
	for name, allow := range rights {
		t.Run(name, func(t *testing.T) {
			harness.WithSecured(t, 1, mq.SASLConfig{}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
				admin := &keepTest{T: t, ctx: ctx, client: s.Admin}
				mail := mq.JobQueue("mail")
				admin.send(mail, &mq.Message{})
				s.Allow("alice", mq.ACLWrite, mq.ACLTopic, "mail")
				s.Allow("alice", mq.ACLDescribeConfigs, mq.ACLTopic, "mail")
				allow(s)
				sender := harness.Must(s.As("alice").NewQueue(mail))
				require.NoError(t, sender.Send(ctx, &mq.Message{}))
				admin.declare(mq.EventQueue("audit", "mail"))

				for range 2 {
					admin.declare(mail)
					harness.Must(admin.queue(mail).Delete(ctx))
					require.NoError(t, sender.Send(ctx, &mq.Message{}))
					group := harness.ByName(harness.Must(admin.client.DescribeGroupConfigs(ctx, "mail")))
					isHeld := group["queue.topics"].Value == "mail" || admin.setting("mail", "retention.ms") == "-1"
					require.True(t, isHeld)
				}
			})
		})
	}
}

func TestBusySenderNeitherFailsNorGarblesADeletion(t *testing.T) {
	for latency := range 12 {
		withTwoClients(t, briefRetention, func(cluster *mqtest.Cluster, admin, service *keepTest) {
			mailers := renamedJobQueue("mailers", "mail")
			admin.declare(mailers)
			admin.declare(mq.EventQueue("audit", "mail"))
			sender := service.queue(mailers)
			require.NoError(t, sender.Send(service.ctx, &mq.Message{}))
			cluster.Network.Delay("zk-1", "mq-1", time.Millisecond)
			cluster.Network.Delay("", "mq-1", time.Duration(latency)*200*time.Microsecond)

			untilDeleted, stop := context.WithCancel(service.ctx)
			var sending errgroup.Group
			sending.Go(func() error {
				for retry.Sleep(untilDeleted, time.Millisecond) == nil {
					if err := sender.Send(service.ctx, &mq.Message{}); err != nil {
						return err
					}
				}
				return sender.Send(service.ctx, &mq.Message{})
			})
			_, err := admin.queue(mailers).Delete(admin.ctx)
			stop()
			require.NoError(t, errors.Join(err, sending.Wait()))

			group := harness.ByName(harness.Must(admin.client.DescribeGroupConfigs(admin.ctx, "mailers")))
			require.Equal(t, "mail", group["queue.topics"].Value)
			require.Equal(t, "earliest", group["share.auto.offset.reset"].Value)
		})
	}
}

func TestNoDeclarationOutlastsItsSend(t *testing.T) {
	withTwoClients(t, briefRetention, func(cluster *mqtest.Cluster, admin, service *keepTest) {
		mailers := renamedJobQueue("mailers", "mail")
		admin.create("mail")
		sender := service.queue(mailers)
		require.NoError(t, sender.Send(service.ctx, &mq.Message{}))

		// A leader whose metadata lags refuses a batch once.
		cluster.Inject(kmsg.Produce, mqtest.Fault{Topic: "mail", Err: mq.ErrGroupIDNotFound})
		cluster.Inject(kmsg.DescribeConfigs, mqtest.Fault{Topic: "mail", Delay: time.Second})
		require.NoError(t, sender.Send(service.ctx, &mq.Message{}))
		harness.Must(admin.queue(mailers).Delete(admin.ctx))
		admin.pass(time.Minute)
		require.Empty(t, harness.ByName(harness.Must(admin.client.DescribeGroupConfigs(admin.ctx, "mailers")))["queue.topics"].Value)
	})
}

func TestJobSenderOutlivesTheDeletionBesideAnEventSenderOfItsName(t *testing.T) {
	withTwoClients(t, briefRetention, func(_ *mqtest.Cluster, admin, service *keepTest) {
		audit, events, jobs := mq.EventQueue("audit", "mail"), mq.EventQueue("mailers", "mail"), renamedJobQueue("mailers", "mail")
		admin.declare(audit)
		sender := service.queue(jobs)
		require.NoError(t, sender.Send(service.ctx, &mq.Message{}))
		harness.Must(admin.queue(jobs).Delete(admin.ctx))
		events.DuplicateWindow = time.Minute
		admin.send(events, &mq.Message{})

		require.NoError(t, sender.Send(service.ctx, &mq.Message{}))
		require.Equal(t, 3, admin.work(audit))
		admin.pass(time.Hour)
		require.Equal(t, 3, admin.work(jobs))
	})
}

func TestDeletedQueueThatHasOnlySentDoesNotFillTheHeap(t *testing.T) {
	withService(t, "mem:", "", func(t *keepTest) {
		mail, audit := mq.JobQueue("mail"), mq.EventQueue("audit", "mail")
		t.send(mail, &mq.Message{})
		t.declare(audit)
		harness.Must(t.queue(mail).Delete(t.ctx))

		for range 40 {
			t.send(audit, &mq.Message{Key: []byte("ann"), Value: harness.Noise(100_000)})
		}
		require.Equal(t, 41, t.work(audit))
		require.Less(t, t.left("mail"), 21)
	})
}

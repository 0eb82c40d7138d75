//go:build integration

package open_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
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
	for way, send := range waysToSend {
		for place, at := range keepAddresses {
			for _, mailers := range []mq.QueueConfig{mq.JobQueue("mail"), renamedJobQueue("mailers", "mail")} {
				t.Run(fmt.Sprint(way, " ", place, " ", mailers.Name), func(t *testing.T) {
					withService(t, at.address, at.options, func(t *keepTest) {
						mailers.Priorities = 2
						audit := mq.EventQueue("audit", "mail")
						t.create("mail")
						t.declare(audit)
						sender := t.queue(mailers)
						send(t, sender)
						harness.Must(t.queue(mailers).Delete(t.ctx))

						send(t, sender)
						require.NoError(t, sender.Close())
						require.Equal(t, 4, t.work(audit))
						t.outlastRetention()
						require.Equal(t, 4, t.work(mailers))
					})
				})
			}
		}
	}
}

// sendDuringDeletion sends while the queue's deletion waits before its last step, when the queue's group still exists.
func (t *keepTest) sendDuringDeletion(cluster *mqtest.Cluster, sender *mq.Queue) {
	cfg := sender.Config()
	loading := cluster.Inject(kmsg.DescribeGroups, mqtest.Fault{
		Group: cfg.Name + ".redrive", Err: mq.ErrCoordinatorLoadInProgress, Times: mqtest.Always,
	})
	var deletion errgroup.Group
	deletion.Go(func() error {
		_, err := t.queue(cfg).Delete(t.ctx)
		return err
	})
	loading.Wait(1)
	require.NoError(t, sender.Send(t.ctx, &mq.Message{}))
	loading.Remove()
	require.NoError(t, deletion.Wait())
}

func TestSenderThatSendsDuringTheDeletionOutlivesIt(t *testing.T) {
	for _, mailers := range []mq.QueueConfig{mq.JobQueue("mail"), renamedJobQueue("mailers", "mail")} {
		harness.InBubble(t, keepDay, func(ctx context.Context, t *testing.T) {
			cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: mq.Config{LogRetention: 30 * time.Minute}})
			service := &keepTest{T: t, ctx: ctx, client: cluster.Connect()}
			audit := mq.EventQueue("audit", "mail")
			service.create("mail")
			service.declare(mailers)
			service.declare(audit)
			sender := service.queue(mailers)
			require.NoError(t, sender.Send(ctx, &mq.Message{}))
			service.sendDuringDeletion(cluster, sender)

			require.NoError(t, sender.Send(ctx, &mq.Message{}))
			require.Equal(t, 3, service.work(audit))
			service.pass(time.Hour)
			require.Equal(t, 3, service.work(mailers))
		})
	}
}

func TestFirstSendDuringTheDeletionLeavesNoTopicDeleting(t *testing.T) {
	harness.InBubble(t, keepDay, func(ctx context.Context, t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: mq.Config{LogRetention: keepDay}})
		service := &keepTest{T: t, ctx: ctx, client: cluster.Connect()}
		mailers, audit := renamedJobQueue("mailers", "mail"), mq.EventQueue("audit", "mail")
		service.declare(mailers)
		service.declare(audit)
		service.sendDuringDeletion(cluster, service.queue(mailers))

		require.Equal(t, 1, service.work(audit))
		service.pass(time.Hour)
		require.Equal(t, 1, service.work(mailers))
	})
}

func TestSenderOutlivesTheDeletionBesideAnotherJobQueue(t *testing.T) {
	withService(t, "file:", "", func(t *keepTest) {
		mailers, archivers := renamedJobQueue("mailers", "mail"), renamedJobQueue("archivers", "mail")
		t.declare(archivers)
		sender := t.queue(mailers)
		require.NoError(t, sender.Send(t.ctx, &mq.Message{}))
		harness.Must(t.queue(mailers).Delete(t.ctx))

		require.NoError(t, sender.Send(t.ctx, &mq.Message{}))
		require.Equal(t, 2, t.work(archivers))
		t.pass(time.Hour)
		require.Equal(t, 2, t.work(mailers))
	})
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
		harness.Must(t.queue(audit).Delete(t.ctx))
		t.outlastRetention()
		require.Equal(t, 2, t.work(mailers))
	})
}

func TestSenderOutlivesTheDeletionOfTheOnlyQueue(t *testing.T) {
	mailers := renamedJobQueue("mailers", "mail")
	mailers.Priorities = 2
	for way, send := range waysToSend {
		t.Run(way, func(t *testing.T) {
			withService(t, "file:", "", func(t *keepTest) {
				t.create("mail")
				t.create("mail.priority1")
				t.declare(mailers)
				sender := t.queue(mailers)
				send(t, sender)
				harness.Must(t.queue(mailers).Delete(t.ctx))

				send(t, sender)
				t.outlastRetention()
				require.Equal(t, 4, t.work(mailers))
				require.Zero(t, t.left("mail")+t.left("mail.priority1"))
			})
		})
	}
}

func TestTopicThatIsLeftToSubscribersReturnsToTheBrokersRetention(t *testing.T) {
	withService(t, "file:", aWeek, func(t *keepTest) {
		audit := mq.EventQueue("audit", "mail")
		t.declare(mq.JobQueue("mail"))
		t.declare(renamedJobQueue("mailers", "mail"))
		t.declare(audit)
		harness.Must(t.queue(mq.JobQueue("mail")).Delete(t.ctx))
		require.Equal(t, "true", t.setting("mail", "queue.delete.finished"), "a job queue remains")

		harness.Must(t.queue(renamedJobQueue("mailers", "mail")).Delete(t.ctx))
		t.publish("mail", 3)
		require.Equal(t, 3, t.work(audit))
		t.pass(twoChecks)
		require.Equal(t, 3, t.left("mail"))
		t.outlastRetention()
		require.Zero(t, t.left("mail"))
	})
}

func TestDeadLettersOutliveTheDeletionOfAQueueThatReadThem(t *testing.T) {
	withService(t, "file:", "?retention=30m", func(t *keepTest) {
		mail, failed, alert := mq.JobQueue("mail"), mq.JobQueue("failed"), mq.EventQueue("alert", "failed")
		mail.DeadLetters = "failed"
		t.declare(failed)
		t.declare(mail)
		t.declare(alert)
		worker := t.queue(mail)
		t.client.Go(func(ctx context.Context) error { return worker.Receive(ctx, harness.RejectAll) })
		t.pass(time.Minute)
		harness.Must(t.queue(failed).Delete(t.ctx))

		require.NoError(t, worker.Send(t.ctx, &mq.Message{}))
		require.Equal(t, 1, t.work(alert))
		t.pass(time.Hour)
		require.Equal(t, 1, t.left("failed"))
	})
}

func TestSenderWithMorePrioritiesOutlivesTheDeletion(t *testing.T) {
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

// The sweeper sees the deletion and the declaration as one change of the queue's configuration.
func TestQueueThatIsDeclaredRightAfterItsDeletionHoldsItsEvents(t *testing.T) {
	withService(t, "mem:", "?retention=30m", func(t *keepTest) {
		index := mq.EventQueue("index", "orders")
		t.publish("orders", 5)
		require.Equal(t, 5, t.work(index))

		harness.Must(t.queue(index).Delete(t.ctx))
		t.declare(index)
		t.pass(time.Hour)
		require.Equal(t, 5, t.work(index))
	})
}

func TestSenderWithoutAlterConfigsOutlivesTheDeletion(t *testing.T) {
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
		require.Equal(t, 3, admin.left("mail"))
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
		require.Equal(t, 1, admin.left("orders"))
	})
}

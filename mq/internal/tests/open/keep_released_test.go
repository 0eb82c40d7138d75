//go:build integration

package open_test

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
)

// These tests follow a topic of jobs through the deletion of its queue. Package topicplan walks all such cases.

func TestQueueThatIsDeletedAndCreatedAgainDeletesItsFinishedJobs(t *testing.T) {
	for _, hasSubscriber := range []bool{false, true} {
		for _, mail := range []mq.QueueConfig{mq.JobQueue("mail"), renamedJobQueue("mailers", "mail")} {
			withService(t, "mem:", aWeek, func(t *keepTest) {
				audit := mq.EventQueue("audit", "mail")
				t.create("mail")
				for range 2 {
					t.send(mail, &mq.Message{})
					if hasSubscriber {
						require.Equal(t, 1, t.work(audit))
					}
					require.Equal(t, 1, t.work(mail))
					require.Zero(t, t.left("mail"))
					require.Equal(t, []string{"mail"}, harness.Must(t.queue(mail).Delete(t.ctx)))
				}
			})
		}
	}
}

func TestTopicWithoutQueuesObeysItsRetentionAfterADeletion(t *testing.T) {
	withService(t, "mem:", "?retention=1m", func(t *keepTest) {
		t.create("mail")
		t.declare(mq.JobQueue("mail"))
		harness.Must(t.queue(mq.JobQueue("mail")).Delete(t.ctx))
		t.publish("mail", 3)
		t.pass(twoChecks)
		require.Zero(t, t.left("mail"))
	})
}

func TestHistoryThatIsAskedForAfterADeletionStays(t *testing.T) {
	for _, request := range []mq.ConfigChange{{Name: "retention.ms", Value: "-1"}, {Name: "queue.delete.finished", Value: "false"}} {
		withService(t, "mem:", aWeek, func(t *keepTest) {
			mail, audit := mq.JobQueue("mail"), mq.EventQueue("audit", "mail")
			t.create("mail")
			t.declare(mail)
			t.declare(audit)
			harness.Must(t.queue(mail).Delete(t.ctx))
			require.NoError(t, t.client.AlterTopicConfigs(t.ctx, "mail", request))
			t.publish("mail", 1)

			t.send(mail, &mq.Message{})
			require.Equal(t, 4, t.work(audit)+t.work(mail))
			harness.Must(t.queue(mail).Delete(t.ctx))
			require.Equal(t, 2, t.left("mail"))
			require.Equal(t, request.Value, t.setting("mail", request.Name))
		})
	}
}

func TestRepeatedDeletionLeavesAnOperatorsRetentionAlone(t *testing.T) {
	withService(t, "mem:", "?retention=1m", func(t *keepTest) {
		mail := mq.JobQueue("mail")
		t.send(mail, &mq.Message{})
		t.declare(mq.EventQueue("audit", "mail"))
		harness.Must(t.queue(mail).Delete(t.ctx))
		require.Equal(t, "60000", t.setting("mail", "retention.ms"))

		require.NoError(t, t.client.AlterTopicConfigs(t.ctx, "mail", mq.ConfigChange{Name: "retention.ms", Value: "-1"}))
		harness.Must(t.queue(mail).Delete(t.ctx))
		require.Equal(t, "-1", t.setting("mail", "retention.ms"))
	})
}

func TestFailedDeclarationLeavesWaitingJobsToNoSubscriber(t *testing.T) {
	withTwoClients(t, briefRetention, func(cluster *mqtest.Cluster, admin, service *keepTest) {
		mail := mq.JobQueue("mail")
		service.send(mail, &mq.Message{})
		refusal := cluster.Inject(kmsg.ShareGroupHeartbeat, mqtest.Fault{Err: mq.ErrGroupMaxSizeReached, Times: mqtest.Always})
		require.ErrorIs(t, admin.queue(mail).Declare(admin.ctx), mq.ErrGroupMaxSizeReached)
		refusal.Remove()

		require.Equal(t, 1, admin.work(mq.EventQueue("audit", "mail")))
		require.Equal(t, 1, admin.work(mail))
	})
}

func TestDeclarationBesideADeletionReturns(t *testing.T) {
	withTwoClients(t, mq.ClusterConfig{Brokers: 1}, func(cluster *mqtest.Cluster, admin, service *keepTest) {
		cluster.Network.Delay("", "mq-1", time.Millisecond)
		for lag := range 50 {
			topic := fmt.Sprint("mail", lag)
			cfg := []mq.QueueConfig{mq.JobQueue(topic), mq.EventQueue("audit."+topic, topic)}[lag%2]
			admin.declare(mq.JobQueue(topic))
			var deleting sync.WaitGroup
			deleting.Go(func() {
				if _, err := admin.queue(mq.JobQueue(topic)).Delete(admin.ctx); err != nil {
					assert.ErrorIs(t, err, mq.ErrNonEmptyGroup)
				}
			})

			service.pass(time.Duration(lag) * time.Millisecond / 2)
			ctx, cancel := context.WithTimeout(service.ctx, 10*time.Second)
			require.NoError(t, service.queue(cfg).Declare(ctx), "after %d half milliseconds", lag)
			cancel()
			deleting.Wait()
		}
	})
}

// holdRequest makes the next request of a type wait, and runs a call up to that request. finish lets the call end.
func holdRequest(cluster *mqtest.Cluster, key kmsg.Key, when func(*mqtest.Request) bool, call func()) (finish func()) {
	reached, released := make(chan struct{}), make(chan struct{})
	cluster.Inject(key, mqtest.Fault{When: when, Handle: func(r *mqtest.Request) kmsg.Response {
		close(reached)
		<-released
		return r.Serve()
	}})
	var calling sync.WaitGroup
	calling.Go(call)
	<-reached
	return func() {
		close(released)
		calling.Wait()
	}
}

func TestDeletionSparesTheJobsOfAQueueThatBeginsMeanwhile(t *testing.T) {
	hasOperation := func(op queueadmin.Op) func(*mqtest.Request) bool {
		return func(r *mqtest.Request) bool {
			var request queueadmin.Request
			value := wire.Tagged(&r.Body.(*kmsg.DescribeShareGroupOffsetsRequest).UnknownTags, wire.QueueAdminTag)
			return json.Unmarshal(value, &request) == nil && request.Op == op
		}
	}
	moments := map[kmsg.Key]func(*mqtest.Request) bool{
		kmsg.DeleteTopics:              nil,
		kmsg.DescribeShareGroupOffsets: hasOperation(queueadmin.PurgeDelayed),
	}
	mail, mailers := mq.JobQueue("mail"), renamedJobQueue("mailers", "mail")
	for key, when := range moments {
		for _, queues := range [][2]mq.QueueConfig{{mail, mailers}, {mailers, mail}} {
			withTwoClients(t, mq.ClusterConfig{Brokers: 3}, func(cluster *mqtest.Cluster, admin, service *keepTest) {
				old, successor := queues[0], queues[1]
				admin.declare(old)
				finish := holdRequest(cluster, key, when, func() {
					kept, err := admin.queue(old).Delete(admin.ctx)
					assert.NoError(t, err)
					assert.Contains(t, kept, "mail")
				})
				service.send(successor, &mq.Message{})
				service.send(successor, &mq.Message{Delay: time.Second})
				finish()

				service.pass(time.Minute)
				require.Equal(t, 2, service.work(successor), "%s is deleted, and held at %s", old.Name, key.Name())
			})
		}
	}
}

// The controller is far from ZooKeeper. A topic that it had only marked for deletion would accept jobs for a while.
func TestDeletionSparesTheJobsOfAQueueThatRegistersJustTooLate(t *testing.T) {
	for _, lag := range []time.Duration{0, 20 * time.Millisecond, 100 * time.Millisecond} {
		withTwoClients(t, mq.ClusterConfig{Brokers: 3}, func(cluster *mqtest.Cluster, admin, service *keepTest) {
			old, successor := mq.JobQueue("mail"), renamedJobQueue("mailers", "mail")
			admin.declare(old)
			service.send(old, &mq.Message{}) // so that its producer is ready
			controller := cluster.Controller()
			other := controller%3 + 1
			cluster.MoveLeader("mail", 0, other)
			cluster.MoveCoordinator(successor.Name, other)
			require.Equal(t, 1, admin.work(old))

			finishDeletion := holdRequest(cluster, kmsg.DeleteTopics, nil, func() {
				_, err := admin.queue(old).Delete(admin.ctx)
				assert.NoError(t, err)
			})
			finishSend := holdRequest(cluster, kmsg.IncrementalAlterConfigs, nil, func() {
				assert.NoError(t, service.queue(successor).Send(service.ctx, &mq.Message{}))
			})
			cluster.Network.Delay(mqtest.Host(controller), "zk-1", 100*time.Millisecond)
			var deleting sync.WaitGroup
			deleting.Go(finishDeletion)
			service.pass(lag)
			finishSend()
			deleting.Wait()

			require.Equal(t, 1, service.work(successor), "it registers %v later", lag)
		})
	}
}

// A large topic is first marked, and then deleted in several writes.
func TestTopicThatIsMarkedForDeletionAcceptsNoJob(t *testing.T) {
	withTwoClients(t, mq.ClusterConfig{Brokers: 3}, func(cluster *mqtest.Cluster, admin, service *keepTest) {
		mail := mq.JobQueue("mail")
		admin.declare(mail)
		controller := cluster.Controller()
		cluster.MoveLeader("mail", 0, controller%3+1)
		sender := service.queue(mail)
		require.NoError(t, sender.Send(service.ctx, &mq.Message{}))
		require.Equal(t, 1, admin.work(mail))

		session := harness.Must(zk.Connect(admin.ctx, cluster.ZookeeperConfig()))
		defer session.Close()
		cluster.Network.Delay(mqtest.Host(controller), "zk-1", 100*time.Millisecond)
		harness.Must(session.Create(admin.ctx, "/admin/delete_topics/mail", nil, zk.Persistent))
		service.pass(time.Millisecond)
		require.NoError(t, sender.Send(service.ctx, &mq.Message{}))

		service.pass(10 * time.Second)
		require.Equal(t, 1, service.work(mail))
	})
}

func TestDeletionOutlastsTheSessionOfItsController(t *testing.T) {
	withTwoClients(t, mq.ClusterConfig{Brokers: 3}, func(cluster *mqtest.Cluster, admin, _ *keepTest) {
		admin.declare(mq.JobQueue("mail"))
		finish := holdRequest(cluster, kmsg.DeleteTopics, nil, func() {
			kept, err := admin.queue(mq.JobQueue("mail")).Delete(admin.ctx)
			assert.NoError(t, err)
			assert.Empty(t, kept)
		})
		cluster.Network.Partition(mqtest.Host(cluster.Controller()), "zk-1")
		defer time.AfterFunc(3*time.Second, cluster.Network.Heal).Stop()
		finish()

		_, err := admin.client.DescribeTopic(admin.ctx, "mail")
		require.ErrorIs(t, err, mq.ErrUnknownTopicOrPartition)
	})
}

func TestQueueDoesNotBeginToDeleteWhereASenderHasBegunToKeepAll(t *testing.T) {
	withTwoClients(t, briefRetention, func(cluster *mqtest.Cluster, admin, service *keepTest) {
		admin.create("mail")
		startsDeleting := func(r *mqtest.Request) bool {
			return r.Body.(*kmsg.IncrementalAlterConfigsRequest).Resources[0].Configs[0].Name == "queue.delete.finished"
		}
		finish := holdRequest(cluster, kmsg.IncrementalAlterConfigs, startsDeleting, func() {
			assert.NoError(t, admin.queue(renamedJobQueue("mailers", "mail")).Declare(admin.ctx))
		})
		denial := cluster.Inject(kmsg.ShareGroupHeartbeat, mqtest.Fault{Err: mq.ErrGroupAuthorizationFailed, Times: mqtest.Always})
		service.send(mq.JobQueue("mail"), &mq.Message{})
		denial.Remove()
		finish()

		require.Equal(t, 1, admin.work(renamedJobQueue("mailers", "mail")))
		require.Equal(t, 1, admin.work(mq.JobQueue("mail")))
	})
}

// The requests of one client's declarations overlap on its connection, and each has a condition.
func TestConcurrentDeclarationsKeepTheirConditions(t *testing.T) {
	withService(t, "mem:", aWeek, func(t *keepTest) {
		const queues = 100
		for i := range queues {
			t.create(fmt.Sprint("mail", i))
		}
		var declaring sync.WaitGroup
		for i := range queues {
			q := t.queue(renamedJobQueue(fmt.Sprint("mailers", i), fmt.Sprint("mail", i)))
			declaring.Go(func() { assert.NoError(t, q.Declare(t.ctx)) })
		}
		declaring.Wait()
	})
}

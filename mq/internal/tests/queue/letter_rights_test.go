//go:build integration

package queue_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// deadTopic is the dead-letter topic of the group mail in these tests. Bob may do everything with it but write.
const deadTopic = "dlq.mail"

// namings are the ways in which alice can configure deadTopic as the dead-letter topic.
var namings = map[string]func(t *payroll){
	"by a Queue": func(t *payroll) { t.startMail() },
	"our key":    func(t *payroll) { t.setMail(share.KeyDeadLetters, deadTopic) },
	"Kafka's key": func(t *payroll) {
		t.setMail(share.KeyLetterCopy, "true")
		t.setMail(share.KeyLetterTopic, deadTopic)
	},
	"Kafka's key without copies": func(t *payroll) { t.setMail(share.KeyLetterTopic, deadTopic) },
}

// withDeadTopic adds deadTopic, the queue's topic jobs, and bob's topic own to withPayroll.
func withDeadTopic(t *testing.T, fn func(t *payroll)) {
	withPayroll(t, func(t *payroll) {
		t.createDeadTopic()
		fn(t)
	})
}

func (t *payroll) createDeadTopic() {
	dead := mq.TopicSpec{Name: deadTopic, Configs: map[string]string{share.KeyTakesLetters: "true"}}
	require.NoError(t, t.Client.CreateTopics(t.Ctx, dead, mq.TopicSpec{Name: "jobs"}, mq.TopicSpec{Name: "own"}))
	t.s.Allow("*", mq.ACLAll, mq.ACLTopic, deadTopic)
	t.denyBob(mq.ACLWrite, deadTopic)
}

func (t *payroll) setMail(key, value string) {
	require.NoError(t, t.Client.AlterGroupConfigs(t.Ctx, "mail", mq.ConfigChange{Name: key, Value: value}))
}

// startMail has alice declare the queue mail on the topic jobs, and receive for a moment.
func (t *payroll) startMail() {
	t.Receive(t.Queue(mq.QueueConfig{Name: "mail", Topic: "jobs", DeadLetters: deadTopic}), time.Second, nil)
}

// reject has a client send a message to a topic and reject it as a member of mail. It returns the error of Receive.
func (t *payroll) reject(c *mq.Client, topic string) error {
	q, err := c.NewQueue(queueseam.Bare(mq.QueueConfig{Name: "mail", Topic: topic}))
	require.NoError(t, err)
	defer q.Close()
	require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte(topic)}))
	ctx, cancel := context.WithTimeout(t.Ctx, 5*time.Second)
	defer cancel()
	return q.Receive(ctx, func(context.Context, *mq.Message) error { return mq.Reject(errors.New("no")) })
}

// requireLettersFrom checks the source topic of every dead letter, and that bob's topic has not restricted deadTopic.
func (t *payroll) requireLettersFrom(want ...string) {
	t.Helper()
	var sources []string
	for _, r := range t.Records(deadTopic) {
		sources = append(sources, harness.HeaderText(r, share.LetterTopic))
	}
	require.Equal(t, want, sources)
	entries, err := t.Client.DescribeTopicConfigs(t.Ctx, deadTopic)
	require.NoError(t, err)
	require.NotContains(t, harness.ByName(entries)[share.KeyLetterSources].Value, "own")
}

// acquire sends bob's ShareFetch for the first partition of a topic, without a heartbeat before it.
func (t *payroll) acquire(topic string) (acquired int, _ error) {
	req := kmsg.NewPtrShareFetchRequest()
	req.Version, req.GroupID, req.MemberID = 1, new("mail"), new("bob")
	req.MaxWaitMillis, req.MaxBytes, req.MaxRecords, req.BatchSize = 1000, 1<<20, 10, 10
	req.Topics = []kmsg.ShareFetchRequestTopic{{TopicID: t.TopicID(topic), Partitions: make([]kmsg.ShareFetchRequestTopicPartition, 1)}}
	resp, err := t.bob.RoundTrip(t.Ctx, 1, req)
	require.NoError(t, err)
	p := resp.(*kmsg.ShareFetchResponse).Topics[0].Partitions[0]
	return len(p.AcquiredRecords), harness.CodeError(p.ErrorCode)
}

// resetOffset sends an AlterShareGroupOffsets for the first partition of a topic.
func (t *payroll) resetOffset(c *mq.Client, topic string) error {
	resp, err := c.RoundTrip(t.Ctx, 1, &kmsg.AlterShareGroupOffsetsRequest{GroupID: "mail", Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{{
		Topic: topic, Partitions: make([]kmsg.AlterShareGroupOffsetsRequestTopicPartition, 1),
	}}})
	require.NoError(t, err)
	return harness.CodeError(resp.(*kmsg.AlterShareGroupOffsetsResponse).Topics[0].Partitions[0].ErrorCode)
}

func TestAddingASourceNeedsWriteOnDeadLetters(t *testing.T) {
	for name, nameTopic := range namings {
		t.Run(name, func(t *testing.T) {
			withDeadTopic(t, func(t *payroll) {
				nameTopic(t)
				refused := func() {
					require.ErrorIs(t, t.reject(t.bob, "own"), mq.ErrTopicAuthorizationFailed)
					_, err := t.acquire("own")
					require.ErrorIs(t, err, mq.ErrTopicAuthorizationFailed)
					require.ErrorIs(t, t.resetOffset(t.bob, "own"), mq.ErrTopicAuthorizationFailed)
				}
				refused() // as the group's first member
				require.NoError(t, t.reject(t.Client, "jobs"))
				refused()
				require.NoError(t, t.reject(t.bob, "jobs"), "a worker needs no Write for the group's own topic")
				require.NoError(t, t.resetOffset(t.bob, "jobs"))
				t.requireLettersFrom("jobs", "jobs")
			})
		})
	}
}

// A Queue lists its topics when it names the dead-letter topic, so what bob has prepared before is not covered.
func TestSourceAddedBeforeDeadLettersAreNamed(t *testing.T) {
	withDeadTopic(t, func(t *payroll) {
		require.NoError(t, t.reject(t.bob, "own"))
		require.NoError(t, t.bob.AlterGroupConfigs(t.Ctx, "mail",
			mq.ConfigChange{Name: share.KeyLettersFrom, Value: "own"}, mq.ConfigChange{Name: share.KeyDeliveriesMax, Value: "2"}))
		require.NoError(t, t.Queue(mq.QueueConfig{Topic: "own"}).Send(t.Ctx, &mq.Message{}))
		for range 2 { // bob ends up with the lock of the last delivery
			t.Pass(31 * time.Second)
			n, err := t.acquire("own")
			require.NoError(t, err)
			require.Equal(t, 1, n)
		}
		t.startMail()
		t.Pass(time.Minute)
		require.ErrorIs(t, t.reject(t.bob, "own"), mq.ErrTopicAuthorizationFailed)
		t.requireLettersFrom()
	})
}

func TestListingSourcesNeedsWriteOnDeadLetters(t *testing.T) {
	for name, nameTopic := range namings {
		t.Run(name, func(t *testing.T) {
			withDeadTopic(t, func(t *payroll) {
				nameTopic(t)
				t.setMail(share.KeyLettersFrom, "jobs")
				for _, change := range []mq.ConfigChange{{Value: "jobs,own"}, {Value: "*"}, {Value: ""}, {Delete: true}} {
					change.Name = share.KeyLettersFrom
					require.ErrorIs(t, t.bob.AlterGroupConfigs(t.Ctx, "mail", change), mq.ErrTopicAuthorizationFailed)
				}
				require.NoError(t, t.reject(t.bob, "jobs"), "a listed topic needs no first member with Write")
				t.requireLettersFrom("jobs")
			})
		})
	}
}

// Our key overrides Kafka's. Bob must not add a source under a dead-letter topic of his own and then remove that topic.
func TestOverriddenDeadLetterTopicStaysProtected(t *testing.T) {
	withDeadTopic(t, func(t *payroll) {
		t.setMail(share.KeyLetterTopic, deadTopic)
		override := mq.ConfigChange{Name: share.KeyDeadLetters, Value: "decoy"}
		list := mq.ConfigChange{Name: share.KeyLettersFrom, Value: "own"}
		require.ErrorIs(t, t.bob.AlterGroupConfigs(t.Ctx, "mail", override, list), mq.ErrTopicAuthorizationFailed)
		require.NoError(t, t.bob.AlterGroupConfigs(t.Ctx, "mail", override))
		require.ErrorIs(t, t.reject(t.bob, "own"), mq.ErrTopicAuthorizationFailed)
	})
}

func TestRecreatedSourceOfDeadLetters(t *testing.T) {
	withDeadTopic(t, func(t *payroll) {
		t.setMail(share.KeyDeadLetters, deadTopic)
		require.NoError(t, t.reject(t.Client, "jobs"))
		require.NoError(t, t.bob.DeleteTopics(t.Ctx, "jobs"))
		require.NoError(t, t.bob.CreateTopic(t.Ctx, mq.TopicSpec{Name: "jobs"}))
		require.ErrorIs(t, t.reject(t.bob, "jobs"), mq.ErrTopicAuthorizationFailed, "the group's progress was in another topic")
		t.setMail(share.KeyLettersFrom, "jobs")
		require.NoError(t, t.reject(t.bob, "jobs"), "the list goes by name, as ACLs do")
		t.requireLettersFrom("jobs", "jobs", "jobs")
	})
}

func TestQueueListsItsNewPriorities(t *testing.T) {
	withDeadTopic(t, func(t *payroll) {
		t.startMail()
		require.ErrorIs(t, t.reject(t.bob, "jobs.priority1"), mq.ErrTopicAuthorizationFailed, "a name alone covers no topic")
		t.Receive(t.Queue(mq.QueueConfig{Name: "mail", Topic: "jobs", Priorities: 3, DeadLetters: deadTopic}), time.Second, nil)
		require.NoError(t, t.reject(t.bob, "jobs.priority2"))
		t.requireLettersFrom("jobs.priority2")
	})
}

// A group from an earlier release has no list, and may never have written a dead letter.
func TestWorkersWithoutWriteOutlastBrokers(t *testing.T) {
	authorizer := &mq.AuthorizerConfig{SuperUsers: []string{"User:broker"}, AllowEveryoneIfNoACLFound: true}
	harness.WithAuthorizer(t, 3, mq.SASLConfig{}, authorizer, func(ctx context.Context, tt *testing.T, s *harness.Secured) {
		t := &payroll{&harness.QueueTest{T: tt, Ctx: ctx, Cluster: s.Cluster, Client: s.As("alice")}, s, s.As("bob")}
		t.createDeadTopic()
		require.NoError(t, t.reject(t.bob, "jobs"))
		keeper, err := s.Ensemble().Connect(ctx)
		require.NoError(t, err)
		defer keeper.Close()
		_, err = keeper.Set(ctx, zklayout.GroupConfigPath("mail"), zklayout.EncodeConfig(map[string]string{
			share.KeyDeadLetters: deadTopic, share.KeyReset: "earliest", share.KeyIsolation: "read_committed",
		}), zk.AnyVersion)
		require.NoError(t, err)

		worker, err := t.bob.NewQueue(mq.QueueConfig{Name: "mail", Topic: "jobs", DeadLetters: deadTopic})
		require.NoError(t, err)
		for _, id := range s.IDs() { // each leader and each coordinator moves once
			require.NoError(t, errors.Join(s.Stop(ctx, id), s.Restart(ctx, id), s.Settle(ctx)))
			require.NoError(t, worker.Send(ctx, &mq.Message{}))
			require.Len(t, t.Receive(worker, 5*time.Second, func(context.Context, *mq.Message) error { return mq.Reject(nil) }), 1)
			require.ErrorIs(t, t.reject(t.bob, "own"), mq.ErrTopicAuthorizationFailed)
		}
		t.requireLettersFrom("jobs", "jobs", "jobs")
	})
}

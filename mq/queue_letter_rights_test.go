package mq

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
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
	dead := TopicSpec{Name: deadTopic, Configs: map[string]string{share.KeyTakesLetters: "true"}}
	require.NoError(t, t.c.CreateTopics(t.ctx, dead, TopicSpec{Name: "jobs"}, TopicSpec{Name: "own"}))
	t.s.allow("*", ACLAll, ACLTopic, deadTopic)
	t.denyBob(ACLWrite, deadTopic)
}

func (t *payroll) setMail(key, value string) {
	require.NoError(t, t.c.AlterGroupConfigs(t.ctx, "mail", ConfigChange{Name: key, Value: value}))
}

// startMail has alice declare the queue mail on the topic jobs, and receive for a moment.
func (t *payroll) startMail() {
	t.receive(t.queue(QueueConfig{Name: "mail", Topic: "jobs", DeadLetters: deadTopic}), time.Second, nil)
}

// reject has a client send a message to a topic and reject it as a member of mail. It returns the error of Receive.
func (t *payroll) reject(c *Client, topic string) error {
	q, err := c.NewQueue(QueueConfig{Name: "mail", Topic: topic})
	require.NoError(t, err)
	defer q.Close()
	require.NoError(t, q.Send(t.ctx, &Message{Value: []byte(topic)}))
	ctx, cancel := context.WithTimeout(t.ctx, 5*time.Second)
	defer cancel()
	return q.Receive(ctx, func(context.Context, *Message) error { return Reject(errors.New("no")) })
}

// requireLettersFrom checks the source topic of every dead letter, and that bob's topic has not restricted deadTopic.
func (t *payroll) requireLettersFrom(want ...string) {
	t.Helper()
	var sources []string
	for _, r := range t.records(deadTopic) {
		sources = append(sources, headerText(r, share.LetterTopic))
	}
	require.Equal(t, want, sources)
	entries, err := t.c.DescribeTopicConfigs(t.ctx, deadTopic)
	require.NoError(t, err)
	require.NotContains(t, byName(entries)[share.KeyLetterSources].Value, "own")
}

// acquire sends bob's ShareFetch for the first partition of a topic, without a heartbeat before it.
func (t *payroll) acquire(topic string) (acquired int, _ error) {
	req := kmsg.NewPtrShareFetchRequest()
	req.Version, req.GroupID, req.MemberID = 1, new("mail"), new("bob")
	req.MaxWaitMillis, req.MaxBytes, req.MaxRecords, req.BatchSize = 1000, 1<<20, 10, 10
	req.Topics = []kmsg.ShareFetchRequestTopic{{TopicID: t.topicID(topic), Partitions: make([]kmsg.ShareFetchRequestTopicPartition, 1)}}
	resp, err := t.bob.RoundTrip(t.ctx, 1, req)
	require.NoError(t, err)
	p := resp.(*kmsg.ShareFetchResponse).Topics[0].Partitions[0]
	return len(p.AcquiredRecords), codeError(p.ErrorCode)
}

// resetOffset sends an AlterShareGroupOffsets for the first partition of a topic.
func (t *payroll) resetOffset(c *Client, topic string) error {
	resp, err := c.RoundTrip(t.ctx, 1, &kmsg.AlterShareGroupOffsetsRequest{GroupID: "mail", Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{{
		Topic: topic, Partitions: make([]kmsg.AlterShareGroupOffsetsRequestTopicPartition, 1),
	}}})
	require.NoError(t, err)
	return codeError(resp.(*kmsg.AlterShareGroupOffsetsResponse).Topics[0].Partitions[0].ErrorCode)
}

func TestAddingASourceNeedsWriteOnDeadLetters(t *testing.T) {
	for name, nameTopic := range namings {
		t.Run(name, func(t *testing.T) {
			withDeadTopic(t, func(t *payroll) {
				nameTopic(t)
				refused := func() {
					require.ErrorIs(t, t.reject(t.bob, "own"), ErrTopicAuthorizationFailed)
					_, err := t.acquire("own")
					require.ErrorIs(t, err, ErrTopicAuthorizationFailed)
					require.ErrorIs(t, t.resetOffset(t.bob, "own"), ErrTopicAuthorizationFailed)
				}
				refused() // as the group's first member
				require.NoError(t, t.reject(t.c, "jobs"))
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
		require.NoError(t, t.bob.AlterGroupConfigs(t.ctx, "mail",
			ConfigChange{Name: share.KeyLettersFrom, Value: "own"}, ConfigChange{Name: share.KeyDeliveriesMax, Value: "2"}))
		require.NoError(t, t.queue(QueueConfig{Topic: "own"}).Send(t.ctx, &Message{}))
		for range 2 { // bob ends up with the lock of the last delivery
			t.pass(31 * time.Second)
			n, err := t.acquire("own")
			require.NoError(t, err)
			require.Equal(t, 1, n)
		}
		t.startMail()
		t.pass(time.Minute)
		require.ErrorIs(t, t.reject(t.bob, "own"), ErrTopicAuthorizationFailed)
		t.requireLettersFrom()
	})
}

func TestListingSourcesNeedsWriteOnDeadLetters(t *testing.T) {
	for name, nameTopic := range namings {
		t.Run(name, func(t *testing.T) {
			withDeadTopic(t, func(t *payroll) {
				nameTopic(t)
				t.setMail(share.KeyLettersFrom, "jobs")
				for _, change := range []ConfigChange{{Value: "jobs,own"}, {Value: "*"}, {Value: ""}, {Delete: true}} {
					change.Name = share.KeyLettersFrom
					require.ErrorIs(t, t.bob.AlterGroupConfigs(t.ctx, "mail", change), ErrTopicAuthorizationFailed)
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
		override := ConfigChange{Name: share.KeyDeadLetters, Value: "decoy"}
		list := ConfigChange{Name: share.KeyLettersFrom, Value: "own"}
		require.ErrorIs(t, t.bob.AlterGroupConfigs(t.ctx, "mail", override, list), ErrTopicAuthorizationFailed)
		require.NoError(t, t.bob.AlterGroupConfigs(t.ctx, "mail", override))
		require.ErrorIs(t, t.reject(t.bob, "own"), ErrTopicAuthorizationFailed)
	})
}

func TestRecreatedSourceOfDeadLetters(t *testing.T) {
	withDeadTopic(t, func(t *payroll) {
		t.setMail(share.KeyDeadLetters, deadTopic)
		require.NoError(t, t.reject(t.c, "jobs"))
		require.NoError(t, t.bob.DeleteTopics(t.ctx, "jobs"))
		require.NoError(t, t.bob.CreateTopic(t.ctx, TopicSpec{Name: "jobs"}))
		require.ErrorIs(t, t.reject(t.bob, "jobs"), ErrTopicAuthorizationFailed, "the group's progress was in another topic")
		t.setMail(share.KeyLettersFrom, "jobs")
		require.NoError(t, t.reject(t.bob, "jobs"), "the list goes by name, as ACLs do")
		t.requireLettersFrom("jobs", "jobs", "jobs")
	})
}

func TestQueueListsItsNewPriorities(t *testing.T) {
	withDeadTopic(t, func(t *payroll) {
		t.startMail()
		require.ErrorIs(t, t.reject(t.bob, "jobs.priority1"), ErrTopicAuthorizationFailed, "a name alone covers no topic")
		t.receive(t.queue(QueueConfig{Name: "mail", Topic: "jobs", Priorities: 3, DeadLetters: deadTopic}), time.Second, nil)
		require.NoError(t, t.reject(t.bob, "jobs.priority2"))
		t.requireLettersFrom("jobs.priority2")
	})
}

// A group from an earlier release has no list, and may never have written a dead letter.
func TestWorkersWithoutWriteOutlastBrokers(t *testing.T) {
	authorizer := &AuthorizerConfig{SuperUsers: []string{"User:broker"}, AllowEveryoneIfNoACLFound: true}
	withAuthorizer(t, 3, SASLConfig{}, authorizer, func(ctx context.Context, tt *testing.T, s *secured) {
		t := &payroll{&queueTest{tt, ctx, s.Cluster, s.as("alice")}, s, s.as("bob")}
		t.createDeadTopic()
		require.NoError(t, t.reject(t.bob, "jobs"))
		keeper, err := s.Ensemble().Connect(ctx)
		require.NoError(t, err)
		defer keeper.Close()
		_, err = keeper.Set(ctx, zklayout.GroupConfigPath("mail"), zklayout.EncodeConfig(map[string]string{
			share.KeyDeadLetters: deadTopic, share.KeyReset: "earliest", share.KeyIsolation: "read_committed",
		}), zk.AnyVersion)
		require.NoError(t, err)

		worker, err := t.bob.NewQueue(QueueConfig{Name: "mail", Topic: "jobs", DeadLetters: deadTopic})
		require.NoError(t, err)
		for _, id := range s.IDs() { // each leader and each coordinator moves once
			require.NoError(t, errors.Join(s.Stop(ctx, id), s.Restart(ctx, id), s.Settle(ctx)))
			require.NoError(t, worker.Send(ctx, &Message{}))
			require.Len(t, t.receive(worker, 5*time.Second, func(context.Context, *Message) error { return Reject(nil) }), 1)
			require.ErrorIs(t, t.reject(t.bob, "own"), ErrTopicAuthorizationFailed)
		}
		t.requireLettersFrom("jobs", "jobs", "jobs")
	})
}

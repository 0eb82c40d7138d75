//go:build integration

package open_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// These tests show that the jobs of a JobQueue on another's topic wait for its first receiver (R38).

// keepAddresses are the places in which a finished record is deleted in different ways.
var keepAddresses = map[string]struct{ address, options string }{
	"on disk":                     {"file:", ""},
	"in memory":                   {"mem:", ""},
	"in memory, with a retention": {"mem:", "?retention=1m"},
}

// outlastRetention returns when the brokers' retention has ended, and has been applied. On a disk it gives them one.
func (t *keepTest) outlastRetention() {
	if t.address == "mem:" {
		t.pass(twoChecks)
		return
	}
	t.restartAfter(8*keepDay, aWeek)
}

func (t *keepTest) send(cfg mq.QueueConfig, messages ...*mq.Message) {
	require.NoError(t, t.queue(cfg).Send(t.ctx, messages...))
}

func TestJobsWaitForTheirFirstReceiverBesideOtherQueues(t *testing.T) {
	mailers := renamedJobQueue("mail, 100% *", "mail")
	mailers.DeadLetters = "dlq.mailers"
	mailers.Priorities = 2
	for kind, audit := range map[string]mq.QueueConfig{"jobs": renamedJobQueue("audit", "mail"), "events": mq.EventQueue("audit", "mail")} {
		for place, at := range keepAddresses {
			for _, auditIsFirst := range []bool{false, true} {
				t.Run(fmt.Sprint(kind, " ", place, " ", auditIsFirst), func(t *testing.T) {
					withService(t, at.address, at.options, func(t *keepTest) {
						t.create("mail")
						if auditIsFirst {
							t.declare(audit)
						}
						t.send(mailers, &mq.Message{}, &mq.Message{Priority: 1})
						require.Equal(t, 2, t.work(audit))
						t.outlastRetention()

						require.Equal(t, 2, t.work(mailers))
						require.Zero(t, t.left("mail")+t.left("mail.priority1"))
					})
				})
			}
		}
	}
}

func TestJobQueueOfAnotherNameTakesNoJobsFromASender(t *testing.T) {
	for _, workerIsFirst := range []bool{false, true} {
		withService(t, "mem:", "", func(t *keepTest) {
			other := renamedJobQueue("other", "mail")
			if workerIsFirst {
				t.declare(other)
			}
			t.send(mq.JobQueue("mail"), &mq.Message{})
			require.Equal(t, 1, t.work(other))
			require.Equal(t, 1, t.work(mq.JobQueue("mail")))
			require.Zero(t, t.left("mail"))
		})
	}
}

func TestJobsOutlastTheirTopicsOwnRetention(t *testing.T) {
	withService(t, "mem:", "", func(t *keepTest) {
		t.create("mail", "retention.ms=60000")
		t.send(mq.JobQueue("mail"), &mq.Message{}, &mq.Message{TTL: time.Second})
		t.pass(twoChecks)
		require.Equal(t, 1, t.work(mq.JobQueue("mail")))
		require.Equal(t, 1, t.left("dlq.mail"))
		require.Zero(t, t.left("mail"))
	})
}

// Only the clients of earlier releases write the list.
func TestStoredListOfAwaitedQueuesHoldsRecords(t *testing.T) {
	withService(t, "mem:", "?retention=1m", func(t *keepTest) {
		t.create("mail", "queue.keep.unfinished=true", "queue.awaited=mailers")
		t.publish("mail", 2)
		t.pass(twoChecks)
		require.Equal(t, 2, t.work(mq.EventQueue("audit", "mail")))
		require.NotZero(t, t.log.Count("a JobQueue has only sent"))
		require.Equal(t, 2, t.work(renamedJobQueue("mailers", "mail")))
		require.Zero(t, t.left("mail"))
	})
}

func TestDeletingASubscriberLeavesTheJobsOfASender(t *testing.T) {
	stats := mq.EventQueue("stats", "mail")
	for _, deleter := range []mq.QueueConfig{stats, queueseam.Bare(stats), renamedJobQueue("stats", "mail")} {
		withService(t, "mem:", "", func(t *keepTest) {
			t.send(mq.JobQueue("mail"), &mq.Message{})
			t.declare(stats)
			require.Equal(t, []string{"mail"}, harness.Must(t.queue(deleter).Delete(t.ctx)))
			require.Equal(t, 1, t.work(mq.JobQueue("mail")))
		})
	}
}

func TestDeletingAnotherQueueLeavesTheJobsOfASender(t *testing.T) {
	mailers := renamedJobQueue("mailers", "mail")
	mailers.Priorities = 2
	for kind, other := range map[string]mq.QueueConfig{"jobs": renamedJobQueue("other", "mail"), "events": mq.EventQueue("other", "mail")} {
		for _, declared := range []bool{false, true} {
			t.Run(fmt.Sprint(kind, " ", declared), func(t *testing.T) {
				withService(t, "file:", "", func(t *keepTest) {
					t.create("mail")
					t.send(mailers, &mq.Message{}, &mq.Message{Priority: 1})
					queue := t.queue(other)
					require.NoError(t, queue.Send(t.ctx, &mq.Message{}))
					if declared {
						require.NoError(t, queue.Declare(t.ctx))
					}
					harness.Must(queue.Delete(t.ctx))
					t.outlastRetention()
					require.Equal(t, 3, t.left("mail")+t.left("mail.priority1"))
					require.Equal(t, 3, t.work(mailers))
				})
			})
		}
	}
}

func TestJobQueuesThatSendAtOnceAreAllDeclared(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 3})
		service := connectService(ctx, t, cluster)
		service.create("mail")
		names := strings.Split("a,b,c,d,e,f,g,h", ",")
		atOnce := func(names []string, call func(*mq.Queue) error) {
			var calls errgroup.Group
			for _, name := range names {
				calls.Go(func() error { return call(service.queue(renamedJobQueue(name, "mail"))) })
			}
			require.NoError(t, calls.Wait())
			service.pass(time.Second)
		}

		atOnce(names, func(q *mq.Queue) error { return q.Send(ctx, &mq.Message{}) })
		for _, info := range harness.Must(service.client.Queues(ctx, names...)) {
			require.EqualValues(t, len(names), info.Ready, info.Name)
		}
	})
}

func TestSenderWithoutRightsOnTheGroupKeepsItsJobs(t *testing.T) {
	harness.WithSecured(t, 1, mq.SASLConfig{}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
		admin := &keepTest{T: t, ctx: ctx, client: s.Admin}
		admin.create("mail")
		s.Allow("alice", mq.ACLAll, mq.ACLTopic, "mail")
		alice := &keepTest{T: t, ctx: ctx, client: s.As("alice")}
		alice.send(mq.JobQueue("mail"), &mq.Message{})
		require.Equal(t, "-1", admin.setting("mail", "retention.ms"))
		require.Equal(t, "false", admin.setting("mail", "queue.delete.finished"))
	})
}

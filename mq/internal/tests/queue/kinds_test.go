//go:build integration

package queue_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// These tests show that a message ends only by being handled, cancelled or dead-lettered, or by its own TTL (R44).

func TestLiteralRetriesAndDeadLetters(t *testing.T) {
	for _, cfg := range []mq.QueueConfig{{Name: "mail"}, {Name: "mail", Topic: "orders"}} {
		harness.WithQueues(t, 1, func(t *harness.QueueTest) {
			q := harness.Must(t.Client.NewQueue(cfg))
			require.NoError(t, q.Send(t.Ctx, &mq.Message{}))
			fail := func(context.Context, *mq.Message) error { return mq.RetryAfter(0, errors.New("down")) }
			require.Len(t, t.Receive(q, time.Minute, fail), 150)
			require.Len(t, t.Records("dlq.mail"), 1)
			t.Redrive(q, 1)
		})
	}
}

func TestOnlyANamedDeadLetterTopicTakesExpiries(t *testing.T) {
	for letters, cfg := range []mq.QueueConfig{{Name: "map", Topic: "positions"}, mq.EventQueue("map", "positions")} {
		harness.WithQueues(t, 1, func(t *harness.QueueTest) {
			q := t.Queue(cfg)
			require.NoError(t, q.Declare(t.Ctx))
			require.NoError(t, q.Send(t.Ctx, &mq.Message{TTL: time.Second}))
			t.Elapse(10 * time.Second)
			info := t.InfoOf(q)
			require.EqualValues(t, letters, info.Dead)
			require.EqualValues(t, 1-letters, info.Dropped)
		})
	}
}

func TestNamedDeadLetterTopicGoesOnTakingExpiriesAfterALiteral(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.JobQueue("mail"))
		require.NoError(t, q.Declare(t.Ctx))
		literal := harness.Must(t.Client.NewQueue(mq.QueueConfig{Name: "mail"}))
		require.Empty(t, t.Receive(literal, 20*time.Second, nil))
		require.NoError(t, literal.Declare(t.Ctx))

		require.NoError(t, q.Send(t.Ctx, &mq.Message{TTL: time.Second}))
		t.Elapse(10 * time.Second)
		require.Equal(t, "dead=1", t.Counts(q))
	})
}

func TestReaderOfDeadLettersHasOthersOfItsOwn(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{Name: "orders", Topic: "dlq.orders"})
		require.NoError(t, q.Send(t.Ctx, &mq.Message{}))
		require.Len(t, t.Receive(q, 10*time.Second, harness.RejectAll), 1)
		require.Len(t, t.Records("dlq.dlq.orders"), 1)
	})
}

func TestErrorNamesTheRightsForDeadLetters(t *testing.T) {
	harness.WithSecured(t, 1, mq.SASLConfig{}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
		s.Allow("bob", mq.ACLAll, mq.ACLTopic, "orders")
		s.Allow("bob", mq.ACLAll, mq.ACLGroup, "mail")
		cfg := mq.QueueConfig{Name: "mail", Topic: "orders"}
		worker := harness.Must(s.As("bob").NewQueue(cfg))
		require.ErrorContains(t, worker.Declare(ctx), "Create, DescribeConfigs and Write on topic dlq.mail")

		require.NoError(t, harness.Must(s.Admin.NewQueue(cfg)).Declare(ctx))
		require.NoError(t, worker.Declare(ctx))
	})
}

func jobsWithSubject(subject string) mq.QueueConfig {
	cfg := mq.JobQueue("notices")
	cfg.Filter.Subjects = []string{subject}
	return cfg
}

func notice(subject string) *mq.Message {
	return &mq.Message{Subject: subject, Key: []byte("ann"), Value: []byte(subject)}
}

func TestUnwantedJobWaitsForALateWorker(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		require.NoError(t, t.Client.AlterGroupConfigs(t.Ctx, "notices", mq.ConfigChange{Name: share.KeyGrace, Value: "30000"}))
		sender := t.Queue(mq.JobQueue("notices"))
		require.NoError(t, sender.Send(t.Ctx, notice("sms"), notice("fax"), notice("mail")))
		require.Equal(t, []string{"mail/1"}, t.Receive(t.Queue(jobsWithSubject("mail")), 2*time.Second, nil))
		require.Equal(t, "ready=2", t.Counts(sender))

		require.Equal(t, []string{"sms/1"}, t.Receive(t.Queue(jobsWithSubject("sms")), time.Minute, nil))
		require.Equal(t, "dead=1", t.Counts(sender))
		require.Equal(t, sharepartition.ReasonUnwanted, harness.HeaderText(t.Records("dlq.notices")[0], share.LetterReason))
	})
}

func TestWorkerOfALaterReleaseGetsTheGracePeriod(t *testing.T) {
	for _, before := range []string{"a run", "a declaration", "an outage", "turns"} {
		harness.WithQueues(t, 1, func(t *harness.QueueTest) {
			require.NoError(t, t.Client.AlterGroupConfigs(t.Ctx, "notices", mq.ConfigChange{Name: share.KeyGrace, Value: "30000"}))
			cfg := jobsWithSubject("mail")
			cfg.TurnsByKey = before == "turns"
			mail := t.Queue(cfg)
			t.Receive(mail, time.Minute, nil)
			require.NoError(t, mail.Send(t.Ctx, notice("sms"), notice("mail")))
			switch before {
			case "a declaration":
				require.NoError(t, mail.Declare(t.Ctx))
			case "an outage":
				t.Elapse(2 * time.Minute)
			}

			require.Equal(t, []string{"mail/1"}, t.Receive(mail, 2*time.Second, nil), before)
			require.Equal(t, []string{"sms/1"}, t.Receive(t.Queue(jobsWithSubject("sms")), 2*time.Second, nil), before)
			require.Empty(t, t.Counts(mail), before)
		})
	}
}

func TestLateWorkerGetsItsJobsInOrder(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		mail := t.Queue(jobsWithSubject("mail"))
		var want []string
		for i := range 10 {
			if i == 5 {
				require.Empty(t, t.Receive(mail, 2*time.Second, nil))
			}
			require.NoError(t, mail.Send(t.Ctx, &mq.Message{Subject: "sms", Value: fmt.Append(nil, i)}))
			want = append(want, fmt.Sprint(i, "/1"))
		}
		require.Equal(t, want, t.Receive(t.Queue(jobsWithSubject("sms")), 2*time.Second, nil))
	})
}

func TestPausedQueueKeepsItsUnwantedJobs(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
		require.NoError(t, t.Client.AlterGroupConfigs(t.Ctx, "notices", mq.ConfigChange{Name: share.KeyGrace, Value: "30000"}))
		q := t.Queue(mq.JobQueue("notices"))
		require.NoError(t, q.Send(t.Ctx, notice("sms")))
		defer t.Start(jobsWithSubject("mail"), nil).Stop()
		t.Pass(5 * time.Second)
		require.NoError(t, q.Pause(t.Ctx))
		t.Pass(time.Minute)
		require.Equal(t, "ready=1 receivers=1", t.Counts(q))

		require.NoError(t, q.Resume(t.Ctx))
		t.Pass(5 * time.Second)
		require.Equal(t, "dead=1 receivers=1", t.Counts(q))
	})
}

func TestJobOfADepartedWorkerGetsOneGracePeriod(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		require.NoError(t, t.Client.AlterGroupConfigs(t.Ctx, "notices", mq.ConfigChange{Name: share.KeyGrace, Value: "60000"}))
		sms := t.Queue(jobsWithSubject("sms"))
		t.Receive(sms, 2*time.Second, nil)
		require.NoError(t, sms.Send(t.Ctx, notice("sms")))
		require.Empty(t, t.Receive(t.Queue(jobsWithSubject("mail")), 90*time.Second, nil))
		require.Equal(t, "dead=1", t.Counts(sms))
	})
}

// With so many queues on a topic, the broker reads it once for those that have a filter.
func TestUnwantedJobIsNotSkippedBesideManySubscribers(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
		require.NoError(t, t.Client.AlterGroupConfigs(t.Ctx, "notices", mq.ConfigChange{Name: share.KeyGrace, Value: "10000"}))
		mail := t.Queue(jobsWithSubject("mail"))
		var workers sync.WaitGroup
		workers.Go(func() { t.Receive(mail, time.Minute, nil) })
		for i := range 10 {
			subscriber := t.Queue(mq.EventQueue(fmt.Sprint("audit", i), "notices"))
			workers.Go(func() { t.Receive(subscriber, time.Minute, nil) })
		}

		t.Elapse(30 * time.Second)
		require.NoError(t, mail.Send(t.Ctx, notice("fax")))
		workers.Wait()
		require.Equal(t, "dead=1", t.Counts(mail))
	})
}

func TestUnwantedJobBlocksNoKey(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		cfg := jobsWithSubject("mail")
		cfg.OrderByKey = true
		q := t.Queue(cfg)
		require.NoError(t, q.Send(t.Ctx, notice("fax"), notice("mail")))
		require.Equal(t, []string{"mail/1"}, t.Receive(q, 5*time.Second, nil))
		require.Equal(t, "dead=1", t.Counts(q))
	})
}

func TestTopicNamedLikeAPriorityIsLeftAlone(t *testing.T) {
	for _, queueIsFirst := range []bool{false, true} {
		harness.WithQueues(t, 1, func(t *harness.QueueTest) {
			acme := t.Queue(mq.JobQueue("acme"))
			if queueIsFirst {
				require.NoError(t, acme.Declare(t.Ctx))
			}
			require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "acme.priority1"}))
			producer := harness.Must(t.Client.NewProducer(mq.ProducerConfig{}))
			require.NoError(t, producer.SendSync(t.Ctx, &mq.Record{Topic: "acme.priority1"}))

			require.Empty(t, t.Receive(acme, 20*time.Second, nil))
			require.Empty(t, t.Counts(acme))
			harness.Must(acme.Delete(t.Ctx))
			require.Len(t, t.Records("acme.priority1"), 1)
		})
	}
}

func TestSecondOfTwoQueuesThatWouldShareATopicIsRefused(t *testing.T) {
	for _, names := range []string{"acme acme.priority1", "acme.priority1 acme"} {
		harness.WithQueues(t, 1, func(t *harness.QueueTest) {
			first, second, _ := strings.Cut(names, " ")
			require.NoError(t, t.Queue(mq.JobQueue(first)).Send(t.Ctx, &mq.Message{}))
			require.ErrorIs(t, t.Queue(mq.JobQueue(second)).Declare(t.Ctx), mq.ErrInvalidConfig)
			require.Len(t, t.Receive(t.Queue(mq.JobQueue(first)), 5*time.Second, nil), 1)
		})
	}
}

func TestRedriveDropsARequestThatHasTimedOut(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		cfg := mq.JobQueue("agents") // a queue with its topic's name would keep no letter
		cfg.Topic = "bookings"
		q := t.Queue(cfg)
		require.NoError(t, q.Declare(t.Ctx))
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("job"), TTL: time.Second}))
		ctx, cancel := context.WithTimeout(t.Ctx, time.Second)
		defer cancel()
		_, err := t.Client.Request(ctx, "bookings", &mq.Message{})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		t.Elapse(10 * time.Second)
		require.Equal(t, "dead=2", t.Counts(q))

		t.Redrive(q, 1)
		require.Equal(t, []string{"job/1"}, t.Receive(q, 5*time.Second, nil))
		require.Empty(t, t.Counts(q))
	})
}

func TestSubscriberDoesNotMakeItsTopicAPriority(t *testing.T) {
	for _, steps := range []string{"topic subscriber queue", "queue topic subscriber", "queue subscriber", "subscriber queue"} {
		harness.WithQueues(t, 1, func(t *harness.QueueTest) {
			acme := t.Queue(mq.JobQueue("acme"))
			audit := t.Queue(mq.EventQueue("audit", "acme.priority1"))
			for step := range strings.FieldsSeq(steps) {
				switch step {
				case "topic":
					require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "acme.priority1"}))
				case "subscriber":
					require.NoError(t, audit.Declare(t.Ctx), steps)
				case "queue":
					require.NoError(t, acme.Declare(t.Ctx), steps)
				}
			}
			require.NoError(t, audit.Send(t.Ctx, &mq.Message{}))
			require.Empty(t, t.Receive(acme, 20*time.Second, nil), steps)
			require.Len(t, t.Receive(audit, 20*time.Second, nil), 1, steps)
			require.Len(t, t.Records("acme.priority1"), 1, steps)

			cfg := mq.JobQueue("acme")
			cfg.Priorities = 2
			require.NoError(t, t.Queue(cfg).Send(t.Ctx, &mq.Message{Priority: 1, Value: []byte("urgent")}))
			require.NoError(t, audit.Declare(t.Ctx))
			require.Contains(t, t.Receive(acme, 20*time.Second, nil), "urgent/1", steps)
		})
	}
}

func TestRedriveDropsARequestThatWasRejectedLate(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		cfg := mq.JobQueue("agents") // a queue with its topic's name would keep no letter
		cfg.Topic = "bookings"
		q := t.Queue(cfg)
		require.NoError(t, q.Declare(t.Ctx))
		ctx, cancel := context.WithTimeout(t.Ctx, 20*time.Second)
		defer cancel()
		failure := make(chan error, 1)
		go func() {
			_, err := t.Client.Request(ctx, "bookings", &mq.Message{})
			failure <- err
		}()
		t.Elapse(15 * time.Second)
		require.Len(t, t.Receive(q, 2*time.Second, harness.RejectAll), 1)
		t.Elapse(8 * time.Second)
		require.Error(t, <-failure)

		t.Redrive(q, 0)
		require.Empty(t, t.Receive(q, 2*time.Second, nil))
		require.Empty(t, t.Counts(q))
	})
}

func TestWaitForLateWorkersEndsBetweenShortRuns(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		require.NoError(t, t.Client.AlterGroupConfigs(t.Ctx, "notices", mq.ConfigChange{Name: share.KeyGrace, Value: "120000"}))
		sender := t.Queue(mq.JobQueue("notices"))
		require.NoError(t, sender.Send(t.Ctx, notice("fax")))
		require.Empty(t, t.Receive(t.Queue(jobsWithSubject("mail")), 5*time.Second, nil))
		require.Equal(t, "ready=1", t.Counts(sender))

		t.Elapse(2 * time.Minute)
		require.Empty(t, t.Receive(t.Queue(jobsWithSubject("mail")), 5*time.Second, nil))
		require.Equal(t, "dead=1", t.Counts(sender))
	})
}

func TestDeleteKeepsAHistoryThatTheQueueHasSpared(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Configs: map[string]string{share.KeyOwned: "true"}}))
		producer := harness.Must(t.Client.NewProducer(mq.ProducerConfig{}))
		require.NoError(t, producer.SendSync(t.Ctx, &mq.Record{Topic: "orders"}))
		q := t.Queue(mq.JobQueue("orders"))
		require.Len(t, t.Receive(q, 5*time.Second, nil), 1)
		for range 2 {
			require.Equal(t, []string{"orders"}, harness.Must(q.Delete(t.Ctx)))
		}
		require.Len(t, t.Records("orders"), 1)
	})
}

func TestSendersDuplicateWindowOutlastsTheWorkersThatShareIt(t *testing.T) {
	for _, workerIsFirst := range []bool{false, true} {
		harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
			cfg := mq.JobQueue("mail")
			cfg.DuplicateWindow = time.Hour
			sender := t.Queue(cfg)
			if workerIsFirst {
				t.Receive(t.Queue(cfg), 5*time.Second, nil)
			}
			require.NoError(t, sender.Send(t.Ctx, &mq.Message{ID: "a"}))
			require.Len(t, t.Receive(t.Queue(cfg), 5*time.Second, nil), 1)

			plain := t.Queue(mq.JobQueue("mail"))
			t.Receive(plain, 20*time.Second, nil)
			require.NoError(t, sender.Send(t.Ctx, &mq.Message{ID: "b"}, &mq.Message{ID: "b"}))
			require.Len(t, t.Receive(plain, 5*time.Second, nil), 1)

			require.NoError(t, plain.Declare(t.Ctx))
			require.NoError(t, sender.Send(t.Ctx, &mq.Message{ID: "c"}, &mq.Message{ID: "c"}))
			require.Len(t, t.Receive(plain, 5*time.Second, nil), 1)
			require.NoError(t, plain.Send(t.Ctx, &mq.Message{ID: "d"}, &mq.Message{ID: "d"}))
			require.Len(t, t.Receive(plain, 5*time.Second, nil), 2)
		})
	}
}

func TestSendersDuplicateWindowOutlastsADeclarationOfOrder(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		once, ordered := mq.JobQueue("mail"), mq.JobQueue("mail")
		once.DuplicateWindow = time.Hour
		ordered.OrderByKey = true
		sender, worker := t.Queue(once), t.Queue(ordered)
		require.NoError(t, sender.Send(t.Ctx, &mq.Message{ID: "a"}))
		require.NoError(t, worker.Declare(t.Ctx))

		require.NoError(t, sender.Send(t.Ctx, &mq.Message{ID: "b"}, &mq.Message{ID: "b"}))
		require.Len(t, t.Receive(worker, 5*time.Second, nil), 2)
	})
}

func TestDeclarationWithTheSendersOrderEndsTheirWindow(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		cfg := mq.JobQueue("mail")
		cfg.OrderByKey = true
		cfg.DuplicateWindow = time.Hour
		require.NoError(t, t.Queue(cfg).Send(t.Ctx, &mq.Message{ID: "a"}))

		cfg.DuplicateWindow = 0
		q := t.Queue(cfg)
		require.NoError(t, q.Declare(t.Ctx))
		require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "b"}, &mq.Message{ID: "b"}))
		require.Len(t, t.Receive(q, 5*time.Second, nil), 3)
	})
}

func TestEventQueueThatOnlySendsLeavesTheRetentionAlone(t *testing.T) {
	for _, use := range []string{"order", "purge", "cancel"} {
		for _, hasSubscriber := range []bool{false, true} {
			harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
				retention := map[string]string{"retention.ms": "60000", "segment.ms": "10000"}
				require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "steps", Configs: retention}))
				cfg := mq.EventQueue("timers", "steps")
				cfg.OrderByKey = use == "order"
				timers := t.Queue(cfg)
				require.NoError(t, timers.Send(t.Ctx, &mq.Message{ID: "a"}))
				switch use {
				case "purge":
					require.EqualValues(t, 1, harness.Must(timers.Purge(t.Ctx)))
				case "cancel":
					require.EqualValues(t, 1, harness.Must(timers.Cancel(t.Ctx, "a")))
				}
				require.NoError(t, timers.Send(t.Ctx, &mq.Message{TTL: time.Minute}, &mq.Message{}))
				if hasSubscriber {
					require.Len(t, t.Receive(t.Queue(mq.EventQueue("audit", "steps")), 5*time.Second, nil), 3)
				}

				t.Elapse(20 * time.Minute)
				require.Empty(t, t.Records("steps"), "%s, subscriber: %v", use, hasSubscriber)
				require.Zero(t, t.InfoOf(timers).Dead, use)
			})
		}
	}
}

// Counting a declared queue takes no right to read, so a caller's filter must not show what the headers contain.
func TestDeclaredFilterCountsOnATopicNamedLikeAPriority(t *testing.T) {
	for _, topic := range []string{"acme", "acme.priority1"} {
		harness.WithQueues(t, 1, func(t *harness.QueueTest) {
			cfg := mq.EventQueue("audit", topic)
			cfg.Filter.Subjects = []string{"wanted"}
			q := t.Queue(cfg)
			require.NoError(t, q.Declare(t.Ctx))
			require.NoError(t, q.Send(t.Ctx, &mq.Message{Subject: "wanted"}, &mq.Message{Subject: "other"}))

			cfg.Filter.Subjects = []string{"other"}
			require.EqualValues(t, 1, t.InfoOf(harness.Must(t.Client.NewQueue(cfg))).Ready, topic)
		})
	}
}

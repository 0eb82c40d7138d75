//go:build integration

package queue_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/results"
)

// These two keys have the same share.KeyHash.
const twinKey, otherTwinKey = "8yn0iYCKYHlIj4-BwPqk", "GReLUrM4wMqfg9yzV3KQ"

// statesOfKey returns the states of the messages with a key, sorted.
func statesOfKey(t *harness.QueueTest, q *mq.Queue, key string) (states []string) {
	t.Helper()
	for m, err := range q.FindKey(t.Ctx, key) {
		require.NoError(t, err)
		require.Equal(t, key, string(m.Key))
		states = append(states, string(m.State))
	}
	slices.Sort(states)
	return states
}

// manyOfKeys returns n jobs for each key, alternating. A job's value is its key and its number.
func manyOfKeys(n int, keys ...string) (jobs []*mq.Message) {
	for i := range n {
		for _, key := range keys {
			jobs = append(jobs, &mq.Message{Key: []byte(key), Value: []byte(key + strconv.Itoa(i))})
		}
	}
	return jobs
}

func untilInterrupted(m *mq.Message) error {
	<-m.Context().Done()
	return m.Context().Err()
}

func TestFindKeyAndCancelKeyInEachState(t *testing.T) {
	for _, kill := range []string{"never", "before", "after"} {
		t.Run("kill="+kill, func(t *testing.T) {
			harness.WithQueues(t, 3, func(t *harness.QueueTest) { findKeyAndCancelKeyInEachState(t, kill) })
		})
	}
}

func findKeyAndCancelKeyInEachState(t *harness.QueueTest, kill string) {
	cfg := mq.JobQueue("orders")
	cfg.Priorities = 2
	cfg.Concurrency = 2
	cfg.RetryBackoff = time.Hour
	q := t.Queue(cfg)
	send := func(state string, job mq.Message) {
		for _, key := range []string{"A", "B"} {
			m := job
			m.Key = []byte(key)
			m.ID = key + "/" + state
			m.Value = []byte(state)
			require.NoError(t, q.Send(t.Ctx, &m))
		}
		t.Elapse(2 * time.Second)
	}
	release := make(chan struct{})
	receiver := t.Start(cfg, func(m *mq.Message) error {
		if string(m.Value) == "running" {
			<-release
		}
		return map[string]error{"dead": mq.Reject(nil), "retrying": errors.New("no route")}[string(m.Value)]
	})
	send("done", mq.Message{})
	send("dead", mq.Message{Priority: 1})
	send("retrying", mq.Message{})
	send("running", mq.Message{})
	send("ready", mq.Message{Priority: 1})
	send("delayed", mq.Message{Delay: 2 * time.Minute})
	send("schedule", mq.Message{Repeat: &mq.Schedule{Cron: "@yearly"}})
	all := strings.Fields("dead delayed delayed ready retrying running")
	require.Equal(t, all, statesOfKey(t, q, "A"))
	receiver.Take()

	require.NoError(t, q.Pause(t.Ctx)) // so that B's ready job stays
	if kill == "before" {
		killLeader(t, "orders")
	}
	t.Changed(len(all))(q.CancelKey(t.Ctx, "A"))
	require.Empty(t, statesOfKey(t, q, "A"), "although a handler is still running")
	if kill == "after" {
		killLeader(t, "orders")
	}
	t.Elapse(10 * time.Second)
	require.Equal(t, all, statesOfKey(t, q, "B"))
	t.Changed(0)(q.CancelKey(t.Ctx, "A"))

	close(release)
	require.NoError(t, q.Resume(t.Ctx))
	t.Elapse(2 * time.Minute)
	receiver.Stop()
	require.Equal(t, []string{"ready", "delayed"}, receiver.Take())
	require.Equal(t, "retrying=1 dead=1", t.Counts(q))
	require.EqualValues(t, 1, t.InfoOf(q).Schedules)
}

func TestCancelKeyEndsAScheduleWithItsTicks(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
		q := t.Queue(mq.JobQueue("orders"))
		require.NoError(t, t.Queue(mq.EventQueue("audit", "orders")).Declare(t.Ctx))
		for _, key := range []string{"A", "B"} {
			require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: key, Key: []byte(key), Value: []byte(key), Repeat: &mq.Schedule{Every: time.Minute}}))
		}
		t.Elapse(150 * time.Second)
		require.Equal(t, []string{"delayed", "ready", "ready"}, statesOfKey(t, q, "A"))

		t.Changed(3)(q.CancelKey(t.Ctx, "A"))
		t.RestartBroker()
		require.Equal(t, slices.Repeat([]string{"B/1"}, 4), t.Receive(q, 2*time.Minute, nil))
		require.Len(t, t.Records("orders"), 2+4, "the schedule has ended for the subscriber too")
	})
}

func TestCancelKeyDropsALongBacklogForGood(t *testing.T) {
	const jobs = 50_000
	for _, name := range []string{"turns", "order", "neither"} {
		t.Run(name, func(t *testing.T) {
			harness.WithQueues(t, 1, func(t *harness.QueueTest) {
				cfg := mq.JobQueue("orders")
				cfg.TurnsByKey = name == "turns"
				cfg.OrderByKey = name == "order"
				cfg.Concurrency = 1 + harness.Btoi(cfg.OrderByKey) // a free handler has the leader read on
				q := t.Queue(cfg)
				require.NoError(t, q.Send(t.Ctx, manyOfKeys(jobs, "A")...))
				receiver := t.Start(cfg, untilInterrupted)
				require.Len(t, statesOfKey(t, q, "A"), jobs)

				t.Changed(jobs)(q.CancelKey(t.Ctx, "A"))
				t.Elapse(time.Second)
				receiver.Stop()
				require.Equal(t, []string{"A0"}, receiver.Take(), "no job starts because an earlier one is cancelled")
				require.Empty(t, t.Counts(q))

				require.NoError(t, q.Send(t.Ctx, jobsOfKey("A", "w", "x", "y", "z")...))
				t.RestartBroker()
				require.Equal(t, strings.Fields("w/1 x/1 y/1 z/1"), t.Receive(q, 20*time.Second, nil))
			})
		})
	}
}

// The partition stays so full that the key's next jobs form a backlog again, behind the cancelled one that still runs.
func TestNewBacklogRevivesNoCancelledJob(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		const jobs = 12_000
		cfg := mq.QueueConfig{OrderByKey: true, Concurrency: 3}
		q := t.Queue(cfg)
		require.NoError(t, q.Send(t.Ctx, manyOfKeys(jobs, "B")...))
		require.NoError(t, q.Send(t.Ctx, manyOfKeys(jobs, "A")...))
		release := make(chan struct{})
		receiver := t.Start(cfg, func(*mq.Message) error {
			<-release
			return nil
		})

		t.Changed(jobs)(q.CancelKey(t.Ctx, "A"))
		require.NoError(t, q.Send(t.Ctx, jobsOfKey("A", "w", "x", "y", "z")...))
		t.Elapse(time.Second)
		require.EqualValues(t, jobs-1+4, t.InfoOf(q).Blocked)
		t.RestartBroker()
		t.Changed(jobs)(q.CancelKey(t.Ctx, "B"))

		close(release)
		t.Elapse(20 * time.Second)
		receiver.Stop()
		require.ElementsMatch(t, strings.Fields("B0 A0 w x y z"), receiver.Take())
	})
}

func TestCancelKeySparesAKeyWithTheSameHash(t *testing.T) {
	require.Equal(t, share.KeyHash([]byte(twinKey)), share.KeyHash([]byte(otherTwinKey)))
	for _, c := range []struct {
		jobs    int
		refused bool
	}{{100, false}, {20_000, true}} {
		t.Run(strconv.Itoa(c.jobs), func(t *testing.T) {
			harness.WithQueues(t, 1, func(t *harness.QueueTest) {
				require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Partitions: 1}))
				cfg := mq.JobQueue("orders")
				cfg.OrderByKey = true
				q := t.Queue(cfg)
				require.NoError(t, q.Declare(t.Ctx))
				require.NoError(t, q.Send(t.Ctx, manyOfKeys(c.jobs, twinKey, otherTwinKey)...))

				n, err := q.CancelKey(t.Ctx, twinKey)
				if c.refused {
					require.ErrorIs(t, err, mq.ErrInvalidRecordState)
					require.ErrorContains(t, err, "another key that has the same hash")
					require.Positive(t, n)
				} else {
					t.Changed(c.jobs)(n, err)
				}
				left := len(statesOfKey(t, q, twinKey))
				require.Equal(t, c.jobs, n+left)

				t.RestartBroker()
				got := t.Receive(q, 4*time.Minute, nil)
				others := slices.DeleteFunc(slices.Clone(got), func(job string) bool { return strings.HasPrefix(job, twinKey) })
				require.Equal(t, c.jobs, len(others))
				require.Equal(t, left, len(got)-len(others))
				for i, job := range others {
					require.Equal(t, fmt.Sprintf("%s%d/1", otherTwinKey, i), job)
				}
			})
		})
	}
}

func TestCancelKeyAndAnOpenTransaction(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Send(t.Ctx, keyedJob("before", "A"), keyedJob("other", "B")))
		require.NoError(t, t.Transactional("tx").Transact(t.Ctx, func(tx *mq.Transaction) error {
			require.NoError(t, q.SendIn(tx, keyedJob("within", "A"), &mq.Message{Key: []byte("A"), Delay: time.Minute}))
			t.Elapse(time.Second)
			require.Equal(t, []string{"blocked", "delayed", "ready"}, statesOfKey(t, q, "A"))

			n, err := q.CancelKey(t.Ctx, "A")
			require.ErrorIs(t, err, mq.ErrInvalidRecordState)
			require.ErrorContains(t, err, "open transaction")
			require.Equal(t, 2, n)
			t.Changed(1)(q.CancelKey(t.Ctx, "B"))
			return nil
		}))
		t.Changed(1)(q.CancelKey(t.Ctx, "A"))
		require.Empty(t, t.Receive(q, 70*time.Second, nil))
	})
}

func TestCancelKeyAtTheLimitOfUnfinishedMessages(t *testing.T) {
	if testing.Short() {
		t.Skip("sends 250,000 messages")
	}
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Send(t.Ctx, keyedJob("first", "A")))
		require.NoError(t, q.Send(t.Ctx, manyOfKeys(share.PendingMax+10, "B")...))
		require.NoError(t, q.Send(t.Ctx, keyedJob("last", "A")))

		n, err := q.CancelKey(t.Ctx, "A")
		require.ErrorIs(t, err, mq.ErrInvalidRecordState)
		require.ErrorContains(t, err, "first 250000")
		require.Equal(t, 1, n)
		t.Changed(share.PendingMax + 10)(q.CancelKey(t.Ctx, "B")) // a key's own messages are no obstacle
		t.Changed(1)(q.CancelKey(t.Ctx, "A"))
	})
}

func TestCancelKeyWaitsForADyingJob(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.JobQueue("orders"))
		require.NoError(t, q.Declare(t.Ctx))
		takeLetters := func(value string) {
			require.NoError(t, t.Client.AlterTopicConfigs(t.Ctx, q.Config().DeadLetters, mq.ConfigChange{Name: share.KeyTakesLetters, Value: value}))
		}
		require.NoError(t, q.Send(t.Ctx, keyedJob("dying", "A")))
		t.Receive(q, 2*time.Second, func(context.Context, *mq.Message) error {
			takeLetters("false")
			return mq.Reject(nil)
		})
		takeLetters("false")
		require.Equal(t, []string{"dying"}, statesOfKey(t, q, "A"))

		short, cancel := context.WithTimeout(t.Ctx, 10*time.Second)
		defer cancel()
		_, err := q.CancelKey(short, "A")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		t.Elapse(10 * time.Second) // for the requests that the call has abandoned

		require.NoError(t, q.Send(t.Ctx, keyedJob("ready", "A")))
		n, err := q.CancelKey(t.Ctx, "A")
		require.ErrorIs(t, err, mq.ErrInvalidRecordState)
		require.ErrorContains(t, err, "cannot be written to dlq.")
		require.Equal(t, 1, n)

		time.AfterFunc(20*time.Second, func() { takeLetters("true") })
		t.Changed(1)(q.CancelKey(t.Ctx, "A"))
		require.Empty(t, t.Counts(q))
	})
}

func TestCancelKeyCatchesADeadLetterThatIsBeingRedriven(t *testing.T) {
	synctest.Test(t, func(tt *testing.T) {
		cluster := mqtest.Start(tt, mq.ClusterConfig{Brokers: 1, Servers: 1})
		t := &harness.QueueTest{T: tt, Ctx: tt.Context(), Cluster: cluster.Cluster, Client: cluster.Connect()}
		q := t.Queue(mq.JobQueue("orders"))
		require.NoError(t, q.Send(t.Ctx, keyedJob("dead", "A"), keyedJob("kept", "B")))
		t.Receive(q, 2*time.Second, harness.RejectAll)

		cluster.Inject(kmsg.Produce, mqtest.Fault{Delay: 5 * time.Second}) // the copies arrive late
		redriven := make(chan error, 1)
		go func() {
			_, err := harness.Must(cluster.Connect().NewQueue(mq.JobQueue("orders"))).Redrive(t.Ctx)
			redriven <- err
		}()
		t.Elapse(time.Second)

		t.Changed(1)(q.CancelKey(t.Ctx, "A"))
		require.NoError(t, <-redriven)
		require.Equal(t, []string{"kept/1"}, t.Receive(q, 5*time.Second, nil))
	})
}

func TestCancelKeySparesTheHandlerThatCallsIt(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{OrderByKey: true})
		require.NoError(t, q.Send(t.Ctx, jobsOfKey("A", "erase", "second", "third")...))
		got := t.Receive(q, 10*time.Second, func(ctx context.Context, m *mq.Message) error {
			if m.Deliveries > 1 {
				return nil
			}
			t.Changed(2)(q.CancelKey(ctx, "A"))
			require.NoError(t, ctx.Err())
			return errors.New("the next step has failed")
		})
		require.Equal(t, []string{"erase/1", "erase/2"}, got)

		require.NoError(t, q.Send(t.Ctx, jobsOfKey("A", "held", "second")...))
		for m, err := range q.Messages(t.Ctx) {
			require.NoError(t, err)
			t.Changed(0)(q.CancelKey(t.Ctx, "B"))
			require.NoError(t, m.Context().Err())
			t.Changed(2)(q.CancelKey(t.Ctx, "A"))
			break
		}
		require.Empty(t, t.Receive(q, 10*time.Second, nil))
	})
}

func TestCancelKeyIsForOneQueue(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		const key = "\xff <b>"
		mail := t.Queue(mq.QueueConfig{DeadLetters: "dead"})
		audit := t.Queue(mq.QueueConfig{Name: "audit", DeadLetters: "dead"})
		require.NoError(t, audit.Declare(t.Ctx))
		require.NoError(t, mail.Send(t.Ctx, keyedJob("dead", key)))
		t.Receive(mail, 2*time.Second, harness.RejectAll)
		t.Receive(audit, 2*time.Second, harness.RejectAll)
		require.NoError(t, mail.Send(t.Ctx, keyedJob("ready", key), keyedJob("longer key", key+"x"), &mq.Message{Key: []byte(key), Delay: time.Hour}))

		t.Changed(3)(t.Queue(queueseam.Bare(mq.QueueConfig{})).CancelKey(t.Ctx, key)) // it learns the dead letters' topic
		require.Equal(t, "ready=1", t.Counts(mail))
		require.Equal(t, []string{"dead", "delayed", "ready"}, statesOfKey(t, audit, key))
	})
}

func TestCancelKeyCoversJobsBeyondTheFilterOfAQueueThatHasHadNoReceiver(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		cfg := mq.JobQueue("orders")
		cfg.Filter = mq.Filter{Subjects: []string{"mail"}}
		q := t.Queue(cfg)
		key := []byte("A")
		require.NoError(t, q.Send(t.Ctx,
			&mq.Message{Key: key, Subject: "pdf"},
			&mq.Message{Key: key, Subject: "pdf", Delay: time.Minute},
			&mq.Message{Key: key, Subject: "pdf", ID: "s", Repeat: &mq.Schedule{Every: time.Minute}},
		))
		require.Equal(t, []string{"delayed", "delayed", "ready"}, statesOfKey(t, q, "A"))
		t.Changed(3)(q.CancelKey(t.Ctx, "A"))
		require.Empty(t, t.Receive(t.Queue(mq.JobQueue("orders")), 70*time.Second, nil))
	})
}

// writeLetters writes n dead letters of the queue "orders" for each key, alternating.
func writeLetters(t *harness.QueueTest, q *mq.Queue, n int, keys ...string) {
	require.NoError(t, q.Declare(t.Ctx))
	p := harness.Must(t.Client.NewProducer(mq.ProducerConfig{}))
	headers := []mq.Header{{Key: share.LetterTopic, Value: []byte("orders")}, {Key: share.LetterGroup, Value: []byte("orders")}}
	for _, m := range manyOfKeys(n, keys...) {
		require.NoError(t, p.Send(t.Ctx, &mq.Record{Topic: "dlq.orders", Key: m.Key, Value: m.Value, Headers: headers}, nil))
	}
	require.NoError(t, p.Flush(t.Ctx))
}

func TestKeysAreErasedAmongManyScatteredDeadLetters(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		const letters, group = 9000, "orders" + share.RedriveSuffix
		q := t.Queue(mq.JobQueue("orders"))
		writeLetters(t, q, letters, "A", "B", "C")
		t.Changed(letters)(q.CancelKey(t.Ctx, "B"))
		t.RestartBroker()
		require.Equal(t, "dead=18000", t.Counts(q))
		require.Empty(t, statesOfKey(t, q, "B"))

		// Other clients, and those of release 17, read only the field.
		resp := harness.Must(t.Client.RoundTrip(t.Ctx, 1, &kmsg.OffsetFetchRequest{Version: 5, Group: group})).(*kmsg.OffsetFetchResponse)
		seen := resp.Topics[0].Partitions[0]
		_, err := share.ParseRedriven(seen.Offset, *seen.Metadata)
		require.Error(t, err)

		// The copy command of release 17 commits what it has read.
		standIn := map[mq.TopicPartition]mq.CommittedOffset{{Topic: "dlq.orders"}: {Offset: seen.Offset, Metadata: *seen.Metadata}}
		require.ErrorIs(t, t.Client.CommitOffsets(t.Ctx, group, standIn), mq.ErrOffsetMetadataTooLarge)
		require.NoError(t, t.Client.CommitOffsets(t.Ctx, "ordinary", standIn))

		// vivarium copy does this.
		marks := harness.Must(t.Client.CommittedOffsets(t.Ctx, group))
		require.NoError(t, t.Client.DeleteGroups(t.Ctx, group))
		require.NoError(t, t.Client.CommitOffsets(t.Ctx, group, marks))

		t.Changed(letters)(q.CancelKey(t.Ctx, "A"))
		t.Redrive(q, letters)
		require.Equal(t, slices.Repeat([]string{"ready"}, letters), statesOfKey(t, q, "C"))
		require.Equal(t, "ready=9000", t.Counts(q))
	})
}

func TestCancelKeySaysHowManyScatteredDeadLettersStay(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		const letters = 20
		q := t.Queue(mq.JobQueue("orders"))
		writeLetters(t, q, letters, "A", "B")
		full := map[mq.TopicPartition]mq.CommittedOffset{{Topic: "dlq.orders"}: harness.FullMarks()}
		require.NoError(t, t.Client.CommitOffsets(t.Ctx, "orders"+share.RedriveSuffix, full))
		require.NoError(t, q.Send(t.Ctx, keyedJob("ready", "A")))

		n, err := q.CancelKey(t.Ctx, "A")
		require.ErrorIs(t, err, mq.ErrOffsetMetadataTooLarge)
		left := letters + 1 - n
		require.ErrorContains(t, err, fmt.Sprintf(" %d dead letters with the key stay", left))
		require.Equal(t, slices.Repeat([]string{"dead"}, left), statesOfKey(t, q, "A"))
	})
}

func TestCancelKeyWhileLeadersAreKilled(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		const jobs = 3000 // enough for backlogs
		keys := strings.Fields("A B C D E F")
		cfg := mq.QueueConfig{OrderByKey: true, Concurrency: len(keys) + 1}
		q := t.Queue(cfg)
		require.NoError(t, q.Send(t.Ctx, manyOfKeys(jobs, keys...)...))
		require.NoError(t, q.Send(t.Ctx, jobsOfKey("kept", "x", "y")...))
		receiver := t.Start(cfg, untilInterrupted)

		for i, key := range keys {
			result := make(chan error, 1)
			go func() {
				_, err := q.CancelKey(t.Ctx, key)
				result <- err
			}()
			t.Pass(time.Duration(i) * time.Millisecond)
			t.RestartAll()
			require.NoError(t, <-result)
			require.Empty(t, statesOfKey(t, q, key))
		}
		receiver.Stop()
		t.RestartAll()
		require.Len(t, statesOfKey(t, q, "kept"), 2)
		require.Len(t, t.Receive(q, time.Minute, nil), 2)
	})
}

func TestCancelKeyOnAFullDisk(t *testing.T) {
	harness.WithFullDisks(t, 1, func(t *harness.FullDisks) {
		const jobs = 12_000
		cfg := mq.JobQueue("orders")
		cfg.OrderByKey = true
		q := t.Declared(cfg)
		require.NoError(t, q.Send(t.Ctx, keyedJob("dead", "A")))
		t.Receive(q, 2*time.Second, harness.RejectAll)
		require.NoError(t, q.Send(t.Ctx, manyOfKeys(jobs, "A")...))
		require.NoError(t, q.Send(t.Ctx, keyedJob("kept", "B"), &mq.Message{Key: []byte("A"), Delay: time.Minute}))

		t.Fill(1)
		t.Changed(jobs + 2)(q.CancelKey(t.Ctx, "A"))
		t.RestartBroker()
		t.Heal()
		require.Equal(t, []string{"kept/1"}, t.Receive(q, 2*time.Minute, nil))
		require.Empty(t, t.Counts(q))
	})
}

func TestCallsByKeyAreRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		sender := harness.Must(cluster.Connect().NewQueue(mq.JobQueue("orders")))
		require.NoError(t, sender.Send(t.Context(), keyedJob("x", "A"), &mq.Message{}))
		upgrade := actAsRelease16(cluster)
		client := cluster.Connect()
		q := harness.Must(client.NewQueue(mq.JobQueue("orders")))
		requireRefused := func(key string, want error) {
			require.ErrorIs(t, harness.LastErrorOf(q.FindKey(t.Context(), key)), want)
			n, err := q.CancelKey(t.Context(), key)
			require.ErrorIs(t, err, want)
			require.Zero(t, n)
		}

		requireRefused("A", errors.ErrUnsupported)
		store := harness.Must(results.Open[int, int](t.Context(), client, q, time.Hour))
		defer store.Close()
		_, err := store.FindKey(t.Context(), "A")
		require.ErrorIs(t, err, errors.ErrUnsupported)
		_, err = store.DeleteKey(t.Context(), "A")
		require.ErrorIs(t, err, errors.ErrUnsupported)

		upgrade()
		requireRefused("", mq.ErrInvalidRequest)
		requireRefused(strings.Repeat("A", 2<<20), mq.ErrInvalidRequest)
		require.Zero(t, harness.Must(q.CancelKey(t.Context(), strings.Repeat("\xff", 1_000_000))))
		require.Equal(t, 1, harness.Must(q.CancelKey(t.Context(), "A")))
		require.NoError(t, q.Close())
		requireRefused("A", mq.ErrClosed)
	})
}

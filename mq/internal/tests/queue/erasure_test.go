//go:build integration

package queue_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/results"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

const (
	week = 7 * 24 * time.Hour
	year = 365 * 24 * time.Hour
)

// erasureTest is a cluster that is off while days pass, since virtual time costs processor time while it runs.
type erasureTest struct {
	*harness.QueueTest
	disk *vfs.Mem
	cfg  mq.ClusterConfig
	// beforeChange, unless it is nil, is called before each change of the disk.
	beforeChange atomic.Pointer[func(vfs.Op)]
}

func withErasure(t *testing.T, brokers int, properties map[string]string, fn func(t *erasureTest)) {
	harness.InBubble(t, 3*year, func(ctx context.Context, t *testing.T) {
		e := &erasureTest{QueueTest: &harness.QueueTest{T: t, Ctx: ctx}, disk: vfs.NewMem()}
		watched := vfs.Inject(e.disk, func(op vfs.Op) error {
			if hook := e.beforeChange.Load(); hook != nil && op.Changes() {
				(*hook)(op)
			}
			return nil
		})
		e.cfg = mq.ClusterConfig{
			Brokers: brokers, Servers: 1, DataDir: "bus", FS: opaqueFS{watched},
			Broker: mq.Config{OffsetsTopicNumPartitions: 1, Properties: properties},
		}
		e.start()
		defer func() { e.Client.Close() }()
		fn(e)
	})
}

func (t *erasureTest) start() {
	t.Cluster = harness.StartCluster(t.Ctx, t.T, t.cfg)
	t.Client = harness.Must(t.Cluster.Connect(t.Ctx))
}

// restartAfter stops the cluster for some time, and then lets it run for the ten minutes that erasure may take.
func (t *erasureTest) restartAfter(pause time.Duration) {
	t.Client.Close()
	require.NoError(t, t.Cluster.Shutdown(t.Ctx))
	testwait.Sleep(pause)
	t.start()
	testwait.Sleep(10 * time.Minute)
}

func (t *erasureTest) requireErased(text string) {
	t.Helper()
	require.Empty(t, harness.FilesWith(t.disk, "bus", text), text)
}

func (t *erasureTest) requireStored(text string) {
	t.Helper()
	require.GreaterOrEqual(t, len(harness.FilesWith(t.disk, "bus", text)), t.cfg.Brokers, text)
}

// send sends each message in a batch of its own, so that no compression hides its text.
func (t *erasureTest) send(q *mq.Queue, messages ...*mq.Message) {
	for _, m := range messages {
		require.NoError(t, q.Send(t.Ctx, m))
	}
}

// drop drops the dead letters with some values.
func (t *erasureTest) drop(q *mq.Queue, values ...string) {
	t.Helper()
	refs := t.Refs(q.DeadLetters(t.Ctx))
	for _, value := range values {
		t.Changed(1)(q.DropLetters(t.Ctx, refs[value]))
	}
}

func withValues(values ...string) (messages []*mq.Message) {
	for _, value := range values {
		messages = append(messages, &mq.Message{Value: []byte(value)})
	}
	return messages
}

// postponeSuspended is a handler that never finishes the jobs of the key "suspended".
func postponeSuspended(_ context.Context, m *mq.Message) error {
	if string(m.Key) == "suspended" {
		return mq.Postpone(year)
	}
	return nil
}

// Each tenant has a job in every state, a result and a schedule. The other tenant's lie before and between hers.
func TestErasedTenantLeavesEveryDisk(t *testing.T) {
	const kept, erased = "kept@example.com", "erased@example.com"
	withErasure(t, 3, nil, func(t *erasureTest) {
		q := t.Queue(mq.JobQueue("mail"))
		store := harness.Must(results.Open[int, string](t.Ctx, t.Client, q, year))
		sendToBoth := func(state string, m mq.Message) {
			for _, tenant := range []string{kept, erased} {
				job := m
				job.ID, job.Subject, job.Key, job.Value = tenant[:1]+"/"+state, state, []byte(tenant), []byte(tenant)
				t.send(q, &job)
			}
		}
		sendToBoth("delayed", mq.Message{Delay: year})
		sendToBoth("schedule", mq.Message{Repeat: &mq.Schedule{Cron: "0 0 1 12 *"}})
		for _, state := range []string{"retrying", "dead", "done", "running"} {
			sendToBoth(state, mq.Message{})
		}

		ctx, stop := context.WithCancel(t.Ctx)
		stopped := make(chan error)
		handler := store.Handler(func(ctx context.Context, job *results.Job[int]) (string, error) {
			switch job.Message.Subject {
			case "retrying":
				return "", mq.RetryAfter(month, fmt.Errorf("no answer from %s", job.Message.Key))
			case "dead":
				return "", mq.Reject(fmt.Errorf("no mailbox %s", job.Message.Key))
			case "running":
				<-ctx.Done()
			}
			return string(job.Message.Key), ctx.Err()
		})
		go func() { stopped <- q.Receive(ctx, handler) }()
		t.Elapse(10 * time.Second)
		require.NoError(t, q.Pause(t.Ctx))
		sendToBoth("ready", mq.Message{})
		t.requireStored(erased)

		t.Changed(6)(q.CancelKey(t.Ctx, erased))
		t.Changed(1)(store.DeleteKey(t.Ctx, erased))
		stop()
		<-stopped
		require.NoError(t, store.Close())

		t.restartAfter(week)
		t.requireErased(erased)
		t.RestartAll()
		q = t.Queue(mq.JobQueue("mail"))
		var states []string
		for m, err := range q.FindKey(t.Ctx, kept) {
			require.NoError(t, err)
			states = append(states, m.Subject)
			require.Equal(t, m.Subject == "schedule", m.Repeat != nil)
		}
		require.ElementsMatch(t, []string{"delayed", "schedule", "retrying", "dead", "running", "ready"}, states)
	})
}

func TestMovedScheduleTicksOnceAndOnTime(t *testing.T) {
	withErasure(t, 1, nil, func(t *erasureTest) {
		q := t.Queue(mq.JobQueue("mail"))
		t.send(q, &mq.Message{ID: "report", Repeat: &mq.Schedule{Cron: "0 0 20 * *"}}, &mq.Message{ID: "erased@example.com", Repeat: &mq.Schedule{Every: month}})
		t.Changed(1)(q.Cancel(t.Ctx, "erased@example.com"))
		var tick time.Time
		for m, err := range q.Find(t.Ctx, "report") {
			require.NoError(t, err)
			tick = m.DeliverAt
		}

		t.restartAfter(week)
		t.requireErased("erased@example.com")
		t.restartAfter(time.Until(tick) - 11*time.Minute)
		q = t.Queue(mq.JobQueue("mail"))
		require.Len(t, t.Receive(q, 2*time.Minute, func(_ context.Context, m *mq.Message) error {
			require.WithinDuration(t, tick, m.Tick, 0)
			require.WithinRange(t, time.Now(), tick, tick.Add(time.Second))
			return nil
		}), 1)
		require.EqualValues(t, 1, t.InfoOf(q).Schedules)
	})
}

func TestFinishedJobLeavesFromBehindAWaitingOne(t *testing.T) {
	for name, properties := range map[string]map[string]string{"own files": nil, "packed": {"log.pack.min.replicas": "0"}} {
		t.Run(name, func(t *testing.T) {
			withErasure(t, 1, properties, func(t *erasureTest) {
				cfg := mq.JobQueue("mail")
				cfg.OrderByKey = true
				cfg.DuplicateWindow = time.Minute
				q := t.Queue(cfg)
				suspended := []byte("suspended")
				t.send(q, &mq.Message{Key: suspended, Value: []byte("first")}, &mq.Message{Key: suspended, ID: "cancelled@example.com"},
					&mq.Message{Key: suspended, Value: []byte("second")}, &mq.Message{ID: "finished@example.com"},
					&mq.Message{ID: "renewal", Replace: true, Delay: 2 * year}, &mq.Message{ID: "reminder", Delay: year})
				require.Len(t, t.Receive(q, time.Minute, postponeSuspended), 2)
				t.Changed(1)(q.Cancel(t.Ctx, "cancelled@example.com"))
				t.Changed(1)(q.Cancel(t.Ctx, "reminder"))

				t.restartAfter(week)
				t.requireErased("finished@example.com")
				t.requireErased("cancelled@example.com")
				q = t.Queue(cfg)
				t.send(q, &mq.Message{Key: suspended, Value: []byte("third")})
				t.Changed(1)(q.RetryAllNow(t.Ctx))
				require.Equal(t, []string{"first/1", "second/1", "third/1"}, t.Receive(q, time.Minute, nil))
			})
		})
	}
}

func TestRunningBrokerWalksAgainAfterADay(t *testing.T) {
	if testing.Short() {
		t.Skip("a virtual day of a running broker takes seconds")
	}
	withErasure(t, 1, nil, func(t *erasureTest) {
		q := t.Queue(mq.JobQueue("mail"))
		t.send(q, &mq.Message{Key: []byte("suspended")})
		require.Len(t, t.Receive(q, 10*time.Minute, postponeSuspended), 1)
		t.send(q, withValues("erased@example.com")...)
		require.Len(t, t.Receive(q, time.Hour, nil), 1)
		t.requireStored("erased@example.com")

		t.Client.Close()
		testwait.Sleep(23 * time.Hour)
		t.requireErased("erased@example.com")
	})
}

// The second queue comes while the broker copies the segment, and has begun to work when the copy is ready.
func TestQueueThatIsDeclaredDuringAWalkLosesNoJob(t *testing.T) {
	withErasure(t, 1, nil, func(t *erasureTest) {
		q := t.Queue(mq.JobQueue("mail"))
		t.send(q, &mq.Message{Key: []byte("suspended"), Value: []byte("first")}, &mq.Message{Value: []byte("second")})
		require.Len(t, t.Receive(q, time.Minute, postponeSuspended), 2)

		resume := t.stopWalkAt("mail", ".seg")
		audit := t.Queue(mq.EventQueue("audit", "mail"))
		require.Len(t, t.Receive(audit, time.Second, func(context.Context, *mq.Message) error { return mq.Postpone(time.Hour) }), 2)
		resume()

		t.Elapse(10 * time.Minute)
		t.Changed(2)(audit.RetryAllNow(t.Ctx))
		require.ElementsMatch(t, []string{"first/1", "second/1"}, t.Receive(audit, time.Minute, nil))
	})
}

// Each append waits for the earlier ones, and so gets a later timestamp than its check has seen.
func TestSlowAppendChangesNoDeliveryDate(t *testing.T) {
	withErasure(t, 1, nil, func(t *erasureTest) {
		date := time.Now().Add(time.Hour).Truncate(time.Second)
		job := func() *mq.Message { return &mq.Message{Key: []byte("customer"), DeliverAt: date} }
		var senders []*mq.Queue
		for range 4 {
			other, _ := t.Watched(mq.ClientConfig{})
			senders = append(senders, other.Queue(mq.JobQueue("plans")))
			t.send(senders[len(senders)-1], job())
		}

		t.beforeChange.Store(new(func(vfs.Op) { testwait.Sleep(5 * time.Millisecond) }))
		var wg sync.WaitGroup
		for _, q := range senders {
			wg.Go(func() { assert.NoError(t, q.Send(t.Ctx, job())) })
		}
		wg.Wait()
		t.beforeChange.Store(nil)

		dates := map[int64]int{}
		for m, err := range senders[0].Delayed(t.Ctx) {
			require.NoError(t, err)
			dates[m.DeliverAt.UnixMilli()]++
		}
		require.Equal(t, []int{8}, slices.Collect(maps.Values(dates)))
	})
}

func TestFinishedJobsLeaveFromWithinABacklog(t *testing.T) {
	withErasure(t, 3, nil, func(t *erasureTest) {
		const backlog = 10_500
		cfg := mq.JobQueue("sync")
		cfg.OrderByKey = true
		cfg.DuplicateWindow = time.Minute
		q := t.Queue(cfg)
		jobs := harness.Numbered(backlog)
		for _, job := range jobs {
			job.Key = []byte("suspended")
		}
		require.NoError(t, q.Send(t.Ctx, jobs[:backlog-100]...))
		t.send(q, &mq.Message{ID: "erased@example.com", Key: []byte("active")}, &mq.Message{ID: "twice", Key: []byte("active")},
			&mq.Message{ID: "twice", Key: []byte("suspended"), Value: []byte("duplicate")}, &mq.Message{Value: []byte("keyless@example.com")})
		require.NoError(t, q.Send(t.Ctx, jobs[backlog-100:]...))
		require.Len(t, t.Receive(q, time.Minute, postponeSuspended), 4)
		t.requireStored("erased@example.com")

		t.restartAfter(week)
		t.requireErased("erased@example.com")
		t.requireErased("keyless@example.com")
		t.RestartAll()
		q = t.Queue(cfg)
		t.Changed(1)(q.RetryAllNow(t.Ctx))
		got := t.Receive(q, time.Minute, nil)
		require.Len(t, got, backlog)
		for i, delivery := range got {
			require.Equal(t, strconv.Itoa(i)+"/1", delivery)
		}
	})
}

func TestSharedLetterTopicLosesOnlyTheDroppedLetters(t *testing.T) {
	withErasure(t, 3, nil, func(t *erasureTest) {
		open := func(name string) *mq.Queue {
			cfg := mq.JobQueue(name)
			cfg.DeadLetters = "dlq.shared"
			return t.Queue(cfg)
		}
		kill := func(name string, values ...string) {
			t.send(open(name), withValues(values...)...)
			require.Len(t, t.Receive(open(name), 10*time.Second, harness.RejectAll), len(values))
		}
		kill("mail", "mail-first")
		kill("reports", "report-first", "report-open")
		kill("mail", "mail-second")
		kill("reports", "report-last")
		kill("mail", "mail-last")
		t.drop(open("mail"), "mail-first", "mail-second", "mail-last") // its marks now cover all letters
		t.drop(open("reports"), "report-last")

		t.restartAfter(week)
		for _, value := range []string{"mail-first", "mail-second", "mail-last", "report-last"} {
			t.requireErased(value)
		}
		t.requireStored("report-open")
		t.RestartAll()
		require.Zero(t, t.InfoOf(open("mail")).Dead)
		require.EqualValues(t, 2, t.InfoOf(open("reports")).Dead)
		t.Redrive(open("reports"), 2)
		require.Equal(t, []string{"report-first/1", "report-open/1"}, slices.Sorted(slices.Values(t.Receive(open("reports"), time.Minute, nil))))
	})
}

func TestDroppedLetterWaitsForEveryReader(t *testing.T) {
	withErasure(t, 1, nil, func(t *erasureTest) {
		const letter = "erased@example.com"
		alerts := mq.EventQueue("alerts", "dlq.mail")
		q := t.Queue(mq.JobQueue("mail"))
		require.NoError(t, q.Declare(t.Ctx))
		require.NoError(t, t.Queue(alerts).Declare(t.Ctx))
		t.send(q, withValues(letter)...)
		require.Len(t, t.Receive(q, 10*time.Second, harness.RejectAll), 1)
		t.drop(q, letter)

		t.restartAfter(week)
		require.Len(t, t.Receive(t.Queue(alerts), 10*time.Second, nil), 1, "the subscriber holds the letter")
		moveAuditTo := func(offset int64) {
			require.NoError(t, t.Client.CommitOffsets(t.Ctx, "audit", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "dlq.mail"}: {Offset: offset}}))
		}
		moveAuditTo(0)
		t.restartAfter(time.Hour)
		require.Len(t, t.Records("dlq.mail"), 1, "the consumer group holds it")

		moveAuditTo(1)
		t.restartAfter(time.Hour)
		t.requireErased(letter)
	})
}

// Bob's reminder waits for a year, and a duplicate of Cleo's job for a month. Both were sent within the window of
// Ann's.
func TestOnlyAMessageWithItsIDKeepsAFinishedJob(t *testing.T) {
	for _, brokers := range []int{1, 3} {
		withErasure(t, brokers, nil, func(t *erasureTest) {
			cfg := mq.JobQueue("mail")
			cfg.DuplicateWindow = time.Hour
			q := t.Queue(cfg)
			job := func(id string, delay time.Duration) *mq.Message {
				return &mq.Message{ID: id, Value: []byte(id + "@example.com"), Delay: delay}
			}
			t.send(q, job("bob", year), job("cleo", 0), job("ann", 0), job("dan", 0))
			require.Len(t, t.Receive(q, time.Second, nil), 3)
			t.send(q, &mq.Message{ID: "cleo", Delay: 4 * week}, &mq.Message{ID: "dan"}, &mq.Message{ID: "new", Value: []byte("new")})

			t.restartAfter(week)
			t.requireErased("ann@example.com")
			t.requireStored("cleo@example.com")
			t.requireStored("dan@example.com")

			t.restartAfter(4 * week)
			require.Equal(t, []string{"new/1"}, t.Receive(t.Queue(cfg), time.Minute, nil))
			t.restartAfter(week)
			t.requireErased("cleo@example.com")
			t.requireErased("dan@example.com")
		})
	}
}

func TestReminderKeepsNoRedrivenJob(t *testing.T) {
	withErasure(t, 1, nil, func(t *erasureTest) {
		q := t.Queue(mq.JobQueue("mail"))
		t.send(q, withValues("ann@example.com")...)
		t.Receive(q, time.Second, harness.RejectAll)
		t.Redrive(q, 1)
		t.send(q, &mq.Message{ID: "bob", Delay: year})

		t.Receive(q, 5*time.Minute+50*time.Second, nil) // it ends before the daily search would find the copy old
		require.EqualValues(t, 2, t.LogStart("mail"))
	})
}

func TestDelayedJobThatEveryReaderHasCancelledIsErased(t *testing.T) {
	withErasure(t, 1, nil, func(t *erasureTest) {
		configs := []mq.QueueConfig{mq.JobQueue("mail"), mq.EventQueue("audit", "mail"), mq.EventQueue("push", "mail")}
		for _, cfg := range configs {
			require.NoError(t, t.Queue(cfg).Declare(t.Ctx))
		}
		for _, key := range []string{"ann", "bob", "cleo", "ended"} {
			t.send(t.Queue(configs[0]), &mq.Message{Key: []byte(key), Value: []byte(key + "@example.com"), Delay: 10 * week})
		}
		cancel := func(key string, configs ...mq.QueueConfig) {
			var calls sync.WaitGroup
			for _, cfg := range configs {
				calls.Go(func() {
					n, err := t.Queue(cfg).CancelKey(t.Ctx, key)
					assert.NoError(t, err)
					assert.Equal(t, 1, n)
				})
			}
			calls.Wait()
		}
		cancel("ended", configs...)
		cancel("ann", configs[0])
		cancel("bob", configs[0])

		t.restartAfter(week) // the waiting messages move, and keep their cancellations in headers
		t.requireErased("ended@example.com")
		cancel("ann", configs[1:]...)
		cancel("bob", configs[1])
		t.restartAfter(week)
		t.requireErased("ann@example.com")

		late := mq.EventQueue("late", "mail")
		require.NoError(t, t.Queue(late).Declare(t.Ctx))
		t.restartAfter(8 * week)
		for _, cfg := range []mq.QueueConfig{late, configs[2]} {
			require.ElementsMatch(t, []string{"bob@example.com/1", "cleo@example.com/1"}, t.Receive(t.Queue(cfg), time.Second, nil))
		}
	})
}

// The job queue has no group yet, so no broker lists it as a reader.
func TestSubscribersCancelNoDelayedJobOfAQueueThatHasOnlySent(t *testing.T) {
	for _, subscribers := range [][]string{{"audit"}, {"audit", "push"}} {
		withErasure(t, 1, nil, func(t *erasureTest) {
			jobs := t.Queue(mq.JobQueue("mail"))
			t.send(jobs, &mq.Message{Key: []byte("ann"), Value: []byte("job"), Delay: time.Minute})
			for _, name := range subscribers {
				require.NoError(t, t.Queue(mq.EventQueue(name, "mail")).Declare(t.Ctx))
			}
			for _, name := range subscribers {
				t.Changed(1)(t.Queue(mq.EventQueue(name, "mail")).CancelKey(t.Ctx, "ann"))
			}
			require.Equal(t, []string{"job/1"}, t.Receive(jobs, 2*time.Minute, nil))
		})
	}
}

func TestDelayedJobIsErasedIfItsQueueHasOnlySentAndCancelsFirst(t *testing.T) {
	withErasure(t, 1, nil, func(t *erasureTest) {
		jobs, audit := t.Queue(mq.JobQueue("mail")), t.Queue(mq.EventQueue("audit", "mail"))
		t.send(jobs, &mq.Message{Key: []byte("ann"), Value: []byte("ann@example.com"), Delay: year})
		require.NoError(t, audit.Declare(t.Ctx))
		t.Changed(1)(jobs.CancelKey(t.Ctx, "ann"))
		t.Changed(1)(audit.CancelKey(t.Ctx, "ann"))
		t.restartAfter(week)
		t.requireErased("ann@example.com")
	})
}

//go:build integration

package queue_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// These tests run the sweeper, the mover and the admission of suspects beside other workers, slow brokers and accounts
// that lack a right.

// givenUp leaves jobs finished in their topic, each with a dead letter of Kafka's own.
func (d *disguised) givenUp(jobs ...*mq.Message) {
	client, q := d.work(mq.JobQueue("mail"), nil)
	require.NoError(d, q.Declare(d.Context()))
	ctx := d.Context()
	harness.Must(client.DescribeTopic(ctx, "mail"))
	d.send(q, jobs...)
	testwait.Sleep(time.Minute)
	require.NoError(d, client.Shutdown(ctx))
	for _, job := range d.cluster.Records("mail") {
		letter := &mq.Record{Topic: "dlq.mail", Key: job.Key, Value: job.Value}
		for key, value := range map[string]string{
			"topic": "mail", "partition": fmt.Sprint(job.Partition), "offset": fmt.Sprint(job.Offset), "group": "mail",
			"delivery.count": "10", "message": "Offset delivery count exceeded the threshold.",
		} {
			letter.Headers = append(letter.Headers, mq.Header{Key: "__dlq.errors." + key, Value: []byte(value)})
		}
		d.cluster.ProduceRecords(letter)
	}
	d.runs = nil
}

func (d *disguised) slow(key kmsg.Key, topic string, by time.Duration) {
	d.cluster.Inject(key, mqtest.Fault{Topic: topic, Times: mqtest.Always, Delay: by})
}

// denyMarks is an account without Read on the group mail.redrive. It may have Describe.
func (d *disguised) denyMarks(mayDescribe bool) {
	denial := mqtest.Fault{Group: "mail.redrive", Err: mq.ErrGroupAuthorizationFailed, Times: mqtest.Always, Optional: true}
	d.cluster.Inject(kmsg.OffsetCommit, denial)
	d.cluster.Inject(kmsg.Heartbeat, denial)
	if !mayDescribe {
		d.cluster.Inject(kmsg.OffsetFetch, denial)
	}
}

func TestApacheLongSweepGetsNoSecondSweeper(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		d.givenUp(harness.Numbered(300)...)
		d.slow(kmsg.OffsetCommit, "dlq.mail", 500*time.Millisecond)
		for range 3 {
			d.work(mq.JobQueue("mail"), nil)
		}
		require.Equal(d, 300, len(d.ranAfter(15*time.Minute)))
	})
}

func TestApacheSweeperSkipsALetterThatIsDroppedMeanwhile(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		d.givenUp(harness.Numbered(20)...)
		d.slow(kmsg.Produce, waitingTopic, 500*time.Millisecond)
		_, admin := d.open(mq.JobQueue("mail"), true)
		last := d.letters(admin)[19]
		d.work(mq.JobQueue("mail"), nil)
		for len(d.letters(admin)) > 18 {
			testwait.Sleep(100 * time.Millisecond)
		}
		require.Equal(d, 1, harness.Must(admin.DropLetters(d.Context(), last.Ref)))
		require.Equal(d, 19, len(d.ranAfter(5*time.Minute)), "the dropped job has run")
	})
}

func TestApacheSweeperKeepsTheMarksOfARedrive(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		d.givenUp(harness.Numbered(20)...)
		d.cluster.ProduceRecords(&mq.Record{Topic: "dlq.mail", Headers: []mq.Header{
			{Key: "__dlq.errors.topic", Value: []byte("mail")}, {Key: "__dlq.errors.group", Value: []byte("mail")}, {Key: "own", Value: []byte("x")},
		}})
		d.slow(kmsg.Produce, waitingTopic, 500*time.Millisecond)
		_, admin := d.open(mq.JobQueue("mail"), true)
		last := d.letters(admin)[20]
		d.work(mq.JobQueue("mail"), nil)
		for len(d.letters(admin)) > 19 {
			testwait.Sleep(100 * time.Millisecond)
		}
		require.Equal(d, 1, harness.Must(admin.RedriveLetters(d.Context(), last.Ref)))
		testwait.Sleep(5 * time.Minute)
		require.Zero(d, len(d.letters(admin)), "the redriven letter is open again")
	})
}

func TestApacheSweeperReturnsNoJobThatItCannotMark(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		d.givenUp(&mq.Message{ID: "a"})
		d.denyMarks(true)
		d.work(mq.JobQueue("mail"), nil)
		require.Empty(d, d.ranAfter(2*time.Hour))
		require.NotZero(d, d.log.Count("cannot be sent back"))
	})
}

func TestApacheCrashesCountWithoutTheRightToMark(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		cfg := mq.JobQueue("mail")
		_, sender := d.open(cfg, true)
		d.send(sender, &mq.Message{ID: "huge"})
		d.denyMarks(true)
		crashes := 0
		for ; crashes < 40; crashes++ {
			alive, crash := context.WithTimeout(d.Context(), time.Hour)
			client := harness.Must(d.cluster.ConnectWith(d.Context(), mq.ClientConfig{Network: mortalNetwork{d.cluster.Network, alive}, Logger: d.log.Logger()}))
			_ = harness.Must(client.NewQueue(cfg)).Receive(alive, func(context.Context, *mq.Message) error {
				time.AfterFunc(300*time.Millisecond, crash)
				testwait.Sleep(time.Second)
				return nil
			})
			survived := errors.Is(alive.Err(), context.DeadlineExceeded)
			crash()
			_ = client.Close()
			if survived {
				break
			}
		}
		require.Equal(d, 10, crashes)
	})
}

func TestApacheLostFetchesCountLittleWithoutTheRightToMark(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		d.denyMarks(false)
		lost := 0
		d.loseFetches(func(deliveries int16) bool {
			loses := lost < 2 || deliveries == 1
			if loses && lost < 7 {
				lost++
				return true
			}
			return false
		})
		_, q := d.work(mq.JobQueue("mail"), nil)
		d.send(q, &mq.Message{ID: "a"})
		ran := d.ranAfter(90 * time.Minute)
		require.Equal(d, []string{"a/1"}, ran, "%d lost fetches, %d dead letters", lost, len(d.cluster.Records("dlq.mail")))
	})
}

func TestApacheAdmissionUsesUpNoHandlerTimeout(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		lost := 0
		d.loseFetches(func(int16) bool {
			lost++
			return lost <= 2
		})
		d.slow(kmsg.OffsetCommit, retryTopic, 1500*time.Millisecond)
		cfg := mq.JobQueue("mail")
		cfg.HandlerTimeout = time.Second
		cfg.DeliveriesMax = 1
		client, q := d.open(cfg, true)
		client.Go(func(ctx context.Context) error {
			return q.Receive(ctx, func(ctx context.Context, _ *mq.Message) error { return ctx.Err() })
		})
		d.send(q, &mq.Message{ID: "a"})
		testwait.Sleep(5 * time.Minute)
		require.Empty(d, d.letters(q))
	})
}

func TestApacheExpiredJobIsNotReturned(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		d.givenUp(&mq.Message{ID: "a", TTL: time.Minute})
		testwait.Sleep(time.Hour)
		_, q := d.open(mq.JobQueue("mail"), false)
		ctx, cancel := context.WithTimeout(d.Context(), 5*time.Minute)
		defer cancel()
		ran := 0
		require.NoError(d, q.Receive(ctx, func(context.Context, *mq.Message) error {
			ran++
			return nil
		}))
		require.Zero(d, ran, "an hour after its TTL")
	})
}

func TestApacheIdleClientWaitsForAReturnedJob(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		d.givenUp(&mq.Message{ID: "a"})
		for range 3 {
			client, _ := d.work(mq.JobQueue("mail"), nil)
			require.NoError(d, client.WaitIdle(d.Context()))
			require.NoError(d, client.Shutdown(d.Context()))
			testwait.Sleep(time.Minute)
		}
		require.Len(d, d.runs, 1)
	})
}

func TestApacheRetryOfAStoppedWorkerIsDeleted(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		var clients [2]*mq.Client
		var q *mq.Queue
		finisher := make(chan int, 1)
		for i := range clients {
			clients[i], q = d.work(mq.JobQueue("mail"), func(m *mq.Message) error {
				if m.Deliveries == 2 {
					finisher <- i
				}
				return failOnce(m)
			})
		}
		testwait.Sleep(3 * time.Minute)
		d.send(q, &mq.Message{Value: []byte("secret")})
		require.NoError(d, clients[<-finisher].Shutdown(d.Context()))
		testwait.Sleep(time.Hour)
		require.Zero(d, len(d.cluster.Records(retryTopic)))
	})
}

func TestApacheMoverCommitsWhileItCannotDelete(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		cfg := mq.JobQueue("mail")
		_, sender := d.open(cfg, true)
		jobs := harness.Numbered(600)
		for _, job := range jobs {
			job.Delay = time.Second
		}
		d.send(sender, jobs...)
		testwait.Sleep(10 * time.Second)
		outage := d.refuse(kmsg.DeleteRecords, waitingTopic, mq.ErrNotLeaderOrFollower)
		for range 2 {
			alive, crash := context.WithTimeout(d.Context(), 30*time.Second)
			client := harness.Must(d.cluster.ConnectWith(d.Context(), mq.ClientConfig{Network: mortalNetwork{d.cluster.Network, alive}, Logger: d.log.Logger()}))
			_ = harness.Must(client.NewQueue(cfg)).Receive(alive, func(context.Context, *mq.Message) error { return nil })
			crash()
			_ = client.Close()
		}
		outage.Remove()
		d.work(cfg, nil)
		testwait.Sleep(2 * time.Minute)
		require.Equal(d, 600, len(d.cluster.Records("mail")))
	})
}

// Without a waiting topic the sweeper returns a job as Redrive does.
func TestApacheSweeperReturnsAJobToItsTopicUnlessThatIsCompacted(t *testing.T) {
	for policy, want := range map[string]int{"delete": 1, "compact": 0} {
		withDisguisedBroker(t, func(d *disguised) {
			d.givenUp(&mq.Message{ID: "a", Key: []byte("k")})
			client, admin := d.open(mq.JobQueue("mail"), true)
			require.NoError(d, client.AlterTopicConfigs(d.Context(), "mail", mq.ConfigChange{Name: "cleanup.policy", Value: policy}))

			var runs harness.Lines
			worker, q := d.open(mq.JobQueue("mail"), false)
			worker.Go(func(ctx context.Context) error {
				return q.Receive(ctx, func(_ context.Context, m *mq.Message) error {
					_, err := runs.Write([]byte(m.ID))
					return err
				})
			})
			testwait.Sleep(10 * time.Minute)
			require.Len(d, runs.Take(), want)
			require.Len(d, d.letters(admin), 1-want)
			require.Equal(d, 1-want, d.log.Count("is compacted"))
			require.Zero(d, d.log.Count("cannot be sent back"))
		})
	}
}

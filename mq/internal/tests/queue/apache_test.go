//go:build integration

package queue_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// These tests run the client's code for Apache Kafka with injected faults and in virtual time, on brokers that hide
// what the client knows vivarium by. The module internal/interop has the tests on Apache Kafka itself.

const (
	waitingTopic = "mail.vivarium-waiting"
	retryTopic   = "mail.vivarium-retry"
)

var errMailbox = errors.New("no such mailbox")

type disguised struct {
	*testing.T
	cluster *mqtest.Cluster
	log     testlog.Buffer

	mu   sync.Mutex
	runs []mq.Message
}

func withDisguisedBroker(t *testing.T, test func(d *disguised)) {
	withBrokerThatHides(t, func(key string) bool { return strings.HasPrefix(key, "queue.") }, test)
}

func withBrokerThatHides(t *testing.T, hides func(key string) bool, test func(d *disguised)) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1},
			mqtest.MaxVersions(func(key int16) (int16, bool) { return math.MaxInt16, kmsg.Key(key) != mqtest.Relay }))
		c.Inject(kmsg.DescribeConfigs, mqtest.Fault{Times: mqtest.Always, Handle: func(r *mqtest.Request) kmsg.Response {
			resp := r.Serve()
			if described, ok := resp.(*kmsg.DescribeConfigsResponse); ok {
				isHidden := func(c kmsg.DescribeConfigsResponseResourceConfig) bool { return hides(c.Name) }
				described.Resources[0].Configs = slices.DeleteFunc(described.Resources[0].Configs, isHidden)
			}
			return resp
		}})
		d := &disguised{T: t, cluster: c}
		defer func() {
			if t.Failed() {
				t.Log(d.log.String())
			}
		}()
		test(d)
	})
}

func (d *disguised) open(cfg mq.QueueConfig, retryTopics bool) (*mq.Client, *mq.Queue) {
	client, err := d.cluster.ConnectWith(d.Context(), mq.ClientConfig{DisableRetryTopics: !retryTopics, Logger: d.log.Logger()})
	require.NoError(d, err)
	d.Cleanup(func() { _ = client.Close() })
	q, err := client.NewQueue(cfg)
	require.NoError(d, err)
	return client, q
}

// work starts a worker with retry topics. A nil handle accepts every job.
func (d *disguised) work(cfg mq.QueueConfig, handle func(m *mq.Message) error) (*mq.Client, *mq.Queue) {
	client, q := d.open(cfg, true)
	client.Go(func(ctx context.Context) error {
		return q.Receive(ctx, func(_ context.Context, m *mq.Message) error {
			d.mu.Lock()
			d.runs = append(d.runs, *m)
			d.mu.Unlock()
			if handle == nil {
				return nil
			}
			return handle(m)
		})
	})
	return client, q
}

// ranAfter lets time pass, and returns all deliveries so far as "ID/count".
func (d *disguised) ranAfter(wait time.Duration) (ran []string) {
	testwait.Sleep(wait)
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, m := range d.runs {
		ran = append(ran, fmt.Sprint(m.ID, "/", m.Deliveries))
	}
	return ran
}

func (d *disguised) send(q *mq.Queue, messages ...*mq.Message) {
	require.NoError(d, q.Send(d.Context(), messages...))
}

func (d *disguised) refuse(key kmsg.Key, topic string, code mq.Error) *mqtest.Injected {
	return d.cluster.Inject(key, mqtest.Fault{Topic: topic, Err: code, Times: mqtest.Always})
}

func (d *disguised) letters(q *mq.Queue) (all []*mq.ListedMessage) {
	for letter, err := range q.DeadLetters(d.Context()) {
		require.NoError(d, err)
		all = append(all, letter)
	}
	return all
}

func failOnce(m *mq.Message) error {
	if m.Deliveries == 1 {
		return mq.RetryAfter(20*time.Second, errMailbox)
	}
	return nil
}

func TestApacheRetryKeepsItsIdentity(t *testing.T) {
	for _, cfg := range []mq.QueueConfig{mq.JobQueue("mail"), mq.EventQueue("mail", "orders")} {
		withDisguisedBroker(t, func(d *disguised) {
			cfg.DeliveriesMax = 14
			sending := cfg
			sending.Priorities = 2 // which the receiver finds by itself
			client, q := d.work(cfg, func(m *mq.Message) error {
				m.Value = nil
				if len(d.runs) == 1 {
					return mq.Postpone(0)
				}
				return mq.RetryAfter(time.Duration(m.Deliveries/12)*2*time.Second, errMailbox)
			})
			require.NoError(d, client.WaitIdle(d.Context()))
			_, sender := d.open(sending, true)
			headers := []mq.Header{{Key: "trace", Value: []byte("7")}}
			d.send(sender, &mq.Message{ID: "a", Value: []byte("tea"), Priority: 1, TTL: time.Hour, Headers: headers})

			require.Len(d, d.ranAfter(time.Minute), 15)
			identity := func(m mq.Message) string {
				return fmt.Sprint(m.Topic, m.Partition, m.Offset, m.Priority, m.TTL, m.Headers, m.Value, m.ID)
			}
			for i, m := range d.runs {
				require.Equal(d, max(i, 1), m.Deliveries)
				require.Equal(d, identity(d.runs[0]), identity(m))
				require.Equal(d, d.runs[0].Timestamp, m.Timestamp)
			}
			require.Len(d, d.cluster.Records(cfg.Topic+".priority1"), 1, "other readers see the job once")
			letters := d.letters(q)
			require.Len(d, letters, 1)
			require.Equal(d, identity(d.runs[0]), identity(letters[0].Message))
			require.Equal(d, errMailbox.Error(), letters[0].Reason)
			require.Equal(d, 1, d.log.Count("is dead-lettered"))
		})
	}
}

func TestApacheIgnoresASendersRetryHeader(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		d.cluster.ProduceRecords(&mq.Record{Topic: "mail", Headers: []mq.Header{
			{Key: "vivarium.retry", Value: []byte("99 0 7 0 0")}, {Key: "vivarium.waits", Value: []byte("0 0")},
		}})
		d.work(mq.JobQueue("mail"), failOnce)
		require.Equal(d, []string{"/1"}, d.ranAfter(19*time.Second))
		require.Equal(d, []string{"/1", "/2"}, d.ranAfter(5*time.Second))
	})
}

func TestApacheLetterOutlastsAnOutageAndAStop(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		outage := d.refuse(kmsg.Produce, "dlq.mail", mq.ErrNotEnoughReplicas)
		cfg := mq.JobQueue("mail")
		cfg.HandlerTimeout = time.Second
		reject := func(*mq.Message) error { return mq.Reject(errMailbox) }
		client, q := d.work(cfg, reject)
		d.send(q, &mq.Message{ID: "a"})
		require.Equal(d, []string{"a/1"}, d.ranAfter(3*time.Minute), "beyond the producer's DeliveryTimeout")
		require.NoError(d, client.Shutdown(d.Context()))
		require.Empty(d, d.cluster.Records("dlq.mail"), "a rejection would have made the broker write a letter")
		require.Zero(d, d.log.Count("ignores its context"))

		client, q = d.work(cfg, reject)
		require.Len(d, d.ranAfter(10*time.Second), 2)
		outage.Remove()
		require.NoError(d, client.WaitIdle(d.Context()))
		require.Len(d, d.letters(q), 1)
	})
}

func TestApacheSettleEndsWithItsContext(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		outage := d.refuse(kmsg.Produce, "dlq.mail", mq.ErrNotEnoughReplicas)
		_, q := d.open(mq.JobQueue("mail"), false)
		d.send(q, &mq.Message{})
		for m, err := range q.Messages(d.Context()) {
			require.NoError(d, err)
			ctx, cancel := context.WithTimeout(d.Context(), time.Second)
			require.ErrorIs(d, m.Settle(ctx, mq.Reject(errMailbox)), context.DeadlineExceeded)
			cancel()
			require.ErrorContains(d, m.Settle(d.Context(), nil), "already settled")
			require.ErrorContains(d, m.Settle(d.Context(), mq.Reject(nil)), "already settled")
			outage.Remove()
			if len(d.cluster.WaitRecords("dlq.mail", 1)) > 0 {
				break
			}
		}
		require.Len(d, d.letters(q), 1)
	})
}

func TestApacheRefusalsLeaveTheJobToTheBroker(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		d.refuse(kmsg.Produce, waitingTopic, mq.ErrTopicAuthorizationFailed)
		d.refuse(kmsg.Produce, "dlq.mail", mq.ErrTopicAuthorizationFailed)
		_, q := d.work(mq.JobQueue("mail"), func(*mq.Message) error { return mq.RetryAfter(2*time.Second, errMailbox) })
		d.send(q, &mq.Message{})
		require.Len(d, d.ranAfter(time.Minute), 10)
		require.Len(d, d.letters(q), 1)
		require.Equal(d, 2, d.log.Count("refuses a failed message"))
	})
}

func TestApacheMoverSendsBeforeItDeletesAndCommits(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		outage := d.refuse(kmsg.Produce, "mail", mq.ErrNotEnoughReplicas)
		client, q := d.work(mq.JobQueue("mail"), nil)
		d.send(q, &mq.Message{ID: "a", Delay: 5 * time.Second})
		require.Empty(d, d.ranAfter(3*time.Minute))
		require.NotZero(d, d.log.Count("cannot be moved"))
		require.NoError(d, client.Shutdown(d.Context()))
		outage.Remove()

		client, _ = d.work(mq.JobQueue("mail"), nil)
		require.NoError(d, client.ShutdownWhenIdle(d.Context()))
		require.Equal(d, []string{"a/1"}, d.ranAfter(0))

		require.NoError(d, d.cluster.Connect().DeleteGroups(d.Context(), waitingTopic)) // as after seven idle days
		d.work(mq.JobQueue("mail"), nil)
		require.Equal(d, []string{"a/1"}, d.ranAfter(20*time.Second))
		require.Zero(d, d.log.Count("records that were deleted")+d.log.Count("out of range"))
	})
}

func TestApacheDeployDoublesNoJob(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		d.cluster.Inject(kmsg.DeleteRecords, mqtest.Fault{Delay: 300 * time.Millisecond, Times: mqtest.Always})
		client, q := d.work(mq.JobQueue("mail"), nil)
		for i := range 200 {
			d.send(q, &mq.Message{ID: fmt.Sprint(i), Delay: time.Duration(i) * 100 * time.Millisecond})
		}
		for range 5 {
			next, _ := d.work(mq.JobQueue("mail"), nil)
			testwait.Sleep(4 * time.Second)
			require.NoError(d, client.Shutdown(d.Context()))
			client = next
		}
		require.Len(d, d.ranAfter(15*time.Second), 200)
	})
}

func TestApacheRefusedDelayedJobTakesTheRetryTopic(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		d.refuse(kmsg.Produce, "mail", mq.ErrTopicAuthorizationFailed)
		_, q := d.work(mq.JobQueue("mail"), nil)
		d.send(q, &mq.Message{ID: "a", Delay: time.Second})
		require.Equal(d, []string{"a/1"}, d.ranAfter(5*time.Second))
		require.Len(d, d.cluster.Records(retryTopic), 1)
	})
}

func TestApacheUnfitTopicsAreStillEmptied(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		client, q := d.work(mq.JobQueue("mail"), failOnce)
		d.send(q, &mq.Message{ID: "a"})
		require.NoError(d, client.WaitIdle(d.Context()))
		require.NoError(d, client.AlterTopicConfigs(d.Context(), waitingTopic, mq.ConfigChange{Name: "retention.ms", Value: "86400000"}))
		require.NoError(d, client.Shutdown(d.Context()))

		d.refuse(kmsg.DeleteRecords, waitingTopic, mq.ErrTopicAuthorizationFailed)
		client, q = d.work(mq.JobQueue("mail"), failOnce)
		err := q.Send(d.Context(), &mq.Message{Delay: time.Second})
		require.ErrorIs(d, err, errors.ErrUnsupported)
		require.ErrorContains(d, err, "needs retention.ms=-1")
		d.send(q, &mq.Message{ID: "b"})
		require.NoError(d, client.ShutdownWhenIdle(d.Context()))
		require.ElementsMatch(d, []string{"a/1", "a/2", "b/1", "b/2"}, d.ranAfter(0))
		require.EqualValues(d, 1, harness.Must(d.cluster.Connect().ListOffsets(d.Context(), retryTopic, mq.OffsetLatest))[0].Offset)
		require.Equal(d, 1, d.log.Count("cannot use retry topics"))
	})
}

//ci:race
func TestApacheDeletedTopicsComeBack(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		client, q := d.work(mq.JobQueue("mail"), func(m *mq.Message) error {
			if m.Deliveries > 1 {
				return mq.Reject(errMailbox)
			}
			return failOnce(m)
		})
		for round := 1; round <= 2; round++ {
			d.send(q, &mq.Message{})
			require.Len(d, d.ranAfter(time.Minute), 2*round)
			require.Len(d, d.letters(q), 1)
			require.NoError(d, client.DeleteTopics(d.Context(), waitingTopic, retryTopic, "dlq.mail"))
		}
	})
}

func TestApacheRefusalsNameTheOption(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		polling := mq.JobQueue("mail")
		polling.WaitMax = time.Second
		for i, cfg := range []mq.QueueConfig{mq.JobQueue("mail"), mq.EventQueue("mail", "orders"), queueseam.Bare(mq.JobQueue("mail")), polling} {
			client, q := d.open(cfg, i > 0)
			err := q.Send(d.Context(), &mq.Message{Delay: time.Second})
			require.ErrorIs(d, err, errors.ErrUnsupported)
			require.Regexp(d, "retry.topics", err.Error())
			_, err = client.DescribeTopic(d.Context(), waitingTopic)
			require.ErrorIs(d, err, mq.ErrUnknownTopicOrPartition)
		}

		_, q := d.open(mq.JobQueue("mail"), false)
		d.send(q, &mq.Message{})
		err := q.Receive(d.Context(), func(context.Context, *mq.Message) error { return mq.Postpone(time.Second) })
		require.ErrorIs(d, err, errors.ErrUnsupported)
		require.ErrorContains(d, err, "retry-topics")
	})
}

func TestApacheIdleCountsRetriesAndNotDelays(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		client, q := d.work(mq.JobQueue("mail"), failOnce)
		d.send(q, &mq.Message{ID: "a"}, &mq.Message{ID: "tomorrow", Delay: 24 * time.Hour})
		require.NoError(d, client.WaitIdle(d.Context()))
		require.Equal(d, []string{"a/1"}, d.ranAfter(0))
		require.NoError(d, client.ShutdownWhenIdle(d.Context()))
		require.Equal(d, []string{"a/1", "a/2"}, d.ranAfter(0))

		client, q = d.work(mq.JobQueue("mail"), func(*mq.Message) error { return mq.Postpone(2 * time.Second) })
		d.send(q, &mq.Message{})
		require.ErrorIs(d, client.ShutdownWhenIdle(d.Context()), context.DeadlineExceeded)
	})
}

func TestApacheRetriesAndNewJobsTakeTurns(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		cfg := mq.JobQueue("mail")
		cfg.StrictPriorities = true
		client, q := d.work(cfg, failOnce)
		d.send(q, harness.Numbered(100)...)
		require.NoError(d, client.WaitIdle(d.Context()))
		require.NoError(d, client.Shutdown(d.Context()))
		testwait.Sleep(20 * time.Second)

		_, q = d.work(cfg, func(*mq.Message) error {
			testwait.Sleep(time.Second)
			return nil
		})
		d.send(q, harness.Numbered(100)...)
		ran := d.ranAfter(time.Minute)
		require.InDelta(d, 20, strings.Count(strings.Join(ran[110:150], " "), "/2"), 2)
	})
}

func TestApacheLetterHasTheFetchedBytes(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		_, q := d.work(mq.JobQueue("mail"), func(m *mq.Message) error {
			clear(m.Value)
			return mq.Reject(errMailbox)
		})
		d.send(q, &mq.Message{Value: []byte("tea")})
		require.Equal(d, []string{"tea"}, mqtest.Values(d.cluster.WaitRecords("dlq.mail", 1)))
	})
}

func TestApacheSettleAfterTheBodyKeepsItsLock(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		outage := d.refuse(kmsg.Produce, "dlq.mail", mq.ErrNotEnoughReplicas)
		time.AfterFunc(100*time.Second, outage.Remove)
		_, q := d.open(mq.JobQueue("mail"), false)
		d.send(q, &mq.Message{})
		ctx, cancel := context.WithTimeout(d.Context(), 2*time.Minute)
		defer cancel()
		settled := make(chan error, 1)
		for m, err := range q.Messages(ctx) {
			require.NoError(d, err)
			go func() { settled <- m.Settle(ctx, mq.Reject(errMailbox)) }()
		}
		require.NoError(d, <-settled)
		require.Len(d, d.letters(q), 1)
	})
}

func TestApacheIdleIgnoresTheStepsOfDelays(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		client, q := d.work(mq.JobQueue("mail"), failOnce)
		for range 128 {
			d.send(q, &mq.Message{Delay: 470 * time.Second})
			testwait.Sleep(time.Second / 2)
		}
		d.send(q, &mq.Message{ID: "a"})
		require.NoError(d, client.ShutdownWhenIdle(d.Context()))
		require.Equal(d, []string{"a/1", "a/2"}, d.ranAfter(0))
	})
}

func TestApacheIdleWaitsForRetriesWhileTheySucceed(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		client, q := d.work(mq.JobQueue("mail"), func(*mq.Message) error {
			testwait.Sleep(2 * time.Second)
			return mq.RetryAfter(2*time.Second, errMailbox)
		})
		d.send(q, harness.Numbered(5)...)
		require.ErrorIs(d, client.ShutdownWhenIdle(d.Context()), context.DeadlineExceeded)
		require.Less(d, len(d.ranAfter(0)), 30)

		d.cluster.Inject(kmsg.Heartbeat, mqtest.Fault{Delay: 2 * time.Second}) // the first counts find no receiver
		client, _ = d.work(mq.JobQueue("mail"), func(*mq.Message) error {
			testwait.Sleep(20 * time.Second)
			return nil
		})
		require.NoError(d, client.ShutdownWhenIdle(d.Context()))
	})
}

func TestApacheMissingRetryTopicCountsAsEmpty(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		cfg := mq.JobQueue("mail")
		_, q := d.open(cfg, true)
		require.NoError(d, q.Declare(d.Context()))
		cfg.Priorities = 2
		cfg.WaitMax = time.Second
		_, q = d.open(cfg, true)
		ctx, cancel := context.WithTimeout(d.Context(), 10*time.Second)
		defer cancel()
		var last error
		for _, err := range q.Messages(ctx) {
			last = err
		}
		require.ErrorIs(d, last, mq.ErrNoMessage)
	})
}

func TestApacheNoJobEntersARetryTopicThatFails(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		d.cluster.Inject(kmsg.ShareGroupHeartbeat, mqtest.Fault{Group: retryTopic, Err: mq.ErrGroupMaxSizeReached})
		client, q := d.work(mq.JobQueue("mail"), failOnce)
		testwait.Sleep(time.Second)
		d.send(q, &mq.Message{ID: "a"})
		require.Equal(d, []string{"a/1", "a/2"}, d.ranAfter(30*time.Second))

		for _, topic := range []string{"mail", waitingTopic} {
			require.NoError(d, client.AlterTopicConfigs(d.Context(), topic, mq.ConfigChange{Name: "max.message.bytes", Value: "5000000"}))
		}
		require.ErrorContains(d, q.Send(d.Context(), &mq.Message{Delay: time.Second}), retryTopic+" needs max.message.bytes=5000000")
	})
}

func TestApacheReceiveStopsInTimeDuringAnOutage(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		for _, key := range []kmsg.Key{kmsg.DeleteRecords, kmsg.LeaveGroup} {
			d.cluster.Inject(key, mqtest.Fault{Hold: true, Times: mqtest.Always, Optional: key == kmsg.LeaveGroup})
		}
		_, q := d.open(mq.JobQueue("mail"), true)
		d.send(q, &mq.Message{Delay: time.Second})
		ctx, cancel := context.WithTimeout(d.Context(), 8*time.Second)
		defer cancel()
		began := time.Now()
		require.NoError(d, q.Receive(ctx, func(context.Context, *mq.Message) error { return nil }))
		require.Less(d, time.Since(began), 11*time.Second)
	})
}

func TestOurBrokersNeedNoRetryTopics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &disguised{T: t, cluster: mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})}
		client, q := d.work(mq.JobQueue("mail"), failOnce)
		d.send(q, &mq.Message{ID: "a", Delay: time.Second})
		require.Equal(t, []string{"a/1", "a/2"}, d.ranAfter(30*time.Second))
		_, err := client.DescribeTopic(t.Context(), waitingTopic)
		require.ErrorIs(t, err, mq.ErrUnknownTopicOrPartition)
	})
}

//go:build integration

package queue_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// loseFetches makes the broker lock records and count their deliveries without sending them, as under a quota, while
// loses says so of a delivery count.
func (d *disguised) loseFetches(loses func(deliveries int16) bool) *mqtest.Injected {
	return d.cluster.Inject(kmsg.ShareFetch, mqtest.Fault{Times: mqtest.Always, Handle: func(r *mqtest.Request) kmsg.Response {
		resp := r.Serve().(*kmsg.ShareFetchResponse)
		for _, topic := range resp.Topics {
			for i, p := range topic.Partitions {
				if len(p.AcquiredRecords) > 0 && loses(p.AcquiredRecords[0].DeliveryCount) {
					topic.Partitions[i].AcquiredRecords = nil
					topic.Partitions[i].Records = nil
				}
			}
		}
		return resp
	}})
}

// giveUpAsKafka writes the dead letter that Apache Kafka writes at its limit of deliveries, for a topic's last record.
func (d *disguised) giveUpAsKafka(group, topic string) {
	records := d.cluster.Records(topic)
	job := records[len(records)-1]
	letter := &mq.Record{Topic: "dlq.mail", Key: job.Key, Value: job.Value}
	for key, value := range map[string]any{
		"topic": topic, "partition": job.Partition, "offset": job.Offset, "group": group,
		"delivery.count": 10, "message": "Offset delivery count exceeded the threshold.",
	} {
		letter.Headers = append(letter.Headers, mq.Header{Key: "__dlq.errors." + key, Value: fmt.Append(nil, value)})
	}
	d.cluster.ProduceRecords(letter)
}

func TestApacheDeliveriesThatDidNotHappenGiveNoJobUp(t *testing.T) {
	for _, cfg := range []mq.QueueConfig{mq.JobQueue("mail"), mq.EventQueue("mail", "orders")} {
		withDisguisedBroker(t, func(d *disguised) {
			cfg.DeliveriesMax = 2
			quota := d.loseFetches(func(deliveries int16) bool { return deliveries < 3 })
			_, q := d.work(cfg, failOnce)
			d.send(q, &mq.Message{ID: "a"})
			require.Empty(d, d.ranAfter(10*time.Minute), "over 20 deliveries")
			quota.Remove()
			require.Equal(d, []string{"a/1", "a/2"}, d.ranAfter(3*time.Minute))
			require.Equal(d, []bool{true, false}, []bool{d.runs[0].Suspect, d.runs[1].Suspect})
			require.Empty(d, d.letters(q))
			require.Len(d, d.cluster.Records(cfg.Topic), 1)
		})
	}
}

func TestApacheStopsGiveNoJobUp(t *testing.T) {
	for _, retryTopics := range []bool{true, false} {
		withDisguisedBroker(t, func(d *disguised) {
			_, q := d.open(mq.JobQueue("mail"), retryTopics)
			d.send(q, &mq.Message{ID: "a"})
			for range 25 {
				ctx, stop := context.WithTimeout(d.Context(), 5*time.Minute)
				require.NoError(d, q.Receive(ctx, func(context.Context, *mq.Message) error {
					stop()
					return ctx.Err()
				}))
				require.ErrorIs(d, ctx.Err(), context.Canceled, "the job has run")
			}
			require.Empty(d, d.letters(q))
		})
	}
}

// mortalNetwork loses all its connections when alive ends, as a process does that crashes.
type mortalNetwork struct {
	mq.Network
	alive context.Context
}

func (n mortalNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if err := n.alive.Err(); err != nil {
		return nil, err
	}
	conn, err := n.Network.DialContext(ctx, network, address)
	if err == nil {
		context.AfterFunc(n.alive, func() { _ = conn.Close() })
	}
	return conn, err
}

func TestApacheCrashingJobEndsAlone(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		cfg := mq.JobQueue("mail")
		cfg.Concurrency = 8
		_, sender := d.open(cfg, true)
		d.send(sender, append(harness.Numbered(7), &mq.Message{ID: "huge"})...)

		var finished [8]atomic.Bool
		crashes := 0
		for ; ; crashes++ {
			alive, crash := context.WithTimeout(d.Context(), time.Hour)
			network := mortalNetwork{d.cluster.Network, alive}
			client := harness.Must(d.cluster.ConnectWith(d.Context(), mq.ClientConfig{Network: network, Logger: d.log.Logger()}))
			_ = harness.Must(client.NewQueue(cfg)).Receive(alive, func(_ context.Context, m *mq.Message) error {
				if m.ID == "huge" {
					time.AfterFunc(300*time.Millisecond, crash)
				}
				testwait.Sleep(time.Second)
				if alive.Err() == nil {
					finished[m.Offset].Store(true)
				}
				return nil
			})
			survived := errors.Is(alive.Err(), context.DeadlineExceeded)
			crash()
			_ = client.Close()
			if survived {
				break
			}
			require.Less(d, crashes, 20)
		}

		require.Equal(d, 7, crashes)
		for i := range 7 {
			require.True(d, finished[i].Load(), "job %d", i)
		}
		letters := d.letters(sender)
		require.Len(d, letters, 1)
		require.Equal(d, []string{"huge", "its workers keep crashing"}, []string{letters[0].ID, letters[0].Reason})
	})
}

func TestApacheDetourUsesNoGrant(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		lost := 0
		d.loseFetches(func(int16) bool {
			lost++
			return lost <= 2
		})
		cfg := mq.JobQueue("mail")
		cfg.Credit = 1
		_, q := d.open(cfg, true)
		require.NoError(d, q.Grant(1))
		d.send(q, &mq.Message{})
		ctx, cancel := context.WithTimeout(d.Context(), 5*time.Minute)
		defer cancel()
		for m, err := range q.Messages(ctx) {
			require.NoError(d, err)
			require.True(d, m.Suspect)
			require.Equal(d, 1, m.Deliveries)
			require.Len(d, d.cluster.Records(retryTopic), 1)
			return
		}
		require.Fail(d, "the job has not come back")
	})
}

func TestApacheOneWorkerReturnsWhatKafkaGivesUp(t *testing.T) {
	for _, retryTopics := range []bool{true, false} {
		withDisguisedBroker(t, func(d *disguised) {
			ran := make(chan string, 100)
			var q *mq.Queue
			for range 3 {
				client, worker := d.open(mq.JobQueue("mail"), retryTopics)
				q = worker
				client.Go(func(ctx context.Context) error {
					return worker.Receive(ctx, func(_ context.Context, m *mq.Message) error {
						if m.ID == "rejected" {
							return mq.Reject(errMailbox)
						}
						ran <- m.ID
						if retryTopics && m.Suspect {
							require.Len(d, d.cluster.Records("mail"), 2, "other readers see the job once")
							d.giveUpAsKafka(retryTopic, retryTopic)
						} else {
							d.giveUpAsKafka("mail", "mail")
						}
						return nil
					})
				})
			}
			d.send(q, &mq.Message{ID: "rejected"}, &mq.Message{ID: "a", Value: []byte("tea")})
			testwait.Sleep(10 * time.Minute)

			require.Len(d, ran, 4, "the job is returned three times")
			letters := d.letters(q)
			require.Len(d, letters, 2)
			require.Equal(d, []string{"rejected", "a", "tea"}, []string{letters[0].ID, letters[1].ID, string(letters[1].Value)})
			require.Contains(d, letters[1].Reason, "keeps giving it up")
		})
	}
}

func TestApacheReturnsTheJobsOfOneCrashApart(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		_, q := d.open(mq.JobQueue("mail"), false)
		require.NoError(d, q.Declare(d.Context()))
		for range 4 {
			d.cluster.ProduceRecords(&mq.Record{Topic: "mail", Headers: []mq.Header{{Key: "vivarium.returns", Value: []byte("1")}}})
			d.giveUpAsKafka("mail", "mail")
		}
		testwait.Sleep(5 * time.Minute) // all are due

		ctx, cancel := context.WithTimeout(d.Context(), time.Minute)
		defer cancel()
		require.NoError(d, q.Receive(ctx, func(context.Context, *mq.Message) error { return nil }))
		copies := d.cluster.Records("mail")[4:]
		require.Len(d, copies, 4)
		for i := range 3 {
			require.Greater(d, copies[i+1].Timestamp.Sub(copies[i].Timestamp), 5*time.Second)
		}
	})
}

func TestApacheFinishedRetriesAreDeleted(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		cfg := mq.JobQueue("mail")
		cfg.Concurrency = 2
		_, q := d.work(cfg, func(m *mq.Message) error {
			if m.ID == "long" && m.Deliveries == 2 {
				testwait.Sleep(2 * time.Minute)
			}
			return failOnce(m)
		})
		d.send(q, &mq.Message{ID: "short"})
		testwait.Sleep(5 * time.Second)
		d.send(q, &mq.Message{ID: "long"})
		require.Len(d, d.ranAfter(time.Minute), 4)
		require.Len(d, d.cluster.Records(retryTopic), 1)
		testwait.Sleep(2 * time.Minute)
		require.Empty(d, d.cluster.Records(retryTopic))
	})
}

func TestApacheRequiredRetryTopics(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		unfit := mq.TopicSpec{Name: waitingTopic, Partitions: 1}
		require.NoError(d, d.cluster.Connect().CreateTopic(d.Context(), unfit))
		client := harness.Must(d.cluster.ConnectWith(d.Context(), mq.ClientConfig{RetryTopics: true, Logger: d.log.Logger()}))
		defer client.Close()
		cfg := mq.JobQueue("mail")
		q := harness.Must(client.NewQueue(cfg))
		require.ErrorContains(d, q.Declare(d.Context()), "needs 6 partitions")
		require.ErrorIs(d, q.Receive(d.Context(), harness.RejectAll), mq.ErrInvalidConfig)
		d.send(q, &mq.Message{ID: "a"})

		cfg.WaitMax = time.Minute
		for m, err := range harness.Must(client.NewQueue(cfg)).Messages(d.Context()) {
			require.NoError(d, err)
			require.Equal(d, "a", m.ID)
			break
		}

		_, err := d.cluster.ConnectWith(d.Context(), mq.ClientConfig{RetryTopics: true, DisableRetryTopics: true})
		require.ErrorContains(d, err, "excludes DisableRetryTopics")
	})
}

func TestApacheOnlyANamedTopicTakesExpiries(t *testing.T) {
	for named, cfg := range map[int]mq.QueueConfig{1: mq.JobQueue("mail"), 0: {Name: "mail", Topic: "mail"}} {
		withDisguisedBroker(t, func(d *disguised) {
			_, q := d.work(cfg, func(*mq.Message) error {
				return mq.RetryAfter(20*time.Second, errMailbox)
			})
			d.send(q, &mq.Message{ID: "a", TTL: 10 * time.Second})
			require.Equal(d, []string{"a/1"}, d.ranAfter(time.Minute))
			letters := d.letters(q)
			require.Len(d, letters, named)
			for _, letter := range letters {
				require.Equal(d, []string{"a", "mail", "Time to live exceeded."}, []string{letter.ID, letter.Topic, letter.Cause})
			}
		})
	}
}

func TestApacheSubscriberIsToldOfMissedEvents(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		const warning = "has deleted events that a subscriber had not finished"
		cfg := mq.EventQueue("mail", "orders")
		client, q := d.work(cfg, func(*mq.Message) error {
			testwait.Sleep(10 * time.Second)
			return nil
		})
		d.send(q, harness.Numbered(100)...)
		testwait.Sleep(90 * time.Second)
		harness.Must(client.DeleteRecords(d.Context(), "orders", map[int32]int64{0: 2}))
		testwait.Sleep(time.Minute)
		require.Zero(d, d.log.Count(warning))

		harness.Must(client.DeleteRecords(d.Context(), "orders", map[int32]int64{0: 90}))
		testwait.Sleep(time.Minute)
		require.Equal(d, 1, d.log.Count(warning))
		require.NoError(d, client.Shutdown(d.Context()))
	})
}

// withOldBroker also hides the settings that Kafka 4.2 lacks.
func withOldBroker(t *testing.T, test func(d *disguised)) {
	hidden := []string{"queue.", "errors.deadletterqueue.", "share.delivery.count.limit"}
	withBrokerThatHides(t, func(key string) bool {
		return slices.ContainsFunc(hidden, func(prefix string) bool { return strings.HasPrefix(key, prefix) })
	}, test)
}

func TestOldApacheGetsItsDeadLettersFromTheReceiver(t *testing.T) {
	for retryTopics, runs := range map[bool]int{true: 12, false: 4} {
		withOldBroker(t, func(d *disguised) {
			refusal := d.refuse(kmsg.Produce, "dlq.mail", mq.ErrTopicAuthorizationFailed)
			cfg := mq.JobQueue("mail")
			cfg.DeliveriesMax = 12
			client, q := d.open(cfg, retryTopics)
			var ran atomic.Int32
			client.Go(func(ctx context.Context) error {
				return q.Receive(ctx, func(context.Context, *mq.Message) error {
					ran.Add(1)
					return mq.RetryAfter(0, errMailbox)
				})
			})
			d.send(q, &mq.Message{ID: "a"})
			testwait.Sleep(3 * time.Minute)
			require.Empty(d, d.letters(q))

			refusal.Remove()
			testwait.Sleep(time.Minute)
			require.EqualValues(d, runs, ran.Load())
			require.Len(d, d.letters(q), 1, "the job has stayed unfinished")
			require.Equal(d, 1, harness.Must(q.Redrive(d.Context())))
		})
	}
}

func TestOldApacheNeedsADeadLetterTopicOnlyToReceive(t *testing.T) {
	withOldBroker(t, func(d *disguised) {
		d.refuse(kmsg.CreateTopics, "dlq.mail", mq.ErrTopicAuthorizationFailed)
		_, q := d.open(mq.JobQueue("mail"), true)
		d.send(q, &mq.Message{})
		require.Zero(d, harness.Must(q.Redrive(d.Context())))
		err := q.Receive(d.Context(), harness.RejectAll)
		require.ErrorIs(d, err, mq.ErrTopicAuthorizationFailed)
		require.ErrorContains(d, err, "dlq.mail")
	})
}

func TestOldApacheDoesNotRunTheLastDelivery(t *testing.T) {
	withOldBroker(t, func(d *disguised) {
		quota := d.loseFetches(func(deliveries int16) bool { return deliveries < 5 })
		_, q := d.open(mq.JobQueue("mail"), false)
		d.send(q, &mq.Message{ID: "a"})
		go func() {
			testwait.Sleep(3 * time.Minute)
			quota.Remove()
		}()
		for m, err := range q.Messages(d.Context()) {
			require.NoError(d, err)
			require.Equal(d, "a", m.ID)
			require.EqualValues(d, 1, m.Offset, "a crash in the fifth delivery would have lost the job")
			break
		}
		require.Empty(d, d.letters(q))
	})
}

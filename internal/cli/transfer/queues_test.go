//go:build integration

package transfer

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

// receive runs a handler, or accepts everything, for three seconds, and returns the deliveries as "value/count",
// sorted.
func (p *pair) receive(q *mq.Queue, handle func(*mq.Message) error) (got []string) {
	ctx, cancel := context.WithTimeout(p.t.Context(), 3*time.Second)
	defer cancel()
	var mu sync.Mutex
	require.NoError(p.t, q.Receive(ctx, func(_ context.Context, m *mq.Message) error {
		mu.Lock()
		defer mu.Unlock()
		got = append(got, fmt.Sprintf("%s/%d", m.Value, m.Deliveries))
		if handle == nil {
			return nil
		}
		return handle(m)
	}))
	slices.Sort(got)
	return got
}

func TestQueueGoesOnInTheTarget(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		cfg := mq.QueueConfig{DeadLetters: "t.dead", Priorities: 2, OrderByKey: true, DuplicateWindow: time.Hour, DeliveriesMax: 3}
		q := p.queue(p.Source, cfg)
		p.post(q, 0, "gap", "gap")
		_, err := p.Source.DeleteRecords(t.Context(), "t", map[int32]int64{0: 2})
		require.NoError(t, err)
		message := func(value, key string) *mq.Message {
			return &mq.Message{Value: []byte(value), Key: []byte(key), ID: value}
		}
		require.NoError(t, q.Send(t.Context(), message("retried", "k"), message("done", "d"), message("blocked", "k"), message("redriven", "r"),
			&mq.Message{Value: []byte("urgent"), Priority: 1}))
		verdicts := func(m *mq.Message) error {
			return map[string]error{
				"retried": mq.RetryAfter(time.Minute, errors.New("later")), "redriven": mq.Reject(errors.New("no")), "dead": mq.Reject(errors.New("no")),
			}[string(m.Value)]
		}
		require.Equal(t, []string{"done/1", "redriven/1", "retried/1", "urgent/1"}, p.receive(q, verdicts))
		n, err := q.Redrive(t.Context())
		require.NoError(t, err)
		require.Equal(t, 1, n)
		require.Equal(t, []string{"redriven/1"}, p.receive(q, nil))
		p.post(q, 0, "dead")
		p.copy()
		p.receive(q, verdicts)
		p.fails(Verify, `(queues, count 1): the progress of queue "mail" in t/0`)
		require.NoError(t, q.Send(t.Context(), message("new", "n"), message("done", "d"), &mq.Message{Value: []byte("urgent too"), Priority: 1}))

		sum := p.copy()
		require.Empty(t, sum.Left)
		require.Equal(t, 2, sum.Queues)
		require.Equal(t, 2, p.verified().Queues)
		settings := func(c *mq.Client) []mq.ConfigEntry {
			entries, err := c.DescribeGroupConfigs(t.Context(), "mail")
			require.NoError(t, err)
			return slices.DeleteFunc(entries, func(e mq.ConfigEntry) bool { return !isGroupOverride(e) })
		}
		require.Equal(t, settings(p.Source), settings(p.Target))
		require.NoError(t, p.Target.AlterGroupConfigs(t.Context(), "mail", mq.ConfigChange{Name: "queue.order.by.key", Delete: true}))
		synctest.Wait() // until the target's other broker has the change too
		p.fails(Verify, `setting queue.order.by.key of queue "mail": the target has another value`)
		p.copy()

		q = p.queue(p.Target, cfg)
		require.Equal(t, []string{"new/1", "urgent too/1"}, p.receive(q, nil))
		testwait.Sleep(time.Minute)
		require.Equal(t, []string{"blocked/1", "retried/2"}, p.receive(q, nil))
		n, err = q.Redrive(t.Context())
		require.NoError(t, err)
		require.Equal(t, 1, n)
		require.Equal(t, []string{"dead/1"}, p.receive(q, nil))

		p.Topics = func(name string) bool { return name == "t.priority1" }
		require.Contains(t, fmt.Sprint(p.copy().Left), "it is further ahead in the target, and is not moved back")
		require.Empty(t, p.receive(q, nil))
	})
}

func TestWhatAQueueLeavesBehind(t *testing.T) {
	narrow := mq.Config{Properties: map[string]string{"group.share.max.delivery.count.limit": "5"}}
	withPair(t, mq.Config{}, narrow, func(t *testing.T, p *pair) {
		q := p.queue(p.Source, mq.QueueConfig{DeadLetters: "t.dead", DeliveriesMax: 9})
		p.post(q, 0, "a", "b")
		p.receive(q, func(*mq.Message) error { return mq.Reject(errors.New("no")) })
		p.Topics = func(name string) bool { return name == "t" }
		require.Equal(t, []Left{
			{Queues, `dead letters of queue "mail"`, "their topic t.dead is not chosen", 2},
			{Queues, `setting share.delivery.count.limit of queue "mail"`, "target: INVALID_CONFIG", 1},
		}, p.copy().Left)
		p.Accept = []Kind{Delayed, Records, Settings}
		p.fails(Verify, "--accept queues allows that")
		p.Accept = []Kind{Queues}
		require.Len(t, p.verified().Left, 2)
	})
}

// The source's client is refused one other topic, and the queue's settings.
func TestWhatMayNotBeRead(t *testing.T) {
	open := mq.Config{Authorizer: &mq.AuthorizerConfig{AllowEveryoneIfNoACLFound: true}}
	withPair(t, open, mq.Config{}, func(t *testing.T, p *pair) {
		q := p.queue(p.Source, mq.QueueConfig{OrderByKey: true})
		p.post(q, 0, "a")
		p.post(q, time.Hour, "later")
		p.receive(q, nil)
		require.NoError(t, p.Source.CreateACLs(t.Context(),
			mq.ACL{Principal: "User:other", Operation: mq.ACLRead, Resource: mq.ACLTopic, Name: "secret"},
			mq.ACL{Principal: "User:*", Operation: mq.ACLDescribe, Resource: mq.ACLGroup, Name: "mail"}))
		testwait.Sleep(time.Second)
		want := []Left{
			{Delayed, "the source's delayed messages", "reading __delayed_messages takes Read on every topic", 0},
			{Queues, `settings of queue "mail"`, "source: GROUP_AUTHORIZATION_FAILED", 0},
			{Security, "ACLs", "the target does not show them, and copy does not transfer them; add them with vivarium acls", 2},
		}
		require.Equal(t, want, p.copy().Left)
		p.fails(Verify, "left behind (delayed, count unknown)")

		require.NoError(t, p.Source.CreateACLs(t.Context(), mq.ACL{Principal: "User:*", Operation: mq.ACLAll, Permission: mq.ACLDeny, Resource: mq.ACLTopic, Name: delayTopic}))
		testwait.Sleep(time.Second)
		want[2].Count++
		require.Equal(t, want, p.copy().Left, "a topic that is hidden is not taken for one that is missing")
	})
}

// The source lists a topic as a source of dead letters when the copy follows already.
func TestDeadLettersStayClosed(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		q := p.queue(p.Source, mq.QueueConfig{DeadLetters: "t.dead"})
		p.receive(q, nil)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		var receiver sync.WaitGroup
		receiver.Go(func() {
			testwait.Sleep(10 * time.Second)
			p.post(q, 0, "a")
			p.receive(q, func(*mq.Message) error { return mq.Reject(nil) })
		})
		p.Follow = true
		_, err := Copy(ctx, p.Config)
		receiver.Wait()
		require.NoError(t, err)
		has, err := describeSettings(t.Context(), p.Target, "t.dead")
		require.NoError(t, err)
		require.Equal(t, "t", has[keyDeadLetterSources].Value)

		p.Follow = false
		require.NoError(t, p.Target.AlterTopicConfigs(t.Context(), "t.dead", mq.ConfigChange{Name: keyDeadLetterSources, Value: "other"}))
		synctest.Wait() // until the target's other broker has the change too
		p.copy()
		p.verified()
	})
}

func TestPrioritiesThatAreNotChosen(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		q := p.queue(p.Source, mq.QueueConfig{Priorities: 3})
		require.NoError(t, q.Send(t.Context(), &mq.Message{Priority: 1}, &mq.Message{Priority: 2}))
		require.Len(t, p.receive(q, nil), 2)
		require.NoError(t, q.Send(t.Context(), &mq.Message{Priority: 1}, &mq.Message{Priority: 1}))
		p.Topics = func(name string) bool { return name == "t" }
		require.Equal(t, []Left{{Queues, `unfinished messages of queue "mail"`, "their topic t.priority1 is not chosen", 2}}, p.copy().Left)
		p.fails(Verify, "--accept queues allows that")
	})
}

func TestCopyEndsWhenASlowBrokerHasTheSettings(t *testing.T) {
	for _, slow := range []string{"mq-1", "mq-2"} {
		withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
			require.NoError(t, p.queue(p.Source, mq.QueueConfig{DuplicateWindow: time.Minute}).Declare(t.Context()))
			p.target.Network.Delay(slow, "zk-1", 20*time.Millisecond)
			p.copy()
			for range 8 { // a new client may ask another broker
				p.Target = p.target.Connect()
				p.verified()
			}
		})
	}
}

func TestInterruptedWaitForSettingsIsRepeated(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	c := &copier{settingsAltered: true}
	require.ErrorIs(t, c.awaitSettings(ended), context.Canceled)
	require.ErrorIs(t, c.awaitSettings(ended), context.Canceled)
}

func TestCopyKeepsTheTimesOfSending(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		cfg := mq.QueueConfig{DeadLetters: "t.dead", DuplicateWindow: 2 * time.Second}
		// Not whole seconds, or the copy would begin just as the source's sweep gives the queue its first state.
		q, pass := p.queue(p.Source, cfg), func() { testwait.Sleep(3200 * time.Millisecond) } // of virtual time
		require.NoError(t, q.Declare(t.Context()))
		require.NoError(t, q.Send(t.Context(), &mq.Message{ID: "x", Value: []byte("first")}, &mq.Message{Value: []byte("expires"), TTL: 9 * time.Second}))
		pass()
		require.NoError(t, q.Send(t.Context(), &mq.Message{ID: "x", Value: []byte("second")}))
		pass()
		p.copy()
		p.verified()
		pass()
		require.Equal(t, []string{"first/1", "second/1"}, p.receive(p.queue(p.Target, cfg), nil))
	})
}

// Each side removes the finished jobs behind a postponed one. The copy has not seen its last writes acknowledged.
func TestFinishedJobsAreRemovedDuringACopy(t *testing.T) {
	for _, side := range []string{"source", "target"} {
		t.Run(side, func(t *testing.T) {
			withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
				p.Groups = func(string) bool { return false }
				for _, c := range []*mq.Client{p.Source, p.Target} {
					p.create(c, 1, map[string]string{"internal.segment.bytes": "16384", "queue.delete.finished": "true"})
				}
				p.copy()

				for range 40 {
					job := mq.Record{Topic: "t", Value: make([]byte, 2000), Timestamp: time.Now()}
					_, _ = rand.Read(job.Value)
					p.send(p.Source, new(job))
					p.send(p.Target, new(job))
				}
				_, err := withCopier(t.Context(), p.Config, copying, func(_ context.Context, c *copier) error { return c.plan(p.records(p.Source, "")) })
				require.NoError(t, err)

				thinned := map[string]*mq.Client{"source": p.Source, "target": p.Target}[side]
				p.receive(p.queue(thinned, mq.QueueConfig{DeleteFinished: true}), func(m *mq.Message) error {
					if m.Offset == 0 {
						return mq.Postpone(time.Hour)
					}
					return nil
				})
				testwait.Sleep(30 * time.Second)

				require.Zero(t, p.copy().Records)
				sum, err := Verify(t.Context(), p.Config)
				require.NoError(t, err)
				require.Positive(t, sum.Removed)
				require.Len(t, p.records(thinned, ""), int(sum.Records))
			})
		})
	}
}

func TestUnfinishedEventsOutlastTheRetention(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		p.create(p.Source, 1, map[string]string{"queue.keep.unfinished": "true", "retention.ms": "3600000"})
		p.send(p.Source, numbered(0, 0, 3)...)
		require.Empty(t, p.copy().Left)
		require.Contains(t, p.log.String(), "the topic gets retention.ms=-1")
		has, err := describeSettings(t.Context(), p.Target, "t")
		require.NoError(t, err)
		require.Equal(t, "-1", has["retention.ms"].Value)
		p.equal()

		require.NoError(t, p.Target.AlterTopicConfigs(t.Context(), "t", mq.ConfigChange{Name: "retention.ms", Value: "3600000"}))
		synctest.Wait()
		p.fails(Verify, `retention.ms should be "-1", and is "3600000" in the target`)
	})
}

func TestWaitingJobsAreNotLeftBehindUnasked(t *testing.T) {
	for topic, refuses := range map[string]bool{
		"t.vivarium-waiting": true, "mail.vivarium-waiting.t": true, "other.vivarium-waiting": false,
		"t.vivarium-retry.priority1": true, "mail.vivarium-retry.t.priority1": true, "t.vivarium-retry.other": false,
	} {
		withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
			p.Topics = func(name string) bool { return name == "t" }
			p.create(p.Source, 1, nil)
			require.NoError(t, p.Source.CreateTopic(t.Context(), mq.TopicSpec{Name: topic, Partitions: 6}))
			p.send(p.Source, &mq.Record{Topic: topic, Partition: 4})
			if refuses {
				p.fails(Copy, "--accept waiting")
				_, err := p.Target.DescribeTopic(t.Context(), "t")
				require.ErrorIs(t, err, mq.ErrUnknownTopicOrPartition)
				p.Accept = []Kind{Waiting}
			}
			sum, err := Copy(t.Context(), p.Config)
			require.NoError(t, err)
			require.Equal(t, refuses, len(sum.Left) == 1, topic)
			p.Accept = nil
			if refuses {
				p.fails(Verify, "--accept waiting")
			}

			_, err = p.Source.DeleteRecords(t.Context(), topic, map[int32]int64{4: 1})
			require.NoError(t, err)
			p.log.Reset()
			p.copy()
			require.Empty(t, p.log.String())
		})
	}
}

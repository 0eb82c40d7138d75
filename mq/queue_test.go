package mq

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/zk"
)

// queueTest is a cluster in a bubble, whose locks last testLock.
type queueTest struct {
	*testing.T
	ctx     context.Context
	cluster *Cluster
	c       *Client
}

const testLock = 3 * time.Second

func withQueues(t *testing.T, brokers int, fn func(t *queueTest)) { withQueuesOn(t, brokers, nil, fn) }

func withQueuesOn(t *testing.T, brokers int, network Network, fn func(t *queueTest)) {
	inBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
		cluster := startTestCluster(ctx, t, ClusterConfig{Brokers: brokers, Servers: 1, Network: network, Broker: Config{Properties: map[string]string{
			"group.share.record.lock.duration.ms": "3000", "group.share.min.record.lock.duration.ms": "3000",
		}}})
		c, err := cluster.Connect(ctx)
		require.NoError(t, err)
		defer c.Close()
		fn(&queueTest{t, ctx, cluster, c})
	})
}

func (t *queueTest) queue(cfg QueueConfig) *Queue {
	setDefault(&cfg.Name, "mail:eu") // a colon has silenced groups of Apache Kafka 4.2.0
	setDefault(&cfg.Topic, "orders")
	q, err := t.c.NewQueue(cfg)
	require.NoError(t, err)
	return q
}

func numbered(n int) (out []*Message) {
	for i := range n {
		out = append(out, &Message{Value: []byte(strconv.Itoa(i))})
	}
	return out
}

// receive runs a handler, or accepts everything, for the given time, and returns the deliveries as "value/count".
func (t *queueTest) receive(q *Queue, d time.Duration, handle func(context.Context, *Message) error) (got []string) {
	ctx, cancel := context.WithTimeout(t.ctx, d)
	defer cancel()
	var mu sync.Mutex
	require.NoError(t, q.Receive(ctx, func(ctx context.Context, m *Message) error {
		mu.Lock()
		got = append(got, fmt.Sprintf("%s/%d", m.Value, m.Deliveries))
		mu.Unlock()
		if handle == nil {
			return nil
		}
		return handle(ctx, m)
	}))
	return got
}

// records is what an ordinary consumer finds in a topic.
func (t *queueTest) records(topic string) (out []*Record) {
	require.NoError(t, t.c.cluster.Refresh(t.ctx)) // the client may remember the topic as missing
	c, err := t.c.NewConsumer(ConsumerConfig{Topics: []string{topic}})
	require.NoError(t, err)
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.ctx, 300*time.Millisecond)
	defer cancel()
	for r, err := range c.Records(ctx) {
		require.NoError(t, err)
		out = append(out, r)
	}
	return out
}

func TestQueueVerdicts(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q, other := t.queue(QueueConfig{DeliveriesMax: 3, DeadLetters: "orders.dead"}), t.queue(QueueConfig{Name: "audit"})
		require.NoError(t, q.Send(t.ctx, numbered(5)...))
		at := map[int64][]time.Time{}
		got := t.receive(q, 6*time.Second, func(_ context.Context, m *Message) error {
			at[m.Offset] = append(at[m.Offset], time.Now())
			if m.Offset == 4 && m.Deliveries == 1 {
				panic("out of ink")
			}
			return []error{nil, errors.New("no line"), fmt.Errorf("sending: %w", Reject(errors.New("no address"))), RetryAfter(4*time.Second, nil), nil}[m.Offset]
		})
		require.ElementsMatch(t, strings.Fields("0/1 1/1 1/2 1/3 2/1 3/1 3/2 4/1 4/2"), got)
		waited := func(offset int64, n int) time.Duration {
			return at[offset][n].Sub(at[offset][n-1]).Truncate(time.Second)
		}
		require.Equal(t, []time.Duration{time.Second, 2 * time.Second, 4 * time.Second}, []time.Duration{waited(1, 1), waited(1, 2), waited(3, 1)})
		letters := t.records("orders.dead")
		require.Len(t, letters, 2)
		require.Equal(t, "sending: no address", headerText(letters[0], share.LetterReason))
		require.Equal(t, "3", headerText(letters[1], share.LetterCount))

		for _, want := range []int{2, 0} {
			n, err := q.Redrive(t.ctx)
			require.NoError(t, err)
			require.Equal(t, want, n)
		}
		require.Equal(t, strings.Fields("2/1 1/1 3/3"), t.receive(q, 4*time.Second, nil), "a wait outlasts the receiver")
		require.Len(t, t.receive(other, time.Second, nil), 5, "another queue does not get what is sent back")
	})
}

// A receiver keeps getting messages while it renews a lock, unlike one of Apache Kafka 4.4.0.
func TestQueueRenews(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{Concurrency: 2})
		require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("slow")}, &Message{Value: []byte("late"), Delay: 2 * testLock}))
		late := make(chan struct{})
		got := t.receive(q, 3*testLock, func(ctx context.Context, m *Message) error {
			if m.Offset == 1 {
				close(late)
			}
			<-late
			return ctx.Err()
		})
		require.Equal(t, strings.Fields("slow/1 late/1"), got)
		require.Empty(t, t.receive(q, 2*time.Second, nil))
	})
}

func TestQueueHandlerThatHangsKeepsOneMessage(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{InFlightMax: 10})
		require.NoError(t, q.Send(t.ctx, numbered(3)...))
		t.receive(q, 2*testLock, func(ctx context.Context, _ *Message) error {
			require.Equal(t, strings.Fields("1/1 2/1"), t.receive(q, testLock, nil))
			<-ctx.Done()
			return ctx.Err()
		})
		require.Equal(t, []string{"0/1"}, t.receive(q, time.Second, nil), "a shutdown uses up no delivery")
	})
}

func TestQueueLockLost(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		q := t.queue(QueueConfig{})
		require.NoError(t, q.Send(t.ctx, numbered(1)...))
		var cause error
		got := t.receive(q, 5*time.Second, func(ctx context.Context, m *Message) error {
			if cause == nil {
				m.lease.session.breakConnection()
				<-ctx.Done()
				cause = context.Cause(ctx)
				require.ErrorIs(t, m.Settle(t.ctx, nil), ErrLockLost)
			}
			return nil
		})
		require.ErrorIs(t, cause, ErrLockLost)
		require.Len(t, got, 2)
	})
}

func TestQueueForgottenVerdict(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{})
		require.NoError(t, q.Send(t.ctx, numbered(1)...))
		var errs []error
		for m, err := range q.Messages(t.ctx) {
			if err != nil {
				errs = append(errs, err)
			} else if m.Deliveries == 2 {
				require.NoError(t, m.Settle(m.Context(), nil))
				require.ErrorContains(t, m.Settle(t.ctx, nil), "already")
				require.NoError(t, q.Close())
			}
		}
		require.Len(t, errs, 2)
		require.ErrorIs(t, errs[0], ErrLockLost)
		require.ErrorContains(t, errs[0], "orders/0 at offset 0")
		require.ErrorIs(t, errs[1], ErrClosed)
	})
}

func TestQueueClosedByItsHandler(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{})
		require.NoError(t, q.Send(t.ctx, numbered(2)...))
		require.ErrorIs(t, q.Receive(t.ctx, func(context.Context, *Message) error { return q.Close() }), ErrClosed)
		require.NoError(t, q.Close())
		require.ErrorIs(t, q.Send(t.ctx), ErrClosed)
		require.Equal(t, []string{"1/1"}, t.receive(t.queue(QueueConfig{}), time.Second, nil))
	})
}

func TestQueueLimitsWhatIsInFlight(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{Concurrency: 8, InFlightMax: 3})
		require.NoError(t, q.Send(t.ctx, numbered(20)...))
		hang := func(ctx context.Context, _ *Message) error { <-ctx.Done(); return ctx.Err() }
		require.Len(t, t.receive(q, time.Second, hang), 3)
		require.Len(t, t.receive(t.queue(QueueConfig{Concurrency: 5}), time.Second, hang), 5)
	})
}

func TestQueuePriorities(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q, messages := t.queue(QueueConfig{Priorities: 2}), numbered(200)
		for _, m := range messages[100:] {
			m.Priority = 1
		}
		require.NoError(t, q.Send(t.ctx, messages...))
		order := ""
		t.receive(q, 5*time.Second, func(ctx context.Context, m *Message) error {
			order += strconv.Itoa(m.Priority)
			return t.c.sleep(ctx, 10*time.Millisecond)
		})
		require.Len(t, order, 200)
		require.True(t, strings.HasPrefix(order, strings.Repeat("111111110", 12)), order)
	})
}

func TestQueueReadsCommittedCompressedRecords(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{InFlightMax: 1})
		require.NoError(t, q.Send(t.ctx, numbered(2)...))
		_, err := t.c.DeleteRecords(t.ctx, "orders", map[int32]int64{0: 1})
		require.NoError(t, err)
		p, err := t.c.NewProducer(ProducerConfig{TransactionalID: "shop", Compression: CompressionLZ4, Linger: time.Second})
		require.NoError(t, err)
		for i, outcome := range []error{nil, errors.New("abort"), nil} {
			require.ErrorIs(t, p.Transact(t.ctx, func(tx *Transaction) error {
				for range 2 {
					require.NoError(t, tx.Send(&Record{Topic: "orders", Key: make([]byte, 500), Value: []byte{"abc"[i]}}))
				}
				require.NoError(t, p.Flush(t.ctx))
				return outcome
			}), outcome)
		}
		require.Equal(t, strings.Fields("1/1 a/1 a/1 c/1 c/1"), t.receive(q, time.Second, nil))
	})
}

func TestQueueExpiredLettersCanBeReceived(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{DeadLetters: "dead"})
		require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("old"), TTL: time.Second}, &Message{Value: []byte("delayed"), Delay: 2 * time.Second, TTL: time.Second}))
		require.NoError(t, t.c.sleep(t.ctx, 1500*time.Millisecond))
		require.Equal(t, []string{"delayed/1"}, t.receive(q, 2*time.Second, nil))
		require.Equal(t, []string{"old/1"}, t.receive(t.queue(QueueConfig{Name: "person", Topic: "dead"}), time.Second, nil))
	})
}

func TestDelayedMessageThatIsRefusedHoldsUpNoOther(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{})
		require.NoError(t, q.Send(t.ctx, &Message{Key: []byte("k"), Value: make([]byte, 2000), Delay: time.Second}, &Message{Key: []byte("k"), Delay: time.Second}))
		require.NoError(t, t.c.AlterTopicConfigs(t.ctx, "orders", ConfigChange{Name: "max.message.bytes", Value: "1000"}))
		require.Equal(t, []string{"/1"}, t.receive(q, 3*time.Second, nil))
		require.NoError(t, t.c.AlterTopicConfigs(t.ctx, "orders", ConfigChange{Name: "max.message.bytes", Delete: true}))
		require.Len(t, t.receive(q, 12*time.Second, nil), 1)
	})
}

// The settings are Kafka's here, as another client would use them.
func TestDeadLettersWaitForTheirTopic(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{})
		require.NoError(t, q.Send(t.ctx, numbered(1)...))
		require.NoError(t, t.c.CreateTopics(t.ctx, TopicSpec{Name: "dlq.shut"}, TopicSpec{Name: "payments", Configs: map[string]string{share.KeyTakesLetters: "true"}}))
		for _, topic := range []string{"payments", "dlq.shut", "dlq.new"} {
			require.NoError(t, t.c.AlterGroupConfigs(t.ctx, q.cfg.Name, ConfigChange{Name: share.KeyLetterTopic, Value: topic}))
			t.receive(q, 5*time.Second, func(context.Context, *Message) error { return Reject(nil) })
			require.Empty(t, t.records(topic), topic)
		}
		require.NoError(t, t.c.AlterBrokerConfigs(t.ctx, AllBrokers, ConfigChange{Name: "errors.deadletterqueue.auto.create.topics.enable", Value: "true"}))
		testwait.Until(t.T, "the letter is written", func() bool { return len(t.records("dlq.new")) == 1 })
		require.Nil(t, t.records("dlq.new")[0].Value, "a letter has only headers unless the group says otherwise")
	})
}

func TestShareGroupAdministration(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		q := t.queue(QueueConfig{})
		name := q.cfg.Name
		ask := func(req kmsg.Request) kmsg.Response {
			k := &groupClient{c: t.c, group: name}
			_, err := k.find(t.ctx)
			require.NoError(t, err)
			resp, err := t.c.RoundTrip(t.ctx, k.mu.broker, req)
			require.NoError(t, err)
			return resp
		}
		reset := func() error {
			return codeError(ask(&kmsg.AlterShareGroupOffsetsRequest{GroupID: name, Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{
				{Topic: "orders", Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{StartOffset: 3}}},
			}}).(*kmsg.AlterShareGroupOffsetsResponse).ErrorCode)
		}
		require.NoError(t, q.Send(t.ctx, numbered(5)...))
		t.receive(q, 2*time.Second, func(_ context.Context, m *Message) error {
			if m.Offset != 1 {
				return nil
			}
			require.ErrorIs(t, reset(), ErrNonEmptyGroup)
			require.ErrorIs(t, t.c.DeleteGroups(t.ctx, name), ErrNonEmptyGroup)
			return RetryAfter(math.MaxInt64, nil)
		})
		described := ask(&kmsg.DescribeShareGroupOffsetsRequest{Version: 1, Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: name}}})
		p := described.(*kmsg.DescribeShareGroupOffsetsResponse).Groups[0].Topics[0].Partitions[0]
		require.Equal(t, []int64{1, 1}, []int64{p.StartOffset, p.Lag})
		require.Error(t, t.c.CommitOffsets(t.ctx, name, map[TopicPartition]CommittedOffset{{"orders", 0}: {}}), "the name is a share group's")

		require.NoError(t, reset())
		require.Equal(t, strings.Fields("3/1 4/1"), t.receive(q, time.Second, nil))
		require.NoError(t, t.c.DeleteGroups(t.ctx, name))
		groups, err := t.c.ListGroups(t.ctx)
		require.NoError(t, err)
		require.Empty(t, groups)
		require.Len(t, t.receive(q, time.Second, nil), 5)
	})
}

func TestShareGroupStartsAsJustConfigured(t *testing.T) {
	withQueues(t, 2, func(t *queueTest) {
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Assignment: [][]int32{{2}}}))
		require.NoError(t, t.queue(QueueConfig{}).Send(t.ctx, numbered(1)...))
		t.cluster.Network().(*zk.MemoryNetwork).Delay("zk-1", "mq-2", 100*time.Millisecond)
		_, err := t.c.RoundTrip(t.ctx, 1, newAlterConfigsRequest(kmsg.ConfigResourceTypeGroupConfig, "g", []ConfigChange{{Name: share.KeyReset, Value: "earliest"}}))
		require.NoError(t, err)
		req := &kmsg.ShareFetchRequest{Version: 1, GroupID: new("g"), MemberID: new("m"), MaxRecords: 1}
		partitionEntry(&req.Topics, share.Part{Topic: t.c.cluster.View().Topics.Get("orders").ID})
		resp, err := t.c.RoundTrip(t.ctx, 2, req)
		require.NoError(t, err)
		require.Len(t, resp.(*kmsg.ShareFetchResponse).Topics[0].Partitions[0].AcquiredRecords, 1)
	})
}

func TestQueueBadInput(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		for want, cfg := range map[string]QueueConfig{
			"needs a Name":                      {Topic: "t"},
			`QueueConfig.Topic: topic "a b"`:    {Name: "n", Topic: "a b"},
			"QueueConfig.Topic with Priorities": {Name: "n", Topic: strings.Repeat("t", 245), Priorities: 2},
			"QueueConfig.DeadLetters: topic":    {Name: "n", Topic: "t", DeadLetters: "__dead"},
			"QueueConfig.Name has 1025 bytes":   {Name: strings.Repeat("n", 1025), Topic: "t"},
			"QueueConfig.DeliveriesMax is -2":   {Name: "n", Topic: "t", DeliveriesMax: -2},
			"QueueConfig.LockDuration is 30ns":  {Name: "n", Topic: "t", LockDuration: 30},
			"HandlerTimeout is negative":        {Name: "n", Topic: "t", HandlerTimeout: -1},
			`write "orders.>"`:                  {Name: "n", Topic: "t", Filter: Filter{Subjects: []string{"orders.#"}}},
			"Priorities is 17":                  {Name: "n", Topic: "t", Priorities: 17},
			"Concurrency is negative":           {Name: "n", Topic: "t", Concurrency: -1},
			"the queue itself reads":            {Name: "n", Topic: "t", DeadLetters: "t"},
			`"a.>.b"`:                           {Name: "n", Topic: "t", Filter: Filter{Subjects: []string{"a.>.b"}}},
		} {
			_, err := t.c.NewQueue(cfg)
			require.ErrorContains(t, err, want)
		}
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Configs: map[string]string{"max.message.bytes": "1000"}}))
		q := t.queue(QueueConfig{})
		for want, m := range map[string]*Message{
			"is nil": nil, "Priority is 1": {Priority: 1}, "negative": {Delay: -1}, "vivarium.id": {Headers: []Header{{Key: "vivarium.id"}}},
			"orders takes 1000": {Delay: 1, Value: make([]byte, 1000)}, "both set": {Delay: 1, DeliverAt: time.Now()},
			"Message.Key, Value and Headers take": {Value: make([]byte, messageBytesMax)},
		} {
			require.ErrorContains(t, q.Send(t.ctx, m), want)
		}
		require.ErrorIs(t, q.producer.SendSync(t.ctx, &Record{Topic: delay.Topic, Key: []byte("plan.v1"), Value: make([]byte, 48)}), ErrInvalidRecord)
		require.ErrorIs(t, q.producer.SendSync(t.ctx, &Record{Topic: delay.Topic, Headers: []Header{
			{delay.HeaderTopic, []byte("__consumer_offsets")}, numberHeader(delay.HeaderPartition, 0), numberHeader(delay.HeaderWait, 0),
		}}), ErrInvalidTopicException)
		require.Error(t, t.c.AlterTopicConfigs(t.ctx, delay.Topic, ConfigChange{Name: "cleanup.policy", Value: "compact"}))
		require.Error(t, t.c.DeleteTopics(t.ctx, delay.Topic))

		require.NoError(t, t.c.CommitOffsets(t.ctx, "billing", map[TopicPartition]CommittedOffset{{"orders", 0}: {}}))
		for want, cfg := range map[string]QueueConfig{"QueueConfig.LockDuration in milliseconds is": {LockDuration: 2 * time.Second}, "not the name of a share group": {Name: "billing"}} {
			require.ErrorContains(t, t.queue(cfg).Receive(t.ctx, func(context.Context, *Message) error { return nil }), want)
		}
		require.Error(t, new(Message).Settle(t.ctx, nil))
	})
}

func TestGrowingWaits(t *testing.T) {
	for n, want := range map[int]time.Duration{1: time.Second, 4: 8 * time.Second, 11: 10 * time.Minute, 1000: 10 * time.Minute} {
		_, wait := retryPolicy(errors.ErrUnsupported, n, 0, 0)
		require.Equal(t, want, wait)
	}
}

func TestRequest(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		q := t.queue(QueueConfig{Concurrency: 4})
		require.NoError(t, q.Send(t.ctx))
		short, cancel := context.WithTimeout(t.ctx, time.Second)
		defer cancel()
		_, err := t.c.Request(short, "orders", &Message{Value: []byte("given up")})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NoError(t, t.c.sleep(t.ctx, 10*time.Millisecond))

		var wg sync.WaitGroup
		for _, request := range numbered(20) {
			wg.Go(func() {
				answer, err := t.c.Request(t.ctx, "orders", request)
				require.NoError(t, err)
				require.Equal(t, request.Value, answer.Value)
			})
		}
		var handled atomic.Int32
		got := t.receive(q, 6*time.Second, func(ctx context.Context, m *Message) error {
			if handled.Add(1) == 10 {
				require.NoError(t, t.cluster.Kill(t.cluster.Leader("orders.replies", 0)))
			}
			return m.Reply(ctx, &Message{Value: m.Value})
		})
		wg.Wait()
		require.NotContains(t, got, "given up/1")
	})
}

func TestConsumerHandle(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Partitions: 2}))
		p, err := t.c.NewProducer(ProducerConfig{Partitioner: ManualPartitioner})
		require.NoError(t, err)
		require.NoError(t, p.SendSync(t.ctx, &Record{Topic: "orders", Value: []byte("bad")}, &Record{Topic: "orders", Value: []byte("next")}))
		var got []string
		failure := errors.New("no line")
		handle := func(cfg HandleConfig) error {
			c, err := t.c.NewConsumer(ConsumerConfig{Group: "billing", Topics: []string{"orders"}})
			require.NoError(t, err)
			defer c.Close()
			ctx, cancel := context.WithTimeout(t.ctx, 5*time.Second)
			defer cancel()
			return c.Handle(ctx, cfg, func(ctx context.Context, r *Record) error {
				if got = append(got, string(r.Value)); len(got) == 1 {
					require.NoError(t, p.SendSync(ctx, &Record{Topic: "orders", Partition: 1, Value: []byte("beside")}))
				}
				return map[string]error{"bad": failure}[string(r.Value)]
			})
		}
		require.ErrorIs(t, handle(HandleConfig{DeliveriesMax: 2}), failure)
		require.Equal(t, strings.Fields("bad beside bad"), got)
		for range 2 {
			require.NoError(t, handle(HandleConfig{DeliveriesMax: 2, DeadLetters: "dead"}))
			require.Equal(t, strings.Fields("bad bad next"), got[3:])
		}
		letters := t.records("dead")
		require.Len(t, letters, 1)
		require.Equal(t, "no line", headerText(letters[0], share.LetterReason))
	})
}

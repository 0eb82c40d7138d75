//go:build integration

package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

type pathKey struct{}

// pathOf returns the operations that led to ctx.
func pathOf(ctx context.Context) string {
	path, _ := ctx.Value(pathKey{}).(string)
	return path
}

// tracer carries a path of operations in a header, and notes each one that ends.
type tracer struct {
	mu    sync.Mutex
	open  int
	ended []string
}

func (tr *tracer) begin(path string, op *mq.Operation) func(error) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.open++
	return func(err error) {
		tr.mu.Lock()
		defer tr.mu.Unlock()
		path = fmt.Sprintf("%s %s@%d", path, op.Topic, op.Offset)
		if err != nil {
			path += " failed"
		}
		tr.open, tr.ended = tr.open-1, append(tr.ended, path)
	}
}

func (tr *tracer) expect(t *testing.T, want ...string) {
	t.Helper()
	synctest.Wait()
	tr.mu.Lock()
	defer tr.mu.Unlock()
	require.ElementsMatch(t, want, tr.ended)
	require.Zero(t, tr.open)
	tr.ended = nil
}

var oneBroker = mq.ClusterConfig{Brokers: 1, Servers: 1}

func withTracer(t *testing.T, fn func(ctx context.Context, t *testing.T, client *mq.Client, tr *tracer)) {
	harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		tr := &tracer{}
		client, err := harness.StartCluster(ctx, t, oneBroker).ConnectWith(ctx, mq.ClientConfig{
			Logger: slog.New(slog.DiscardHandler),
			OnSend: func(ctx context.Context, op *mq.Operation) func(error) {
				path := pathOf(ctx) + ">" + string(op.Kind)
				op.Headers.Set("path", path)
				return tr.begin(path, op)
			},
			OnHandle: func(ctx context.Context, op *mq.Operation) (context.Context, func(error)) {
				path := fmt.Sprintf("%s<%s(%s,%d)", op.Headers.Get("path"), op.Kind, op.Group, op.Deliveries)
				return context.WithValue(ctx, pathKey{}, path), tr.begin(path, op)
			},
		})
		require.NoError(t, err)
		defer client.Close()
		require.NoError(t, client.CreateTopics(ctx, mq.TopicSpec{Name: "t"}, mq.TopicSpec{Name: "out"}))
		fn(ctx, t, client, tr)
	})
}

func TestHooksOfRecords(t *testing.T) {
	withTracer(t, func(ctx context.Context, t *testing.T, client *mq.Client, tr *tracer) {
		p, err := client.NewProducer(mq.ProducerConfig{BatchBytesMax: 1000})
		require.NoError(t, err)
		shared := append(make([]mq.Header, 0, 4), mq.Header{Key: "path", Value: []byte("stale")})
		r, large := &mq.Record{Topic: "t", Headers: shared}, &mq.Record{Topic: "t", Value: make([]byte, 1000)}
		require.ErrorIs(t, p.SendSync(ctx, r, large), mq.ErrMessageTooLarge)
		require.Equal(t, []mq.Header{{Key: "path", Value: []byte("stale")}, {}}, r.Headers[:2], "the caller's record is not changed")
		require.ErrorIs(t, p.Send(ctx, large, nil), mq.ErrMessageTooLarge)
		require.NoError(t, p.Send(ctx, &mq.Record{Topic: "t"}, nil))
		require.NoError(t, p.Flush(ctx))
		tr.expect(t, ">record t@0", ">record t@1", ">record t@-1 failed", ">record t@-1 failed")

		c, err := client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}})
		require.NoError(t, err)
		first := nextRecord(ctx, t, c)
		require.Equal(t, ">record<record(g,0)", pathOf(first.Context()))
		require.NoError(t, c.CommitRecords(ctx, first))
		handling, stop := context.WithTimeout(ctx, 10*time.Second)
		defer stop()
		require.NoError(t, c.Handle(handling, mq.HandleConfig{DeliveriesMax: 2, DeadLetters: "dead"}, func(context.Context, *mq.Record) error { panic("no") }))
		tr.expect(t, ">record<record(g,0) t@0", ">record<record(g,1) t@1 failed", ">record<record(g,2) t@1 failed")

		quiet, err := client.NewConsumer(mq.ConsumerConfig{Topics: []string{"dead"}, DisableHooks: true})
		require.NoError(t, err)
		require.Equal(t, ">record", (*mq.HeaderCarrier)(&nextRecord(ctx, t, quiet).Headers).Get("path"), "a dead letter stays in its trace")
		tr.expect(t)
	})
}

func TestHooksOfTransactions(t *testing.T) {
	withTracer(t, func(ctx context.Context, t *testing.T, client *mq.Client, tr *tracer) {
		p := harness.TxnProducer(t, client)
		require.NoError(t, p.Transact(ctx, func(tx *mq.Transaction) error { return tx.Send(&mq.Record{Topic: "t"}) }))
		tr.expect(t, ">record t@0")

		c, err := client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}, Isolation: mq.ReadCommitted})
		require.NoError(t, err)
		failure := errors.New("no")
		require.Equal(t, failure, p.Process(ctx, c, func(tx *mq.Transaction, _ *mq.Record) error {
			require.NoError(t, tx.Send(&mq.Record{Topic: "out"}))
			return failure
		}))
		tr.expect(t, ">record<record(g,0) t@0 failed", ">record<record(g,0)>record out@-1 failed")

		require.Panics(t, func() {
			_ = p.Transact(ctx, func(tx *mq.Transaction) error {
				for range tx.Records(c) {
					panic(tx.Send(&mq.Record{Topic: "out"}) == nil)
				}
				return nil
			})
		})
		tr.expect(t, ">record<record(g,0) t@0 failed", ">record<record(g,0)>record out@-1 failed")
	})
}

func TestHooksOfQueues(t *testing.T) {
	withTracer(t, func(ctx context.Context, t *testing.T, client *mq.Client, tr *tracer) {
		q, err := client.NewQueue(mq.QueueConfig{Name: "q", Topic: "t", DeadLetters: "dead"})
		require.NoError(t, err)
		require.Error(t, q.Send(ctx, &mq.Message{}, nil, &mq.Message{Priority: 9}))
		require.NoError(t, q.Send(ctx, &mq.Message{}, &mq.Message{Delay: time.Second}))
		tr.expect(t, ">queue t@-1 failed", ">queue t@-1 failed", ">queue t@0", ">queue t@-1")

		for m, err := range q.Messages(ctx) {
			require.NoError(t, err)
			require.Equal(t, ">queue<queue(q,1)", pathOf(m.Context()))
			if m.Offset == 1 {
				break // unsettled
			}
			require.NoError(t, m.Settle(ctx, nil))
		}
		tr.expect(t, ">queue<queue(q,1) t@0", ">queue<queue(q,1) t@1 failed")

		go q.Receive(ctx, func(ctx context.Context, m *mq.Message) error { return m.Reply(ctx, &mq.Message{}) })
		_, err = client.Request(ctx, "t", &mq.Message{})
		require.NoError(t, err)
		short, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
		defer cancel()
		_, err = client.Request(short, "out", &mq.Message{})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NoError(t, q.Shutdown(ctx))
		tr.expect(t, ">queue<queue(q,2)>reply t@-1 failed", ">queue<queue(q,2) t@1 failed",
			">request t@-1", ">request<request(q,1) t@2", ">request<request(q,1)>reply t@-1", ">request out@-1 failed")
	})
}

func TestHooksOfRelays(t *testing.T) {
	withTracer(t, func(ctx context.Context, t *testing.T, client *mq.Client, tr *tracer) {
		r, err := client.OpenRelay(ctx, "t")
		require.NoError(t, err)
		_, err = r.Request(ctx, &mq.Message{})
		require.ErrorIs(t, err, mq.ErrNoResponders)
		_, err = r.Subscribe(ctx, mq.SubscriptionConfig{Group: "g"}, func(ctx context.Context, m *mq.Message) error { return m.Reply(ctx, &mq.Message{}) })
		require.NoError(t, err)
		require.NoError(t, r.Publish(ctx, &mq.Message{}))
		reply, err := r.Request(ctx, &mq.Message{})
		require.NoError(t, err)
		require.Equal(t, ">request<request(g,0)>reply", (*mq.HeaderCarrier)(&reply.Headers).Get("path"))
		tr.expect(t, ">request t@-1 failed", ">relay t@-1", ">relay<relay(g,0) t@-1 failed",
			">request t@-1", ">request<request(g,0) t@-1", ">request<request(g,0)>reply t@-1")
	})
}

func TestAlertsWithoutALogger(t *testing.T) {
	var out strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&out) // of slog.Default
	harness.WithClient(t, oneBroker, func(ctx context.Context, t *testing.T, _ *mq.Cluster, client *mq.Client) {
		q, err := client.NewQueue(mq.QueueConfig{Name: "alerts", Topic: "t", DeliveriesMax: 3})
		require.NoError(t, err)
		require.NoError(t, q.Send(ctx, &mq.Message{}))
		soon := func() context.Context {
			ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
			t.Cleanup(cancel)
			return ctx
		}
		require.NoError(t, q.Receive(soon(), func(context.Context, *mq.Message) error { panic("in a queue") }))

		c, err := client.NewConsumer(mq.ConsumerConfig{Group: "handled", Topics: []string{"t"}})
		require.NoError(t, err)
		require.NoError(t, c.Handle(soon(), mq.HandleConfig{DeadLetters: "dead"}, func(context.Context, *mq.Record) error { return mq.Reject(nil) }))

		p := harness.TxnProducer(t, client)
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "txn"}))
		for range 2 {
			require.NoError(t, p.Transact(ctx, func(tx *mq.Transaction) error { return tx.Send(&mq.Record{Topic: "txn"}) }))
		}
		c, err = client.NewConsumer(mq.ConsumerConfig{Group: "outside", Topics: []string{"txn"}})
		require.NoError(t, err)
		nextRecord(ctx, t, c)
	})
	for text, want := range map[string]int{
		`a handler has panicked err="panic: in a queue"`: 1, "a message is dead-lettered queue=alerts": 1,
		"a record is dead-lettered group=handled": 1, "the broker dead-letters": 0,
		"or call Commit group=outside": 1,
	} {
		require.Equal(t, want, strings.Count(out.String(), text), "%s in\n%s", text, &out)
	}
}

func TestMessagesThatEndWithoutAHandlerAreReportedOnce(t *testing.T) {
	var out testlog.Buffer
	defer log.SetOutput(log.Writer())
	log.SetOutput(&out)
	for logger, want := range map[*slog.Logger]int{nil: 1, slog.New(slog.DiscardHandler): 0} {
		harness.InBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
			node, err := mq.StartNode(ctx, mq.NodeConfig{ID: 1, Hosts: []string{"mq1"}, Network: zk.NewMemoryNetwork(), Logger: logger})
			require.NoError(t, err)
			defer node.Close()
			client, err := node.Connect(ctx)
			require.NoError(t, err)
			q, err := client.NewQueue(mq.QueueConfig{Name: "ends", Topic: "t", DeadLetters: "dead", DeliveriesMax: 1, LockDuration: 15 * time.Second})
			require.NoError(t, err)
			require.NoError(t, q.Send(ctx, &mq.Message{TTL: time.Second}, &mq.Message{TTL: time.Second}, &mq.Message{}))
			time.Sleep(2 * time.Second)
			receiving, stop := context.WithTimeout(ctx, 20*time.Second)
			defer stop()
			for range q.Messages(receiving) { // settles nothing
			}
		})
		text := out.Take()
		require.Equal(t, want, strings.Count(text, `queue=ends topic=t partition=0 messages=2 "first offset"=0 reason="the time to live has passed"`), text)
		require.Equal(t, want, strings.Count(text, `queue=ends message="t/0 at offset 2" deliveries=1 err="Settle was not called in time"`), text)
		require.Equal(t, 2*want, strings.Count(text, "queue=ends"), text)
	}
}

func TestLagBeforeTheFirstRecord(t *testing.T) {
	harness.WithClient(t, oneBroker, func(ctx context.Context, t *testing.T, _ *mq.Cluster, client *mq.Client) {
		tp, topics := mq.TopicPartition{Topic: "t", Partition: 0}, []string{"t", "missing"}
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t"}))
		p, err := client.NewProducer(mq.ProducerConfig{})
		require.NoError(t, err)
		harness.ProduceAll(t, p, "t", 10)
		for _, group := range []string{"classic", "consumer", "fixed"} {
			require.NoError(t, client.CommitOffsets(ctx, group, map[mq.TopicPartition]mq.CommittedOffset{tp: {Offset: 4, LeaderEpoch: -1}}))
		}
		lagOf := func(c *mq.Consumer) map[mq.TopicPartition]int64 {
			lag, err := c.Lag(ctx)
			require.NoError(t, err)
			return lag
		}
		for _, test := range []struct {
			cfg  mq.ConsumerConfig
			want int64
		}{
			{mq.ConsumerConfig{Topics: topics}, 10},
			{mq.ConsumerConfig{Topics: topics, AutoOffsetReset: mq.ResetLatest}, 0},
			{mq.ConsumerConfig{Partitions: map[mq.TopicPartition]int64{tp: 7}}, 3},
			{mq.ConsumerConfig{Partitions: map[mq.TopicPartition]int64{tp: mq.OffsetCommitted}, Group: "fixed"}, 6},
			{mq.ConsumerConfig{Topics: topics, Group: "new"}, 10},
			{mq.ConsumerConfig{Topics: topics, Group: "none", AutoOffsetReset: mq.ResetNone}, 10},
			{mq.ConsumerConfig{Topics: topics[:1], Group: "classic", GroupProtocol: mq.GroupProtocolClassic}, 6},
			{mq.ConsumerConfig{Topics: topics[:1], Group: "consumer", GroupProtocol: mq.GroupProtocolConsumer}, 6},
		} {
			c, err := client.NewConsumer(test.cfg)
			require.NoError(t, err)
			require.Equal(t, map[mq.TopicPartition]int64{tp: test.want}, lagOf(c), "%+v", test.cfg)
			if test.cfg.GroupProtocol != mq.GroupProtocolAuto {
				spare, err := client.NewConsumer(test.cfg)
				require.NoError(t, err)
				testwait.Until(t, "one of two members reports the partition", func() bool { return len(lagOf(c))+len(lagOf(spare)) == 1 })
			}
		}
	})
}

func TestHooksOfBatches(t *testing.T) {
	withTracer(t, func(ctx context.Context, t *testing.T, client *mq.Client, tr *tracer) {
		p := harness.Must(client.NewProducer(mq.ProducerConfig{}))
		require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "t"}, &mq.Record{Topic: "t"}))
		tr.expect(t, ">record t@0", ">record t@1")

		c := harness.Must(client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}}))
		handling, stop := context.WithTimeout(ctx, 10*time.Second)
		defer stop()
		var paths []string
		require.NoError(t, c.HandleBatch(handling, mq.HandleConfig{}, func(ctx context.Context, batch []*mq.Record) error {
			paths = append(paths, pathOf(ctx), pathOf(batch[len(batch)-1].Context()))
			if len(batch) > 1 {
				return errors.New("no")
			}
			return nil
		}))
		const path = ">record<record(g,1)"
		require.Equal(t, []string{"", path, "", path, "", path}, paths)
		tr.expect(t, path+" t@0 failed", path+" t@1 failed", path+" t@0", path+" t@1")
	})
}

func nextRecord(ctx context.Context, t *testing.T, c *mq.Consumer) *mq.Record {
	t.Helper()
	for r, err := range c.Records(ctx) {
		require.NoError(t, err)
		return r
	}
	require.FailNow(t, "no record")
	return nil
}

func TestConnectWithKeepsTheBrokersLogin(t *testing.T) {
	harness.WithSecured(t, 1, mq.SASLConfig{}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
		client, err := s.ConnectWith(ctx, mq.ClientConfig{SASL: harness.PlainLogin("alice")})
		require.NoError(t, err)
		defer client.Close()
		require.ErrorIs(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t"}), mq.ErrTopicAuthorizationFailed)

		short, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, err = s.ConnectWith(short, mq.ClientConfig{Seeds: s.Addrs()})
		require.Error(t, err, "the caller's seeds get neither certificate nor login")
	})
}

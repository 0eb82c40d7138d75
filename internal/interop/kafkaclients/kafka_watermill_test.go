package kafkaclients

import (
	"context"
	"errors"
	"sync"
	"testing"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/tests"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// TestWatermill runs Watermill's conformance tests for Pub/Subs on queues: once with messages side by side, and once with one key, whose order is kept.
// ExactlyOnceDelivery has the tests fail on any duplicate, which queues avoid only while nothing fails. It also skips two tests, so one run is without it.
func TestWatermill(t *testing.T) {
	tg := harness.StartOurKafka(t, 1, true, harness.KafkaRetention, func(cfg *mq.ClusterConfig) {
		cfg.Broker.Properties = map[string]string{"group.share.max.delivery.count.limit": "1000"} // Watermill never gives a message up
	})
	for name, key := range map[string][]byte{"unordered": nil, "ordered": []byte("k")} {
		t.Run(name, func(t *testing.T) {
			inGroup := func(t *testing.T, group string) (message.Publisher, message.Subscriber) {
				end := func() *watermillQueues {
					return &watermillQueues{t: t, client: tg.Connect(t), group: group, key: key, queues: map[string]*mq.Queue{}}
				}
				return end(), end()
			}
			features := tests.Features{ConsumerGroups: true, Persistent: true, GuaranteedOrder: key != nil, ExactlyOnceDelivery: key == nil}
			tests.TestPubSub(t, features, func(t *testing.T) (message.Publisher, message.Subscriber) { return inGroup(t, "default") }, inGroup)
		})
	}
}

// watermillQueues is a Publisher and a Subscriber of Watermill.
type watermillQueues struct {
	t      *testing.T
	client *mq.Client
	group  string
	key    []byte
	wg     sync.WaitGroup
	mu     sync.Mutex
	queues map[string]*mq.Queue
}

func (w *watermillQueues) queue(topic string) (q *mq.Queue, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.queues[topic] == nil {
		w.queues[topic], err = w.client.NewQueue(mq.QueueConfig{Name: w.group + "." + topic, Topic: topic, OrderByKey: true, DeliveriesMax: 1000})
	}
	return w.queues[topic], err
}

func (w *watermillQueues) Publish(topic string, messages ...*message.Message) error {
	q, err := w.queue(topic)
	if err != nil {
		return err
	}
	out := make([]*mq.Message, len(messages))
	for i, m := range messages {
		out[i] = &mq.Message{ID: m.UUID, Key: w.key, Value: m.Payload}
		for k, v := range m.Metadata {
			out[i].Headers = append(out[i].Headers, mq.Header{Key: k, Value: []byte(v)})
		}
	}
	return q.Send(context.Background(), out...)
}

func (w *watermillQueues) Subscribe(ctx context.Context, topic string) (<-chan *message.Message, error) {
	q, err := w.queue(topic)
	if err != nil {
		return nil, err
	}
	out := make(chan *message.Message)
	w.wg.Go(func() {
		defer close(out)
		if err := q.Receive(ctx, func(ctx context.Context, m *mq.Message) error { return handOver(ctx, m, out) }); err != nil && !errors.Is(err, mq.ErrClosed) {
			w.t.Error(err)
		}
	})
	return out, nil
}

func handOver(ctx context.Context, m *mq.Message, out chan<- *message.Message) error {
	msg := message.NewMessage(m.ID, m.Value)
	msg.SetContext(ctx)
	for _, h := range m.Headers {
		msg.Metadata.Set(h.Key, string(h.Value))
	}
	select {
	case out <- msg:
	case <-ctx.Done():
	}
	select {
	case <-msg.Acked():
	case <-msg.Nacked():
	case <-ctx.Done():
	}
	if msg.Nack() { // false after an Ack
		return mq.RetryAfter(0, ctx.Err())
	}
	return nil
}

func (w *watermillQueues) Close() error {
	defer w.wg.Wait()
	return w.client.Close()
}

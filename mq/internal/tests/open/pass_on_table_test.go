//go:build integration

package open_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// TestEveryWayToPassOn checks R42. Three inputs arrive, fresh or redriven, and the handler passes each on. The second
// input then succeeds, fails once, or is rejected. In every cell:
//
//   - each delivery shows the input as it was sent, and a failed input is redelivered;
//   - a dead letter is the input, and names the input's position;
//   - other queues and groups get the outputs;
//   - the group ends up at its topic's end.
func TestEveryWayToPassOn(t *testing.T) {
	for _, kind := range []inputKind{freshInputs, redrivenInputs} {
		for _, outcome := range []inputOutcome{inputSucceeds, inputFailsOnce, inputIsRejected} {
			t.Run(fmt.Sprintf("%s/%s", kind, outcome), func(t *testing.T) {
				t.Parallel()
				passRecordsOn(t, kind, outcome)
				passMessagesOn(t, kind, outcome)
			})
		}
	}
}

func passRecordsOn(t *testing.T, kind inputKind, outcome inputOutcome) {
	for _, receiver := range recordReceivers {
		if outcome == inputIsRejected && !receiver.hasLetters {
			continue
		}
		for _, act := range recordActs {
			runPassingCell(t, receiver.name+"/"+act.name, outcome, func(c *passingCell) {
				if kind == redrivenInputs {
					c.redriveRecords()
				}
				receiver.run(c.stopAfter(8*time.Second), c, func(r *mq.Record, send senders) error {
					return c.deliver(r.Offset, contentOf(r.Key, r.Value, r.Headers), func() error { return act.do(c, r, send) })
				})
				c.requireGroupAtEnd()
				c.requireResults(act.topic)
			})
		}
	}
}

func passMessagesOn(t *testing.T, kind inputKind, outcome inputOutcome) {
	for _, receiver := range messageReceivers {
		for _, act := range messageActs {
			runPassingCell(t, receiver.name+"/"+act.name, outcome, func(c *passingCell) {
				q := harness.Must(c.client.NewQueue(mq.QueueConfig{Name: passingGroup, Topic: "in", DeadLetters: "dead"}))
				if kind == redrivenInputs {
					require.NoError(c, q.Receive(c.stopAfter(time.Second), harness.RejectAll))
					c.redrive(q)
				}
				receiver.run(c.stopAfter(8*time.Second), c, q, func(m *mq.Message) error {
					return c.deliver(m.Offset, contentOf(m.Key, m.Value, m.Headers), func() error { return act.do(c, q, m) })
				})
				c.requireResults(act.topic)
			})
		}
	}
}

type inputKind string

const (
	freshInputs    inputKind = "fresh"
	redrivenInputs inputKind = "redriven"
)

// inputOutcome is what becomes of the second input, after it was passed on.
type inputOutcome string

const (
	inputSucceeds   inputOutcome = "succeeds"
	inputFailsOnce  inputOutcome = "fails once"
	inputIsRejected inputOutcome = "is rejected"
)

const (
	passingGroup = "state.process" // the name that Table.Process gives its group
	inputCount   = 3
	outputsFrom  = 50 // the first output's offset in the topic "out", far from those of the inputs
)

// passingCell is one trial, on a broker of its own.
type passingCell struct {
	*testing.T
	ctx        context.Context
	client     *mq.Client
	producer   *mq.Producer
	out        *mq.Queue // on the topic "out"
	outcome    inputOutcome
	firstInput int64 // its offset; the topic "dead" has as many earlier letters

	mu         sync.Mutex
	deliveries [inputCount]int
}

func runPassingCell(t *testing.T, name string, outcome inputOutcome, trial func(*passingCell)) {
	t.Run(name, func(t *testing.T) {
		harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
			client, _ := harness.OpenBus(ctx, t, "mem:?retention=1h")
			c := &passingCell{T: t, ctx: ctx, client: client, outcome: outcome}
			c.producer = harness.Must(client.NewProducer(mq.ProducerConfig{}))
			c.out = harness.Must(client.NewQueue(mq.QueueConfig{Name: "next", Topic: "out"}))
			for _, topic := range []string{"in", "out", "other"} {
				require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: topic, Partitions: 1}))
			}
			require.NoError(t, c.out.Send(ctx, harness.Numbered(outputsFrom)...))
			require.NoError(t, c.producer.SendSync(ctx, passingInput(0), passingInput(1), passingInput(2)))
			trial(c)
		})
	})
}

// passingInput has three headers, for which append leaves room for a fourth.
func passingInput(i int64) *mq.Record {
	headers := []mq.Header{{Key: "a"}, {Key: "b"}, {Key: "c"}}
	return &mq.Record{Topic: "in", Key: fmt.Append(nil, "k", i), Value: fmt.Append(nil, "v", i), Headers: headers}
}

// contentOf describes a record or message, without the headers that vivarium adds.
func contentOf(key, value []byte, headers []mq.Header) string {
	var text strings.Builder
	fmt.Fprintf(&text, "%s %s", key, value)
	for _, h := range headers {
		if !strings.HasPrefix(h.Key, "__dlq.") && !strings.HasPrefix(h.Key, "vivarium.") {
			text.WriteString("," + h.Key)
		}
	}
	return text.String()
}

func contentOfInput(i int64) string {
	r := passingInput(i)
	return contentOf(r.Key, r.Value, r.Headers)
}

// stopAfter returns a context that is cancelled after d, as by a stop signal.
func (c *passingCell) stopAfter(d time.Duration) context.Context {
	ctx, cancel := context.WithCancel(c.ctx)
	time.AfterFunc(d, cancel)
	return ctx
}

func (c *passingCell) consumer() *mq.Consumer {
	return harness.Must(c.client.NewConsumer(mq.ConsumerConfig{Group: passingGroup, Topics: []string{"in"}, Isolation: mq.ReadCommitted}))
}

func (c *passingCell) senders() senders {
	return senders{
		awaited:   func(records ...*mq.Record) error { return c.producer.SendSync(c.ctx, records...) },
		unawaited: func(records ...*mq.Record) error { return c.producer.Send(c.ctx, records[0], nil) },
	}
}

// appendTwice appends to headers twice, checks that the results are independent, and returns the second.
func (c *passingCell) appendTwice(headers []mq.Header) []mq.Header {
	first := append(headers, mq.Header{Key: "first"})
	second := append(headers, mq.Header{Key: "second"})
	if first[len(headers)].Key != "first" {
		c.Error("two appends share an array")
	}
	return second
}

// redriveRecords lets the consumer group reject the inputs, and redrives them with every header of an address.
func (c *passingCell) redriveRecords() {
	consumer := c.consumer()
	require.NoError(c, consumer.Handle(c.stopAfter(time.Second), withLetters, func(context.Context, *mq.Record) error { return mq.Reject(nil) }))
	require.NoError(c, consumer.Shutdown(c.ctx))

	letters := mq.EventQueue(passingGroup, "in")
	letters.DeadLetters = "dead"
	c.redrive(harness.Must(c.client.NewQueue(letters)))
}

func (c *passingCell) redrive(q *mq.Queue) {
	require.Equal(c, inputCount, harness.Must(q.Redrive(c.ctx)))
	c.firstInput = inputCount
}

// deliver is the handler. It checks an input, passes it on, and returns the cell's outcome.
func (c *passingCell) deliver(offset int64, content string, passOn func() error) error {
	input := offset - c.firstInput
	if input >= inputCount { // an output, in the inputs' topic
		return nil
	}
	if want := contentOfInput(input); content != want {
		c.Errorf("a delivery of input %d has the key, value and headers %q, want %q", input, content, want)
	}
	c.mu.Lock()
	c.deliveries[input]++
	isFirstDelivery := c.deliveries[input] == 1
	c.mu.Unlock()

	if err := passOn(); err != nil {
		c.Errorf("passing input %d on: %v", input, err)
	}
	switch {
	case input == 1 && c.outcome == inputFailsOnce && isFirstDelivery:
		return errors.New("a bug")
	case input == 1 && c.outcome == inputIsRejected:
		return mq.Reject(errors.New("a bug"))
	}
	return nil
}

// read returns what Consumer.Handle gets of a topic, from an offset on.
func (c *passingCell) read(topic string, from int64) (records []*mq.Record) {
	consumer := harness.Must(c.client.NewConsumer(mq.ConsumerConfig{Topics: []string{topic}, Isolation: mq.ReadCommitted}))
	defer consumer.Close()
	require.NoError(c, consumer.Handle(c.stopAfter(time.Second), mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error {
		if r.Offset >= from {
			records = append(records, r)
		}
		return nil
	}))
	return records
}

// requireGroupAtEnd allows for transaction markers behind the last record.
func (c *passingCell) requireGroupAtEnd() {
	lastRecord := c.firstInput + inputCount - 1
	for _, r := range c.read("in", lastRecord) {
		lastRecord = r.Offset
	}
	end := harness.Must(c.client.ListOffsets(c.ctx, "in", mq.OffsetLatest))[0].Offset
	committed := harness.Must(c.client.CommittedOffsets(c.ctx, passingGroup))[mq.TopicPartition{Topic: "in"}].Offset
	require.Greater(c, committed, lastRecord)
	require.LessOrEqual(c, committed, end)
}

func (c *passingCell) requireResults(outputTopic string) {
	require.NotContains(c, c.deliveries, 0, "the deliveries of each input")
	if c.outcome == inputFailsOnce {
		require.GreaterOrEqual(c, c.deliveries[1], 2, "the deliveries of the failed input")
	}
	if c.outcome == inputIsRejected {
		letters := c.read("dead", c.firstInput)
		require.Len(c, letters, 1)
		require.Equal(c, contentOfInput(1), contentOf(letters[0].Key, letters[0].Value, letters[0].Headers))
		require.Equal(c, "in", harness.HeaderText(letters[0], "__dlq.errors.topic"))
		require.Equal(c, fmt.Sprint(c.firstInput+1), harness.HeaderText(letters[0], "__dlq.errors.offset"))
	}
	c.requireOutputs(outputTopic)
}

// requireOutputs requires that a consumer and another queue get the outputs of the two inputs that have succeeded.
func (c *passingCell) requireOutputs(topic string) {
	from := c.firstInput + inputCount
	var consumed, received []string
	for _, r := range c.read(topic, from) {
		consumed = append(consumed, strings.TrimSuffix(string(r.Value), suffix))
	}
	bystander := harness.Must(c.client.NewQueue(mq.QueueConfig{Name: "bystander", Topic: topic}))
	require.NoError(c, bystander.Receive(c.stopAfter(time.Second), func(_ context.Context, m *mq.Message) error {
		if m.Offset >= from {
			received = append(received, strings.TrimSuffix(string(m.Value), suffix))
		}
		return nil
	}))

	for _, value := range []string{"v0", "v2"} {
		require.True(c, slices.Contains(consumed, value), "a consumer lacks the output %s", value)
		require.True(c, slices.Contains(received, value), "a queue lacks the output %s", value)
	}
}

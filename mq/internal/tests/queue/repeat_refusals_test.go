//go:build integration

package queue_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	amqpframe "github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/internal/testtools/testamqp"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/amqp"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/periodic"
)

func TestInvalidSchedulesAreRefused(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{})
		hourly := &mq.Schedule{Every: time.Hour}
		for want, m := range map[string]*mq.Message{
			"needs an ID":         {Repeat: hourly},
			"neither Delay":       {ID: "s", Repeat: hourly, Delay: -time.Second},
			"nor DeliverAt":       {ID: "s", Repeat: hourly, DeliverAt: time.Now()},
			"needs Every or Cron": {ID: "s", Repeat: &mq.Schedule{}},
			"1m0s at least":       {ID: "s", Repeat: &mq.Schedule{Every: 59 * time.Second}},
			"is the second":       {ID: "s", Repeat: &mq.Schedule{Cron: "0 30 2 * * *"}},
			"want 200 at most":    {ID: "s", Repeat: &mq.Schedule{Cron: strings.Repeat("1,", 100) + "1 * * * *"}},
			`Zone "Local"`:        {ID: "s", Repeat: &mq.Schedule{Cron: "@daily", Zone: "Local"}},
			"write days by name":  {ID: "s", Repeat: &mq.Schedule{Cron: "0 9 ? * 2"}},
			"no time zone has":    {ID: "s", Repeat: &mq.Schedule{Cron: "@daily", Zone: "Europe/Atlantis"}},
		} {
			err := q.Send(t.Ctx, &mq.Message{}, m)
			require.ErrorIs(t, err, mq.ErrInvalidRecord, want)
			require.ErrorContains(t, err, want)
		}
		require.Empty(t, t.Counts(q))
		require.Zero(t, t.InfoOf(q).Schedules)

		_, err := t.Client.Request(t.Ctx, "orders", minutely("v"))
		require.ErrorContains(t, err, "Message.Repeat")
		require.ErrorContains(t, periodic.Run(t.Ctx, t.Client, q, periodic.Config{Name: "p", Every: time.Second, Message: *minutely("v")}), "Repeat")
	})
}

func TestLargestScheduleTicks(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		passTick(0)
		q := t.Queue(mq.QueueConfig{})
		m := minutely("")
		m.Value = harness.Noise(999_500)
		require.NoError(t, q.Send(t.Ctx, m))
		passTick(2)
		require.Equal(t, minutes(1, 2), ticksIn(t.Records("orders")))
	})
}

// scheduleHeaders returns the headers with which a plain producer writes the schedule "s" for the topic "orders".
func scheduleHeaders(text string) []mq.Header {
	return []mq.Header{
		{Key: share.HeaderID, Value: []byte("s")},
		{Key: share.HeaderReplace, Value: []byte("1")},
		{Key: delay.HeaderTopic, Value: []byte("orders")},
		harness.NumberHeader(delay.HeaderPartition, 0),
		{Key: delay.HeaderRepeat, Value: []byte(text)},
		{Key: delay.HeaderRepeatWait, Value: delay.WaitText(0)},
		{Key: delay.HeaderAt, Value: delay.WaitText(0)},
		{Key: delay.HeaderTopicID, Value: make([]byte, delay.TopicIDDigits)},
	}
}

func TestBrokersCheckThePlainProducersSchedule(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		passTick(0)
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Send(t.Ctx, namedJob("s", "replaced", time.Hour))) // creates the topics
		p := harness.Must(t.Client.NewProducer(mq.ProducerConfig{BatchBytesMax: 2 << 20}))
		produce := func(value []byte, headers []mq.Header) error { // the key chooses the partition of the ID
			return p.SendSync(t.Ctx, &mq.Record{Topic: delay.Topic, Key: []byte("s"), Value: value, Headers: headers})
		}

		valid := scheduleHeaders("every 1m")
		invalid := [][]mq.Header{
			scheduleHeaders("every 1ms"), scheduleHeaders("* * * * * *"), scheduleHeaders("@daily in ../../x"), scheduleHeaders(""),
			append(slices.Clip(valid), mq.Header{Key: delay.HeaderRepeat, Value: []byte("every 1s")}),
		}
		for _, reserved := range []string{delay.HeaderLast, delay.HeaderDue, delay.HeaderFirst, delay.HeaderTicked, delay.HeaderAt, delay.HeaderWait} {
			invalid = append(invalid, append(slices.Clip(valid), harness.NumberHeader(reserved, 1)))
		}
		for i := range valid {
			invalid = append(invalid, slices.Delete(slices.Clone(valid), i, i+1))
		}
		for _, headers := range invalid {
			err := produce(nil, headers)
			require.True(t, errors.Is(err, mq.ErrInvalidRecord) || errors.Is(err, errors.ErrUnsupported), "%s: %v", headers, err)
		}
		require.ErrorContains(t, produce(make([]byte, delay.RepeatBytesMax), valid), "a schedule has")
		require.Zero(t, t.InfoOf(q).Schedules)

		require.NoError(t, produce(nil, append(valid, harness.NumberHeader(share.HeaderTick, 1))))
		passTick(2)
		require.Equal(t, minutes(1, 2), ticksIn(t.Records("orders")))
	})
}

func TestHeadersOfAScheduleMeanNothingInAnOrdinaryTopic(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{})
		require.NoError(t, q.Declare(t.Ctx))
		headers := append(scheduleHeaders("every 1m"), mq.Header{Key: share.HeaderTick, Value: []byte("soon")})
		p := harness.Must(t.Client.NewProducer(mq.ProducerConfig{}))
		require.NoError(t, p.SendSync(t.Ctx, &mq.Record{Topic: "orders", Value: []byte("plain"), Headers: headers}))
		require.Nil(t, messagesOf(t, q.Find(t.Ctx, "s"))[0].Repeat)

		got := t.Receive(q, 3*time.Minute, func(_ context.Context, m *mq.Message) error {
			if m.Repeat != nil || !m.Tick.IsZero() {
				t.Errorf("the message has the Repeat %v and the Tick %v", m.Repeat, m.Tick)
			}
			return nil
		})
		require.Equal(t, []string{"plain/1"}, got)
	})
}

func TestAMQPHeadersMakeNoSchedule(t *testing.T) {
	const definitions = `{
		"exchanges": [{"name": "later", "type": "x-delayed-message", "arguments": {"x-delayed-type": "fanout"}}],
		"queues": [{"name": "q"}],
		"bindings": [{"source": "later", "destination": "q", "destination_type": "queue"}]
	}`
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		gateway := cluster.AMQP(amqp.Config{Definitions: []byte(definitions)})
		publisher := testamqp.Connect(t, harness.Must(cluster.Dial("tcp", gateway.Addr())), "guest", "guest")
		properties := amqpfield.Properties{Headers: amqpfield.Table{{Name: "x-delay", Value: amqpfield.Int(10_000)}}}
		for _, h := range scheduleHeaders("every 1m") {
			properties.Headers = append(properties.Headers, amqpfield.Entry{Name: h.Key, Value: amqpfield.String(string(h.Value))})
		}
		publisher.SendMessage(&amqpframe.Publish{Exchange: "later"}, properties.Append(nil), "once")
		publisher.Close()

		waiting := harness.Must(cluster.Connect().DelayedMessages(t.Context(), func(string) bool { return true }))
		require.Len(t, waiting, 1)
		require.Nil(t, waiting[0].Repeat)
	})
}

func TestCancellingAScheduleNeedsWrite(t *testing.T) {
	harness.WithSecured(t, 1, mq.SASLConfig{}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
		for _, user := range []string{"alice", "bob"} {
			s.Allow(user, mq.ACLAll, mq.ACLGroup, "audit")
			s.Allow(user, mq.ACLRead, mq.ACLTopic, "orders")
		}
		s.Allow("alice", mq.ACLWrite, mq.ACLTopic, "orders")
		queueOf := func(user string) *mq.Queue {
			return harness.Must(s.As(user).NewQueue(queueseam.Bare(mq.QueueConfig{Name: "audit", Topic: "orders"})))
		}
		writer, reader := queueOf("alice"), queueOf("bob")
		require.NoError(t, writer.Send(ctx, &mq.Message{ID: "s", Repeat: &mq.Schedule{Cron: "0 0 1 7 *"}}))

		_, err := reader.Cancel(ctx, "s")
		require.ErrorIs(t, err, mq.ErrTopicAuthorizationFailed)
		require.ErrorContains(t, err, "Write")
		require.Zero(t, harness.Must(reader.Purge(ctx)))
		require.Len(t, messagesOf(t, reader.Find(ctx, "s")), 1)

		require.Equal(t, 1, harness.Must(writer.Cancel(ctx, "s")))
		require.Empty(t, messagesOf(t, reader.Find(ctx, "s")))
	})
}

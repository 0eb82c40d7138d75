package testkit

import (
	"context"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

// app is the code under test. It takes only addresses, and uses the topic orders and the group billing.
type app struct {
	// send writes one record with an idempotent producer.
	send func(ctx context.Context, brokers []string, value string) error
	// consume is a member of the group, and commits what it reads, until ctx ends.
	consume func(ctx context.Context, brokers []string) error
}

const heartbeat = 100 * time.Millisecond

func eachApp(t *testing.T, test func(t *testing.T, a app)) {
	t.Run("franz-go", func(t *testing.T) { t.Parallel(); test(t, app{franzSend, franzConsume}) })
	t.Run("sarama", func(t *testing.T) { t.Parallel(); test(t, app{saramaSend, saramaConsume}) })
}

// join starts a member, which runs until leave is called or the test ends.
func (a app) join(t *testing.T, brokers []string) (leave func()) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- a.consume(ctx, brokers) }()
	leave = sync.OnceFunc(func() { cancel(); require.NoError(t, <-done) })
	t.Cleanup(leave)
	return leave
}

func franzSend(ctx context.Context, brokers []string, value string) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(brokers...), kgo.MetadataMinAge(heartbeat))
	if err != nil {
		return err
	}
	defer client.Close()
	return client.ProduceSync(ctx, &kgo.Record{Topic: "orders", Value: []byte(value)}).FirstErr()
}

func franzConsume(ctx context.Context, brokers []string) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(brokers...), kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"),
		kgo.HeartbeatInterval(heartbeat), kgo.AutoCommitInterval(heartbeat), kgo.FetchMaxWait(heartbeat))
	if err != nil {
		return err
	}
	defer client.Close()
	for ctx.Err() == nil {
		client.PollFetches(ctx)
	}
	return nil
}

func saramaConfig() *sarama.Config {
	cfg := sarama.NewConfig()
	cfg.Producer.Idempotent, cfg.Producer.RequiredAcks, cfg.Producer.Return.Successes = true, sarama.WaitForAll, true
	cfg.Net.MaxOpenRequests, cfg.Metadata.Retry.Max = 1, 50
	cfg.Consumer.Offsets.Initial, cfg.Consumer.MaxWaitTime = sarama.OffsetOldest, heartbeat
	cfg.Consumer.Offsets.AutoCommit.Interval, cfg.Consumer.Group.Heartbeat.Interval = heartbeat, heartbeat
	return cfg
}

func saramaSend(_ context.Context, brokers []string, value string) error {
	producer, err := sarama.NewSyncProducer(brokers, saramaConfig())
	if err != nil {
		return err
	}
	defer producer.Close()
	_, _, err = producer.SendMessage(&sarama.ProducerMessage{Topic: "orders", Value: sarama.StringEncoder(value)})
	return err
}

func saramaConsume(ctx context.Context, brokers []string) error {
	group, err := sarama.NewConsumerGroup(brokers, "billing", saramaConfig())
	if err != nil {
		return err
	}
	defer group.Close()
	for ctx.Err() == nil {
		if err := group.Consume(ctx, []string{"orders"}, marker{}); err != nil && ctx.Err() == nil {
			return err
		}
	}
	return nil
}

// marker marks every message as consumed.
type marker struct{}

func (marker) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (marker) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (marker) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for m := range claim.Messages() {
		session.MarkMessage(m, "")
	}
	return nil
}

func TestOursIsNoLonger(t *testing.T) {
	lines := func(name string) (n int) {
		text, err := os.ReadFile(name)
		require.NoError(t, err)
		for line := range strings.Lines(string(text)) {
			if line = strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, "//") {
				n++
			}
		}
		return n
	}
	ours, theirs := lines("suite_mqtest_test.go"), lines("suite_kfake_test.go")
	t.Logf("%d lines of code with mqtest, %d with kfake", ours, theirs)
	require.LessOrEqual(t, ours, theirs)
}

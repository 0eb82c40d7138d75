package kafkaclients

import (
	"fmt"
	"log/slog"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// BenchmarkSendOnApacheKafka compares a queue's small batches with a producer's large ones. One caller sends to one
// partition with three replicas.
func BenchmarkSendOnApacheKafka(b *testing.B) {
	ctx := b.Context()
	kafka := harness.StartKraftKafkasAs(b, jobsRelease, 3, true)
	client, err := mq.Connect(ctx, mq.ClientConfig{Seeds: kafka.Addrs, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(b, err)
	defer client.Close()
	harness.Eventually(b, "three brokers take the topic", func() bool {
		return client.CreateTopic(ctx, mq.TopicSpec{Name: "mail", Partitions: 1, Replicas: 3}) == nil
	})
	queue, err := client.NewQueue(mq.JobQueue("mail"))
	require.NoError(b, err)
	producer, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(b, err)

	for range 5000 { // warms the JVMs up
		require.NoError(b, queue.Send(ctx, &mq.Message{}))
	}
	for _, call := range []struct{ jobs, bytes int }{{900, 1000}, {900, 100}, {1, 1000}} {
		measure := func(sender string, send func() error) {
			b.Run(fmt.Sprintf("%dx%dB/%s", call.jobs, call.bytes, sender), func(b *testing.B) {
				for b.Loop() {
					require.NoError(b, send())
				}
				b.ReportMetric(float64(b.N*call.jobs)/b.Elapsed().Seconds(), "jobs/s")
			})
		}

		value := make([]byte, call.bytes)
		messages := slices.Repeat([]*mq.Message{{Value: value}}, call.jobs)
		measure("queue", func() error { return queue.Send(ctx, messages...) })
		measure("producer", func() error {
			records := make([]*mq.Record, call.jobs)
			for i := range records {
				records[i] = &mq.Record{Topic: "mail", Value: value}
			}
			return producer.SendSync(ctx, records...)
		})
	}
}

//go:build integration

package ordinary_test

import (
	"context"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

var inMemory = condition{name: "mem: with a retention", start: startInMemory, machines: 1}

func startInMemory(d *day, machine int) *process {
	client := must(mq.OpenWith(d.Context(), "mem:?retention=1m", mq.ClientConfig{Logger: d.logger}))(d)
	d.Cleanup(func() { _ = client.Close() })
	cluster := client.Embedded()
	return &process{machine: machine, server: cluster, broker: cluster.Broker(1), client: client, connectZookeeper: client.ConnectZookeeper}
}

// Each event becomes a job. An hour of them is 70 MB twice over, of which the broker must keep only the last minutes.
func anHourOfEventsAndJobs() load {
	return load{
		name: "an hour of events and jobs",
		prepare: func(d *day, client *mq.Client) {
			require.NoError(d, client.CreateTopic(d.Context(), mq.TopicSpec{Name: "orders", Partitions: 12}))
		},
		serve: func(d *day, p *process) func(unit) error {
			sendJob := serveQueues(1, 0)(d, p)
			consumer := must(p.client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}}))(d)
			d.run(func() error {
				return consumer.Handle(d.Context(), mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error { return sendJob(r.Value) })
			})
			producer := must(p.client.NewProducer(mq.ProducerConfig{}))(d)
			return func(u unit) error { return producer.SendSync(d.Context(), keyed("orders", u)) }
		},
		offer: func(d *day) { d.offerSteadily(1, time.Hour, 20_000) },
		check: func(d *day) {
			client := d.processes[0].Load().client
			require.NoError(d, client.WaitIdle(d.Context()))
			stored := int64(0)
			for _, replica := range client.Embedded().Broker(1).Stats().Replicas {
				stored += replica.Bytes
			}
			require.Less(d, stored, int64(20<<20), "the bytes in the broker's logs")
		},
	}
}

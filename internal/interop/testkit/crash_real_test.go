package testkit

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/vivarium-go/vivarium/internal/testtools/failing"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/crashtest"
)

// realTimeServices cannot live in a bubble.
var realTimeServices = map[string]struct {
	run     func(mistake, context.Context, *crashtest.Process) error
	mistake mistake
}{
	"sarama": {mistake.billWithSarama, marksFirst},
	"mutex":  {mistake.billUnderMutex, ignoresError},
}

func TestCorrectServicesPassInRealTime(t *testing.T) {
	if testing.Short() {
		t.Skip("a round takes about 40 s")
	}
	t.Parallel()
	cfg := crashtest.Config{RealTime: true, Seeds: len(sim.Seeds(t, "1-3", "1"))}
	for name, service := range realTimeServices {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			crashtest.Run(t, cfg, func(_ *testing.T, r *crashtest.Round) {
				disturb(r, func(ctx context.Context, p *crashtest.Process) error { return service.run(noMistake, ctx, p) })
				r.CheckOrderByKey(invoicing)
			})
		})
	}
}

func TestMistakesAreFoundInRealTime(t *testing.T) {
	if testing.Short() {
		t.Skip("a round takes about 40 s")
	}
	t.Parallel()
	for name, service := range realTimeServices {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			output := failing.Output(t, func() {
				crashtest.Run(t, crashtest.Config{RealTime: true}, func(_ *testing.T, r *crashtest.Round) {
					disturb(r, func(ctx context.Context, p *crashtest.Process) error { return service.run(service.mistake, ctx, p) })
					r.WaitCaughtUp("billing") // so what is missing is lost, and not late
					r.Patience = 10 * time.Second
					r.CheckAtLeastOnce(invoicing)
				})
			})
			require.Contains(t, output, "are missing in invoices")
			require.Contains(t, output, ", in real time:")
			t.Log("seeds that have found it:", strings.Count(output, "are missing in invoices"))
		})
	}
}

func (m mistake) billWithSarama(ctx context.Context, p *crashtest.Process) error {
	cfg := sarama.NewConfig()
	cfg.Net.Proxy.Enable = true
	cfg.Net.Proxy.Dialer = p
	cfg.Consumer.Offsets.Initial = sarama.OffsetOldest
	cfg.Producer.RequiredAcks = sarama.WaitForAll
	cfg.Producer.Return.Successes = true

	producer, err := sarama.NewSyncProducer(p.Addrs, cfg)
	if err != nil {
		return err
	}
	defer producer.Close()
	group, err := sarama.NewConsumerGroup(p.Addrs, "billing", cfg)
	if err != nil {
		return err
	}
	defer group.Close()

	for ctx.Err() == nil {
		if err := group.Consume(ctx, []string{"orders"}, saramaBilling{m, producer}); err != nil {
			return err
		}
	}
	return nil
}

type saramaBilling struct {
	mistake  mistake
	producer sarama.SyncProducer
}

func (saramaBilling) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (saramaBilling) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (b saramaBilling) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for order := range claim.Messages() {
		if b.mistake == marksFirst {
			session.MarkMessage(order, "")
		}
		invoice := &sarama.ProducerMessage{Topic: "invoices", Key: sarama.ByteEncoder(order.Key), Value: sarama.ByteEncoder(order.Value)}
		if _, _, err := b.producer.SendMessage(invoice); err != nil {
			return err
		}
		session.MarkMessage(order, "")
	}
	return nil
}

// billUnderMutex holds a mutex across its requests, for which a rebalance waits.
func (m mistake) billUnderMutex(ctx context.Context, p *crashtest.Process) error {
	var working sync.Mutex
	awaitWork := func(context.Context, *kgo.Client, map[string][]int32) {
		working.Lock()
		defer working.Unlock()
	}
	client, err := kgo.NewClient(franzOptions(p, kgo.DisableAutoCommit(), kgo.OnPartitionsRevoked(awaitWork))...)
	if err != nil {
		return err
	}
	defer client.Close()

	for {
		orders := client.PollFetches(ctx)
		if err := orders.Err(); err != nil {
			return err
		}
		working.Lock()
		err := client.ProduceSync(ctx, invoicesFor(orders)...).FirstErr()
		working.Unlock()
		if err != nil && m != ignoresError {
			return err
		}
		if err := client.CommitRecords(ctx, orders.Records()...); err != nil {
			return err
		}
	}
}

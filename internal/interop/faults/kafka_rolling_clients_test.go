package faults

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// answering makes a driver's step of a round.
func answering(round func(value []byte) ([]string, error)) func(string) string {
	return func(value string) string {
		values, err := round([]byte(value))
		if err != nil {
			return err.Error()
		}
		return strings.Join(values, " ")
	}
}

func ourRounds(t *testing.T, seeds []string, topic string) func(string) string {
	ctx, cl := t.Context(), (&harness.KafkaTarget{Seeds: seeds}).Connect(t)
	producer := func(id string) *mq.Producer {
		p, err := cl.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner, TransactionalID: id})
		require.NoError(t, err)
		return p
	}
	member := func(topic string) *mq.Consumer {
		c, err := cl.NewConsumer(mq.ConsumerConfig{Group: topic, Topics: []string{topic}, Isolation: mq.ReadCommitted})
		require.NoError(t, err)
		return c
	}
	plain, copier, in, out := producer(""), producer(topic), member(topic), member(topic+"-out")
	return answering(func(value []byte) (values []string, err error) {
		for p := range int32(3) {
			err = errors.Join(err, plain.SendSync(ctx, &mq.Record{Topic: topic, Partition: p, Value: value}))
		}
		for n := 0; n < 3 && err == nil; {
			err = copier.Transact(ctx, func(tx *mq.Transaction) error {
				for r, err := range tx.Records(in) {
					if n++; err == nil {
						err = tx.Send(&mq.Record{Topic: topic + "-out", Partition: r.Partition, Value: r.Value})
					}
					if err != nil {
						return err
					}
				}
				return nil
			})
		}
		if err != nil {
			return nil, err
		}
		for r, err := range out.Records(ctx) {
			if err != nil {
				return nil, err
			}
			if values = append(values, string(r.Value)); len(values) == 3 {
				return values, out.CommitRecords(ctx, r)
			}
		}
		return values, ctx.Err()
	})
}

func franzRounds(t *testing.T, seeds []string, topic string) func(string) string {
	ctx := t.Context()
	member := func(topic string) []kgo.Opt {
		return []kgo.Opt{
			kgo.SeedBrokers(seeds...), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ConsumerGroup(topic), kgo.ConsumeTopics(topic),
			kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.DisableAutoCommit(), kgo.FetchMaxWait(500 * time.Millisecond),
		}
	}
	plain := (&harness.KafkaTarget{Seeds: seeds}).Franz(t, member(topic+"-out")...)
	copier, err := kgo.NewGroupTransactSession(append(member(topic), kgo.TransactionalID(topic))...)
	require.NoError(t, err)
	t.Cleanup(copier.Close)
	return answering(func(value []byte) (values []string, err error) {
		take := func(poll func(context.Context) kgo.Fetches) (records []*kgo.Record) {
			for len(records) < 3 && err == nil {
				fetches := poll(ctx)
				records, err = append(records, fetches.Records()...), fetches.Err()
			}
			return records
		}
		for p := range int32(3) {
			err = errors.Join(err, plain.ProduceSync(ctx, &kgo.Record{Topic: topic, Partition: p, Value: value}).FirstErr())
		}
		records := take(copier.PollFetches)
		err = errors.Join(err, copier.Begin())
		for _, r := range records {
			err = errors.Join(err, copier.ProduceSync(ctx, &kgo.Record{Topic: topic + "-out", Partition: r.Partition, Value: r.Value}).FirstErr())
		}
		if committed, why := copier.End(ctx, kgo.TryCommit); !committed {
			err = errors.Join(err, errors.New("aborted"), why)
		}
		for _, r := range take(plain.PollFetches) {
			values = append(values, string(r.Value))
		}
		return values, errors.Join(err, plain.CommitUncommittedOffsets(ctx))
	})
}

// saramaFeed hands on the messages of a group's member, each once: sarama ends a session when its coordinator changes, and reads again from the last commit.
type saramaFeed struct {
	messages chan *sarama.ConsumerMessage
	failed   chan error
	marks    bool
	next     [3]int64
}

func (*saramaFeed) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*saramaFeed) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (f *saramaFeed) ConsumeClaim(s sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for m := range claim.Messages() {
		if m.Offset >= f.next[m.Partition] {
			f.next[m.Partition] = m.Offset + 1
			f.messages <- m
		}
		if f.marks {
			s.MarkMessage(m, "")
		}
	}
	return nil
}

func saramaRounds(t *testing.T, seeds []string, topic string) func(string) string {
	config := func(id string) *sarama.Config {
		cfg := sarama.NewConfig()
		cfg.Version, cfg.Net.MaxOpenRequests, cfg.Consumer.IsolationLevel, cfg.Consumer.Offsets.Initial = sarama.MaxVersion, 1, sarama.ReadCommitted, sarama.OffsetOldest
		p := &cfg.Producer
		p.Idempotent, p.RequiredAcks, p.Return.Successes, p.Partitioner, p.Transaction.ID = true, sarama.WaitForAll, true, sarama.NewManualPartitioner, id
		return cfg
	}
	producer := func(id string) sarama.SyncProducer {
		p, err := sarama.NewSyncProducer(seeds, config(id))
		require.NoError(t, err)
		t.Cleanup(func() { p.Close() })
		return p
	}
	member := func(topic string, marks bool) *saramaFeed {
		g, err := sarama.NewConsumerGroup(seeds, topic, config(""))
		require.NoError(t, err)
		t.Cleanup(func() { g.Close() })
		f := &saramaFeed{messages: make(chan *sarama.ConsumerMessage, 100), failed: make(chan error, 1), marks: marks}
		go func() {
			for err == nil {
				err = errors.Join(g.Consume(t.Context(), []string{topic}, f), t.Context().Err())
			}
			f.failed <- fmt.Errorf("consuming: %w", err)
		}()
		return f
	}
	plain, copier, in, out := producer(""), producer(topic), member(topic, false), member(topic+"-out", true)
	send := func(p sarama.SyncProducer, topic string, partition int32, value []byte) error {
		if _, _, err := p.SendMessage(&sarama.ProducerMessage{Topic: topic, Partition: partition, Value: sarama.ByteEncoder(value)}); err != nil {
			return fmt.Errorf("sending to %s: %w", topic, err)
		}
		return nil
	}
	return answering(func(value []byte) (values []string, err error) {
		take := func(f *saramaFeed) (messages []*sarama.ConsumerMessage) {
			for len(messages) < 3 && err == nil {
				select {
				case m := <-f.messages:
					messages = append(messages, m)
				case err = <-f.failed:
				}
			}
			return messages
		}
		err = errors.Join(send(plain, topic, 0, value), send(plain, topic, 1, value), send(plain, topic, 2, value), copier.BeginTxn())
		for _, m := range take(in) {
			err = errors.Join(err, send(copier, topic+"-out", m.Partition, m.Value), copier.AddMessageToTxn(m, topic, nil))
		}
		err = errors.Join(err, copier.CommitTxn())
		for _, m := range take(out) {
			values = append(values, string(m.Value))
		}
		return values, err
	})
}

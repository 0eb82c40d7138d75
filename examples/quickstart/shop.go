package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// shop gives the console something to show. Orders come in waves. Billing keeps up with them, shipping falls behind and
// catches up, the audit has stopped, and a queue sends receipts, some of which fail.
type shop struct {
	client   *mq.Client
	producer *mq.Producer
	mailer   *mq.Queue
}

// openShop returns a shop that is closed with its cluster.
func openShop(ctx context.Context, cluster *mq.Cluster) (*shop, error) {
	client, err := cluster.Connect(ctx)
	if err != nil {
		return nil, err
	}
	for name, count := range map[string]int{"orders": partitions, "payments": 3, "receipts": 2, "receipts.dead": 1} {
		err := client.CreateTopic(ctx, mq.TopicSpec{
			Name: name, Partitions: count, Replicas: replicas, Configs: map[string]string{"min.insync.replicas": "2", "retention.bytes": "1000000", "segment.bytes": "1048576"},
		})
		if err != nil && !errors.Is(err, mq.ErrTopicAlreadyExists) {
			return nil, err
		}
	}
	start := map[mq.TopicPartition]mq.CommittedOffset{}
	for index := range int32(3) {
		start[mq.TopicPartition{Topic: "payments", Partition: index}] = mq.CommittedOffset{LeaderEpoch: -1}
	}
	producer, producerErr := client.NewProducer(mq.ProducerConfig{})
	mailer, mailerErr := client.NewQueue(mq.QueueConfig{Name: "mailer", Topic: "receipts", DeadLetters: "receipts.dead", DeliveriesMax: 3, Concurrency: 4})
	commitErr := client.CommitOffsets(ctx, "audit", start) // a group without members, whose lag grows
	return &shop{client, producer, mailer}, errors.Join(producerErr, mailerErr, commitErr)
}

// run works until ctx ends. A job that fails begins again: the viewer may have killed every broker.
func (s *shop) run(ctx context.Context) {
	billing := func(ctx context.Context) error { return s.consume(ctx, "billing", s.bill) }
	shipping := func(ctx context.Context) error { return s.consume(ctx, "shipping", ship) }
	mailing := func(ctx context.Context) error { return s.mailer.Receive(ctx, mail) }
	var working sync.WaitGroup
	for _, job := range []func(context.Context) error{s.sell, billing, billing, shipping, mailing} {
		working.Go(func() {
			for ctx.Err() == nil {
				_ = job(ctx)
				_ = sleep(ctx, time.Second)
			}
		})
	}
	working.Wait()
}

// sleep waits for d, or until ctx ends. In the shop it stands for work that takes time.
func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err()
}

func (s *shop) sell(ctx context.Context) error {
	customers := []string{"ann", "bela", "chen", "dara", "emil", "fatima", "gus", "hana", "ines", "jomo", "kai", "lena", "milo", "noor", "olga", "piet"}
	items := []string{"fern", "moss", "orchid", "cork bark", "heat lamp"}
	for n, start := 1, time.Now(); ; n++ {
		customer := customers[rand.N(len(customers))]
		order := &mq.Record{
			Topic: "orders", Key: []byte(customer), Headers: []mq.Header{{Key: "content-type", Value: []byte("application/json")}},
			Value: fmt.Appendf(nil, `{"order":%d,"customer":%q,"item":%q,"cents":%d}`, n, customer, items[rand.N(len(items))], 250+rand.N(5000)),
		}
		perSecond := 25 + 18*math.Sin(time.Since(start).Seconds()/4)
		if err := errors.Join(s.producer.Send(ctx, order, nil), sleep(ctx, time.Second/time.Duration(perSecond))); err != nil {
			return err
		}
	}
}

func (s *shop) consume(ctx context.Context, group string, handle func(context.Context, *mq.Record) error) error {
	consumer, err := s.client.NewConsumer(mq.ConsumerConfig{Group: group, Topics: []string{"orders"}, AutoCommitInterval: 200 * time.Millisecond})
	if err != nil {
		return err
	}
	defer consumer.Close()
	for order, err := range consumer.Records(ctx) {
		if err != nil {
			return err
		}
		if err := handle(ctx, order); err != nil {
			return err
		}
	}
	return nil
}

func (s *shop) bill(ctx context.Context, order *mq.Record) error {
	err := s.producer.SendSync(ctx, &mq.Record{Topic: "payments", Key: order.Key, Value: order.Value})
	if err != nil || order.Offset%5 != 0 {
		return err
	}
	return s.mailer.Send(ctx, &mq.Message{Key: order.Key, Value: order.Value})
}

func ship(ctx context.Context, _ *mq.Record) error { return sleep(ctx, 32*time.Millisecond) }

func mail(ctx context.Context, m *mq.Message) error {
	if m.Offset%15 == 1 {
		return errors.New("the mailbox is full")
	}
	return sleep(ctx, 300*time.Millisecond)
}

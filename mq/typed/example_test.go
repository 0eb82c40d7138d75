package typed_test

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/typed"
)

type order struct {
	Item  string
	Count int
}

func Example() {
	ctx := context.Background()
	cluster := must(mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1, Logger: slog.New(slog.DiscardHandler)}))
	defer cluster.Close()
	client := must(cluster.Connect(ctx))
	defer client.Close()
	jobs := must(client.NewQueue(mq.QueueConfig{Name: "billing", Topic: "orders", DeadLetters: "orders.dead"}))

	var orders typed.Adapter[order]
	check(jobs.Send(ctx, &mq.Message{Value: []byte("two teas")}))
	check(orders.Send(ctx, jobs, order{"tea", 2}))
	client.Go(func(ctx context.Context) error {
		return jobs.Receive(ctx, orders.Handler(func(_ context.Context, o order, _ *mq.Message) error {
			fmt.Println(o.Count, o.Item)
			return nil
		}))
	})
	check(client.WaitIdle(ctx))

	letters := must(client.NewConsumer(mq.ConsumerConfig{Topics: []string{"orders.dead"}}))
	for letter, err := range letters.Records(ctx) {
		check(err)
		reason, _ := letter.Header("__dlq.errors.reason")
		fmt.Printf("%s: %s\n", letter.Value, reason)
		break
	}
	// Output:
	// 2 tea
	// two teas: cannot decode typed_test.order: invalid character 'w' in literal true (expecting 'r')
}

// decimal is a Codec for numbers as text.
type decimal struct{}

func (decimal) Marshal(n int) ([]byte, error)      { return []byte(strconv.Itoa(n)), nil }
func (decimal) Unmarshal(data []byte) (int, error) { return strconv.Atoi(string(data)) }

func ExampleAdapter_RecordHandler() {
	ctx := context.Background()
	cluster := must(mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1}))
	defer cluster.Close()
	client := must(cluster.Connect(ctx))
	defer client.Close()
	check(client.CreateTopic(ctx, mq.TopicSpec{Name: "degrees"}))

	degrees := typed.Adapter[int]{Codec: decimal{}}
	producer := must(client.NewProducer(mq.ProducerConfig{}))
	check(producer.SendSync(ctx, must(degrees.Record("degrees", []byte("oslo"), -3)), &mq.Record{Topic: "degrees", Value: []byte("cold")}))
	consumer := must(client.NewConsumer(mq.ConsumerConfig{Topics: []string{"degrees"}}))
	fmt.Println(consumer.Handle(ctx, mq.HandleConfig{}, degrees.RecordHandler(func(_ context.Context, n int, r *mq.Record) error {
		fmt.Printf("%s has %d\n", r.Key, n)
		return nil
	})))
	// Output:
	// oslo has -3
	// mq: handle degrees/0 at offset 1: cannot decode int: strconv.Atoi: parsing "cold": invalid syntax
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

package table_test

import (
	"context"
	"fmt"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/table"
)

func Example() {
	ctx := context.Background()
	cluster := must(mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1}))
	defer cluster.Close()
	client := must(cluster.Connect(ctx))
	defer client.Close()

	prices := must(table.Open(ctx, client, table.Config[int]{Topic: "prices"}))
	defer prices.Close()
	check(prices.Put(ctx, "tea/green", 4))
	check(prices.Put(ctx, "tea/black", 3))
	check(prices.Put(ctx, "coffee", 5))
	check(prices.Delete(ctx, "coffee"))
	fmt.Println(prices.Get("tea/green"))
	fmt.Println(prices.Get("coffee"))

	another := must(table.Open(ctx, client, table.Config[int]{Topic: "prices"})) // as after a restart
	defer another.Close()
	for e, err := range another.List("tea/") {
		fmt.Println(e.Key, e.Value, err)
	}
	// Output:
	// 4 <nil>
	// 0 table: no such key
	// tea/black 3 <nil>
	// tea/green 4 <nil>
}

func ExampleTable_Watch() {
	ctx := context.Background()
	cluster := must(mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1}))
	defer cluster.Close()
	client := must(cluster.Connect(ctx))
	defer client.Close()
	flags := must(table.Open(ctx, client, table.Config[bool]{Topic: "flags"}))
	defer flags.Close()
	check(flags.Put(ctx, "checkout/new", true))

	for e, err := range flags.Watch(ctx, "checkout/") { // the present state first, then the changes
		check(err)
		fmt.Printf("%+v\n", e)
		if e.Deleted {
			break
		}
		check(flags.Delete(ctx, e.Key))
	}
	// Output:
	// {Key:checkout/new Value:true Deleted:false}
	// {Key:checkout/new Value:false Deleted:true}
}

func ExampleTable_Process() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	client := must(mq.Open(ctx, "mem:"))
	defer client.Close()
	producer := must(client.NewProducer(mq.ProducerConfig{AutoCreateTopics: true}))
	for _, customer := range []string{"ann", "bob", "ann", "ann"} {
		check(producer.SendSync(ctx, &mq.Record{Topic: "purchases", Key: []byte(customer)}))
	}

	stamps := must(table.Open(ctx, client, table.Config[int]{Topic: "stamps"}))
	vouchers := must(client.NewQueue(mq.JobQueue("vouchers")))
	done := make(chan error)
	go func() {
		done <- stamps.Process(ctx, table.ProcessConfig{Input: "purchases"}, func(tx *mq.Transaction, r *mq.Record, n *int) error {
			*n++
			if *n < 3 {
				return nil
			}
			if err := vouchers.SendIn(tx, &mq.Message{Key: r.Key}); err != nil {
				return err
			}
			return table.DeleteKey // the card is full
		})
	}()

	check(vouchers.Receive(ctx, func(_ context.Context, m *mq.Message) error {
		fmt.Printf("a free tea for %s\n", m.Key)
		stop()
		return nil
	}))
	check(<-done)
	// Output: a free tea for ann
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

package table_test

import (
	"context"
	"fmt"
	"slices"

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
	ctx := context.Background()
	client := must(mq.Open(ctx, "mem:"))
	defer client.Close()
	producer := must(client.NewProducer(mq.ProducerConfig{AutoCreateTopics: true}))
	for _, customer := range []string{"ann", "bob", "ann", "ann"} {
		check(producer.SendSync(ctx, &mq.Record{Topic: "purchases", Key: []byte(customer)}))
	}

	stamps := must(table.Open(ctx, client, table.Config[int]{Topic: "stamps"}))
	vouchers := must(client.NewQueue(mq.JobQueue("vouchers")))
	client.Go(func(ctx context.Context) error {
		cfg := table.ProcessConfig{Input: "purchases", DeadLetters: "dlq.purchases", DeliveriesMax: 5}
		return stamps.Process(ctx, cfg, func(tx *mq.Transaction, r *mq.Record, n *int) error {
			*n++
			if *n < 3 {
				return nil
			}
			if err := vouchers.SendIn(tx, &mq.Message{Key: r.Key}); err != nil {
				return err
			}
			return table.DeleteKey // the card is full
		})
	})

	client.Go(func(ctx context.Context) error {
		return vouchers.Receive(ctx, func(_ context.Context, m *mq.Message) error {
			fmt.Printf("a free tea for %s\n", m.Key)
			return nil
		})
	})
	check(client.RunUntilIdle(ctx, nil))
	// Output: a free tea for ann
}

// The value keeps the outcomes of the last requests by their IDs. So the function recognizes a repeated request, and
// the caller can wait for the outcome.
func ExampleTable_Process_outcome() {
	type outcome struct {
		ID   string
		Paid bool
	}
	type account struct {
		Spent  int
		Recent []outcome
	}
	find := func(a account, id string) int {
		return slices.IndexFunc(a.Recent, func(o outcome) bool { return o.ID == id })
	}

	ctx := context.Background()
	client := must(mq.Open(ctx, "mem:"))
	defer client.Close()
	check(client.CreateTopic(ctx, mq.TopicSpec{Name: "payments"}))
	producer := must(client.NewProducer(mq.ProducerConfig{}))
	accounts := must(table.Open(ctx, client, table.Config[account]{Topic: "accounts"}))
	client.Go(func(ctx context.Context) error {
		cfg := table.ProcessConfig{Input: "payments", DeadLetters: "dlq.payments", DeliveriesMax: 5}
		return accounts.Process(ctx, cfg, func(_ *mq.Transaction, r *mq.Record, a *account) error {
			id := string(r.Value)
			if find(*a, id) >= 0 {
				return nil
			}
			paid := a.Spent < 200
			if paid {
				a.Spent += 100
			}
			a.Recent = append(a.Recent[max(len(a.Recent)-99, 0):], outcome{id, paid})
			return nil
		})
	})

	for _, id := range []string{"p1", "p1", "p2", "p3"} {
		check(producer.SendSync(ctx, &mq.Record{Topic: "payments", Key: []byte("ann"), Value: []byte(id)}))
		for e, err := range accounts.Watch(ctx, "ann") { // a prefix
			check(err)
			if i := find(e.Value, id); e.Key == "ann" && i >= 0 {
				fmt.Println(id, e.Value.Recent[i].Paid, e.Value.Spent)
				break
			}
		}
	}
	check(client.RunUntilIdle(ctx, nil))
	// Output:
	// p1 true 100
	// p1 true 100
	// p2 true 200
	// p3 false 200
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

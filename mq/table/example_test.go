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

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

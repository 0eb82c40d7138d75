package mq_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

func ExampleRelay() {
	ctx := context.Background()
	client, stop := startOne(ctx)
	defer stop()
	news, err := client.OpenRelay(ctx, "news")
	check(err)

	heard := make(chan string)
	_, err = news.Subscribe(ctx, mq.SubscriptionConfig{Filter: mq.Filter{Subjects: []string{"weather.*"}}}, func(_ context.Context, m *mq.Message) error {
		heard <- m.Subject + ": " + string(m.Value)
		return nil
	})
	check(err)
	check(news.Publish(ctx, &mq.Message{Subject: "sport.chess", Value: []byte("a draw")}))
	check(news.Publish(ctx, &mq.Message{Subject: "weather.oslo", Value: []byte("snow")}))
	fmt.Println(<-heard)
	// Output: weather.oslo: snow
}

func ExampleRelay_Request() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	client, stop := startOne(ctx)
	defer stop()
	prices, err := client.OpenRelay(ctx, "prices")
	check(err)

	shop, err := prices.Subscribe(ctx, mq.SubscriptionConfig{Group: "shop"}, func(ctx context.Context, m *mq.Message) error {
		return m.Reply(ctx, &mq.Message{Value: fmt.Appendf(nil, "%s costs 3", m.Value)})
	})
	check(err)
	answer, err := prices.Request(ctx, &mq.Message{Value: []byte("tea")})
	check(err)
	fmt.Println(string(answer.Value))

	check(shop.Close())
	_, err = prices.Request(ctx, &mq.Message{Value: []byte("cake")})
	fmt.Println(errors.Is(err, mq.ErrNoResponders))
	// Output:
	// tea costs 3
	// true
}

// Every replica evicts a changed key from its cache, and clears the cache if it may have missed a message.
func ExampleRelay_Subscribe() {
	ctx := context.Background()
	client, err := mq.Open(ctx, "mem:")
	check(err)
	var cache sync.Map
	cache.Store("tea", 3)
	cache.Store("cake", 4)

	evictions, err := client.OpenRelay(ctx, "evictions")
	check(err)
	cfg := mq.SubscriptionConfig{OnError: func(error) { cache.Clear() }} // messages may be missing
	_, err = evictions.Subscribe(ctx, cfg, func(_ context.Context, m *mq.Message) error {
		cache.Delete(string(m.Key))
		return nil
	})
	check(err)

	check(evictions.Publish(ctx, &mq.Message{Key: []byte("tea")}))

	check(evictions.Flush(ctx))
	check(client.Shutdown(ctx)) // the subscription first handles what it has received
	for item := range cache.Range {
		fmt.Println(item, "is still cached")
	}
	// Output: cake is still cached
}

package mq_test

import (
	"context"
	"errors"
	"fmt"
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

// This program uses only the client of mq. TestClientsLinkNoServer builds it.
package main

import (
	"context"
	"log"
	"os"

	"github.com/vivarium-go/vivarium/mq"
)

func main() {
	ctx := context.Background()
	client, err := mq.Connect(ctx, mq.ClientConfig{Seeds: os.Args[1:]})
	check(err)
	defer client.Shutdown(ctx)
	producer, err := client.NewProducer(mq.ProducerConfig{})
	check(err)
	check(producer.SendSync(ctx, &mq.Record{Topic: "example"}))
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "example", Topics: []string{"example"}})
	check(err)
	for record, err := range consumer.Records(ctx) {
		log.Println(record, err)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

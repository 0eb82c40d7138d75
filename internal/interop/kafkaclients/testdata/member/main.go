// Command member is a member of a group, written against a release without the consumer protocol; see memberProgram in
// kafka_members_test.go.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

func main() {
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		cancel()
	}()
	client, err := mq.Connect(ctx, mq.ClientConfig{Seeds: strings.Split(os.Args[1], ",")})
	check(err)
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: os.Args[2], Topics: os.Args[2:3], AutoCommitInterval: time.Hour})
	check(err)
	for r, err := range consumer.Records(ctx) {
		check(err)
		fmt.Printf("%s\n", r.Value)
	}
	check(consumer.Shutdown(context.Background()))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// Command delayer sends 300 numbered messages to the queue "mail" on the topic "jobs", at the brokers in its first
// argument. They fall due within three seconds.
package main

import (
	"context"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

func main() {
	ctx := context.Background()
	client, err := mq.Connect(ctx, mq.ClientConfig{Seeds: strings.Split(os.Args[1], ",")})
	if err != nil {
		log.Fatal(err)
	}
	q, err := client.NewQueue(mq.QueueConfig{Name: "mail", Topic: "jobs", DeadLetters: "dead"})
	if err != nil {
		log.Fatal(err)
	}

	var messages []*mq.Message
	for i := range 300 {
		n := strconv.Itoa(i)
		messages = append(messages, &mq.Message{Key: []byte(n), Subject: n, Delay: time.Duration(i) * 10 * time.Millisecond})
	}
	if err := q.Send(ctx, messages...); err != nil {
		log.Fatal(err)
	}
}

// Command sender sends numbered jobs through a JobQueue until SIGTERM, and logs each acknowledged job's subject.
package main

import (
	"context"
	"flag"
	"log"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

func main() {
	seeds := flag.String("seeds", "", "host:port,…")
	queue := flag.String("queue", "", "the queue's name")
	topic := flag.String("topic", "", "the queue's topic")
	flag.Parse()

	ctx := context.Background()
	client, err := mq.Connect(ctx, mq.ClientConfig{Seeds: strings.Split(*seeds, ",")})
	if err != nil {
		log.Fatal(err)
	}
	cfg := mq.JobQueue(*queue)
	cfg.Topic = *topic
	q, err := client.NewQueue(cfg)
	if err != nil {
		log.Fatal(err)
	}

	running, stop := signal.NotifyContext(ctx, syscall.SIGTERM)
	defer stop()
	ticks := time.Tick(5 * time.Millisecond)
	for n := 0; running.Err() == nil; n++ {
		if err := q.Send(ctx, &mq.Message{Subject: strconv.Itoa(n)}); err != nil {
			log.Fatal(err)
		}
		log.Printf("sent: subject=%d", n)
		<-ticks
	}
}

// Command worker receives the jobs of a JobQueue, and logs each start. The tests of upgrades build it with the releases
// that have job queues.
package main

import (
	"cmp"
	"context"
	"flag"
	"log"
	"strings"

	"github.com/vivarium-go/vivarium/mq"
)

func main() {
	seeds := flag.String("seeds", "", "host:port,…")
	queue := flag.String("queue", "", "the queue's name")
	topic := flag.String("topic", "", "the queue's topic, if that has another name")
	hang := flag.Bool("hang", false, "never finish a job")
	flag.Parse()

	ctx := context.Background()
	client, err := mq.Connect(ctx, mq.ClientConfig{Seeds: strings.Split(*seeds, ",")})
	if err != nil {
		log.Fatal(err)
	}
	cfg := mq.JobQueue(*queue)
	cfg.Topic = cmp.Or(*topic, *queue)
	q, err := client.NewQueue(cfg)
	if err != nil {
		log.Fatal(err)
	}
	log.Fatal(q.Receive(ctx, func(_ context.Context, job *mq.Message) error {
		log.Printf("the job has started: subject=%s", job.Subject)
		if *hang {
			select {}
		}
		return nil
	}))
}

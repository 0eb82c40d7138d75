// Command worker receives the jobs of a JobQueue, and logs each start. The tests of upgrades build it with the releases
// that have job queues.
package main

import (
	"context"
	"flag"
	"log"
	"strings"

	"github.com/vivarium-go/vivarium/mq"
)

func main() {
	seeds := flag.String("seeds", "", "host:port,…")
	queue := flag.String("queue", "", "the queue's name")
	hang := flag.Bool("hang", false, "never finish a job")
	flag.Parse()

	ctx := context.Background()
	client, err := mq.Connect(ctx, mq.ClientConfig{Seeds: strings.Split(*seeds, ",")})
	if err != nil {
		log.Fatal(err)
	}
	q, err := client.NewQueue(mq.JobQueue(*queue))
	if err != nil {
		log.Fatal(err)
	}
	log.Fatal(q.Receive(ctx, func(context.Context, *mq.Message) error {
		log.Print("the job has started")
		if *hang {
			select {}
		}
		return nil
	}))
}

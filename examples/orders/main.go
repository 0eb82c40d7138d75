package main

import (
	"context"
	"fmt"

	"github.com/vivarium-go/vivarium/mq"
)

func main() {
	ctx, stop := context.WithCancel(context.Background())
	client, err := mq.Open(ctx, "file:data") // or "mem:", or "kafka://a:9092,b:9092"
	check(err)
	jobs, err := client.NewQueue(mq.JobQueue("orders"))
	check(err)
	check(jobs.Send(ctx, &mq.Message{Value: []byte("one tea")}))
	check(jobs.Receive(ctx, func(_ context.Context, job *mq.Message) error {
		fmt.Printf("order %d: %s\n", job.Offset, job.Value)
		stop()     // a service would go on
		return nil // after an error the job is retried
	}))
	check(client.Shutdown(context.Background()))
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

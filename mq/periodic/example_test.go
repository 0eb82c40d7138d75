package periodic_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/periodic"
)

func ExampleRun() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer cluster.Close()
	client, err := cluster.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	jobs, err := client.NewQueue(mq.QueueConfig{Name: "workers", Topic: "jobs"})
	if err != nil {
		log.Fatal(err)
	}

	done := make(chan error)
	go func() { // every instance of the program does this
		done <- periodic.Run(ctx, client, jobs, periodic.Config{
			Name: "sweep", Cron: "* * * * * *",
			// Without a TTL, all the ticks of a pause or an outage of the receivers would start at once afterwards.
			Message: mq.Message{Subject: "sweep", TTL: 10 * time.Second},
		})
	}()
	for m, err := range jobs.Messages(ctx) {
		if err != nil {
			log.Fatal(err)
		}
		tick, _ := periodic.Tick(m)
		fmt.Println(m.Subject, tick.Nanosecond(), m.Settle(ctx, nil))
		break
	}
	cancel()
	fmt.Println(<-done)
	// Output:
	// sweep 0 <nil>
	// <nil>
}

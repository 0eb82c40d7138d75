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

	client.Go(func(ctx context.Context) error { // every instance of the program does this
		return periodic.Run(ctx, client, jobs, periodic.Config{
			Name: "sweep", Cron: "* * * * * *",
			// Without a TTL, all the ticks of a pause or an outage of the receivers would start at once afterwards.
			Message: mq.Message{Subject: "sweep", TTL: 10 * time.Second},
		})
	})
	ticks := make(chan time.Time, 100)
	client.Go(func(ctx context.Context) error {
		return jobs.Receive(ctx, func(_ context.Context, m *mq.Message) error {
			tick, _ := periodic.Tick(m)
			ticks <- tick
			return nil
		})
	})

	err = client.Run(ctx, func(ctx context.Context) error { // a service would run until ctx ends
		select {
		case tick := <-ticks:
			fmt.Println("on a whole second:", tick.Nanosecond() == 0)
		case <-ctx.Done():
		}
		return nil
	})
	fmt.Println(err)
	// Output:
	// on a whole second: true
	// <nil>
}

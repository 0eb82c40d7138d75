package periodic_test

import (
	"context"
	"fmt"
	"log"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/example"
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

// A nightly job in a time zone. The example runs in virtual time, which begins on 1 January 2000.
func ExampleRun_nightly() {
	example.Test(func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			client, err := mq.Open(ctx, "mem:")
			require.NoError(t, err)
			jobs, err := client.NewQueue(mq.JobQueue("cleanup"))
			require.NoError(t, err)
			berlin, err := time.LoadLocation("Europe/Berlin")
			require.NoError(t, err)
			cleanUp := func(_ context.Context, m *mq.Message) error {
				tick, _ := periodic.Tick(m)
				fmt.Println(tick.In(berlin))
				stop()
				return nil
			}

			nightly := periodic.Config{
				Name:     "cleanup",
				Cron:     "30 2 * * *",
				Location: berlin,
				Message:  mq.Message{Key: []byte("cleanup"), Coalesce: true},
			}
			client.Go(func(ctx context.Context) error { return periodic.Run(ctx, client, jobs, nightly) })
			client.Go(func(ctx context.Context) error { return jobs.Receive(ctx, cleanUp) })

			require.NoError(t, client.Run(ctx, nil))
		})
	})
	// Output: 2000-01-01 02:30:00 +0100 CET
}

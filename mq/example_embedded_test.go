package mq_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// One process with its broker, as in [the page on embedding]: a message outlasts a deploy.
//
// [the page on embedding]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/operations/deploy.md#one-process
func ExampleCluster_Shutdown() {
	dir, err := os.MkdirTemp("", "embedded")
	check(err)
	defer os.RemoveAll(dir)
	run := func(work func(context.Context, *mq.Queue)) {
		ctx := context.Background()
		cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: dir})
		check(err)
		defer cluster.Close()
		client, err := cluster.Connect(ctx)
		check(err)
		jobs, err := client.NewQueue(mq.QueueConfig{Name: "mail", Topic: "orders"})
		check(err)

		work(ctx, jobs)

		stopping, cancel := context.WithTimeout(ctx, 25*time.Second)
		defer cancel()
		check(errors.Join(jobs.Shutdown(stopping), client.Close(), cluster.Shutdown(stopping)))
	}
	run(func(ctx context.Context, jobs *mq.Queue) {
		check(jobs.Send(ctx, &mq.Message{Value: []byte("one tea")}))
	})
	run(func(ctx context.Context, jobs *mq.Queue) { fmt.Println(take(ctx, jobs, 1)) })
	// Output: [one tea]
}

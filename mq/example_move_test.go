package mq_test

import (
	"context"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// A worker forwards the unfinished jobs to another cluster, such as Apache Kafka. A delayed job follows when it is due.
func ExampleJobQueue_forward() {
	ctx := context.Background()
	oldCluster, err := mq.Open(ctx, "mem:") // kafka://a:9092?secret-file=bus.secret
	check(err)
	defer oldCluster.Close()
	newCluster, err := mq.Open(ctx, "mem:") // kafka://new1:9092
	check(err)
	defer newCluster.Close()

	from, err := oldCluster.NewQueue(mq.JobQueue("mail"))
	check(err)
	to, err := newCluster.NewQueue(mq.JobQueue("mail"))
	check(err)
	check(from.Send(ctx,
		&mq.Message{Subject: "welcome", Value: []byte("Ann")},
		&mq.Message{Subject: "reminder", Value: []byte("Bob"), Delay: 10 * time.Millisecond}))

	oldCluster.Go(func(ctx context.Context) error {
		return from.Receive(ctx, func(ctx context.Context, m *mq.Message) error {
			job := *m
			job.Coalesce = false // Apache Kafka lacks it
			return to.Send(ctx, &job)
		})
	})

	arrived := make(chan string, 2)
	newCluster.Go(func(ctx context.Context) error {
		return to.Receive(ctx, func(_ context.Context, m *mq.Message) error {
			arrived <- m.Subject + " for " + string(m.Value)
			return nil
		})
	})
	fmt.Println(<-arrived)
	fmt.Println(<-arrived)
	check(oldCluster.Shutdown(ctx))
	check(newCluster.Shutdown(ctx))
	// Unordered output:
	// welcome for Ann
	// reminder for Bob
}

package mq_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// openWithQueue returns a broker in memory, and a job queue on it.
func openWithQueue(ctx context.Context, name string) (*mq.Client, *mq.Queue) {
	client, err := mq.Open(ctx, "mem:")
	check(err)
	jobs, err := client.NewQueue(mq.JobQueue(name))
	check(err)
	return client, jobs
}

// A job with an ID can be looked up and cancelled until it has finished.
func ExampleQueue_Find() {
	ctx := context.Background()
	client, jobs := openWithQueue(ctx, "mail")
	defer client.Close()

	check(jobs.Send(ctx, &mq.Message{ID: "reminder/17", Delay: time.Hour}))
	for m, err := range jobs.Find(ctx, "reminder/17") {
		check(err)
		fmt.Println(m.State, m.Deliveries) // m.Reason has the last error, and m.DeliverAt the next attempt
	}
	cancelled, err := jobs.Cancel(ctx, "reminder/17")
	check(err)

	fmt.Println(cancelled, "cancelled")
	// Output:
	// delayed 0
	// 1 cancelled
}

// A dead letter has the handler's last error. A redrive sends it back to its queue.
func ExampleQueue_DeadLetters() {
	ctx := context.Background()
	client, jobs := openWithQueue(ctx, "mail")
	defer client.Close()
	var fixed atomic.Bool
	client.Go(func(ctx context.Context) error {
		return jobs.Receive(ctx, func(_ context.Context, job *mq.Message) error {
			if !fixed.Load() {
				return mq.Reject(errors.New("no template"))
			}
			fmt.Printf("%s: sent\n", job.Value)
			return nil
		})
	})
	check(jobs.Send(ctx, &mq.Message{Value: []byte("welcome, Ann")}))
	check(client.WaitIdle(ctx))
	fixed.Store(true)

	for letter, err := range jobs.DeadLetters(ctx) {
		check(err)
		fmt.Printf("%s: %s\n", letter.Value, letter.Reason)
	}
	redriven, err := jobs.Redrive(ctx) // all of them; RedriveLetters takes the Refs of some
	check(err)

	check(client.WaitIdle(ctx))
	fmt.Println(redriven, "redriven")
	// Output:
	// welcome, Ann: no template
	// welcome, Ann: sent
	// 1 redriven
}

// A schedule is stored in the cluster, and is changed by sending its ID again.
func ExampleSchedule() {
	ctx := context.Background()
	client, jobs := openWithQueue(ctx, "reports")
	defer client.Close()
	check(jobs.Send(ctx, &mq.Message{ID: "acme/report", Repeat: &mq.Schedule{Cron: "@monthly"}}))

	check(jobs.Send(ctx, &mq.Message{
		ID:     "acme/report",
		Key:    []byte("acme"),
		Repeat: &mq.Schedule{Cron: "30 2 * * MON-FRI", Zone: "Europe/Berlin"},
	}))

	for m, err := range jobs.Delayed(ctx) {
		check(err)
		fmt.Println(m.ID, m.Repeat)
	}
	// Output: acme/report 30 2 * * MON-FRI in Europe/Berlin
}

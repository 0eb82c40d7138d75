package mq_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

// A worker runs until it gets a signal, and then lets its running handlers finish.
func ExampleClient_Run_worker() {
	address := "mem:"

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	client, err := mq.Open(ctx, address)
	check(err)
	jobs, err := client.NewQueue(mq.JobQueue("mail"))
	check(err)

	check(jobs.Send(ctx, &mq.Message{Value: []byte("Ann")}))
	sendMail := func(ctx context.Context, job *mq.Message) error {
		stop() // in place of a signal
		fmt.Printf("mail to %s, cancelled: %t\n", job.Value, ctx.Err() != nil)
		return nil
	}

	client.Go(func(ctx context.Context) error { return jobs.Receive(ctx, sendMail) })
	check(client.Run(ctx, nil)) // returns after the signal
	// Output: mail to Ann, cancelled: false
}

// An HTTP server and an elected leader both bring in work, so both run in main.
func ExampleClient_Run_leader() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	client, err := mq.Open(ctx, "mem:")
	check(err)
	serveHTTP := func(ctx context.Context) error {
		<-ctx.Done()
		return nil
	}
	lead := func(leading context.Context, _ *zk.Client, _ *recipes.Grant) error {
		fmt.Println("this replica leads")
		stop() // in place of a signal
		<-leading.Done()
		return nil
	}

	selector := recipes.NewLeaderSelector(client.ConnectZookeeper, "/scheduler")
	check(client.Run(ctx, func(ctx context.Context) error {
		group, ctx := errgroup.WithContext(ctx)
		group.Go(func() error { return serveHTTP(ctx) })
		group.Go(func() error {
			if err := selector.Run(ctx, lead); !errors.Is(err, context.Canceled) {
				return err
			}
			return nil // returning the cancellation would hide a later error of the server
		})
		return group.Wait()
	}))
	// Output: this replica leads
}

// A command ends when all that it has sent is handled.
func ExampleClient_RunUntilIdle_command() {
	ctx := context.Background()
	client, jobs := openWithQueue(ctx, "rows")
	rows := []*mq.Message{{Value: []byte("tea,3")}, {Value: []byte("cake,4")}}
	importRow := func(_ context.Context, row *mq.Message) error {
		fmt.Printf("imported %s\n", row.Value)
		return nil
	}

	client.Go(func(ctx context.Context) error { return jobs.Receive(ctx, importRow) })
	check(client.RunUntilIdle(ctx, func(ctx context.Context) error {
		return jobs.Send(ctx, rows...)
	}))
	// Output:
	// imported tea,3
	// imported cake,4
}

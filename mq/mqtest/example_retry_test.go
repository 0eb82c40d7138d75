package mqtest_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/example"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// A job fails all its attempts, and becomes a dead letter.
func Example_deadLetter() {
	example.Test(func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			client := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1}).Connect()
			cfg := mq.JobQueue("mail")
			cfg.DeliveriesMax = 3 // the default's retries last about a day
			jobs, err := client.NewQueue(cfg)
			if err != nil {
				t.Fatal(err)
			}
			client.Go(func(ctx context.Context) error {
				return jobs.Receive(ctx, func(_ context.Context, job *mq.Message) error {
					fmt.Println("attempt", job.Deliveries)
					return errors.New("no such mailbox")
				})
			})

			err = client.Run(t.Context(), func(ctx context.Context) error { // RunUntilIdle would fail after a dead letter
				if err := jobs.Send(ctx, &mq.Message{Value: []byte("welcome, Ann")}); err != nil {
					return err
				}
				time.Sleep(time.Minute) // in virtual time; WaitIdle does not wait for retries
				if err := client.WaitIdle(ctx); err != nil {
					return err
				}
				for letter, err := range jobs.DeadLetters(ctx) {
					if err != nil {
						return err
					}
					fmt.Printf("%s: %s\n", letter.Value, letter.Reason)
				}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
		})
	})
	// Output:
	// attempt 1
	// attempt 2
	// attempt 3
	// welcome, Ann: no such mailbox
}

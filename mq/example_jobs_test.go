package mq_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// Several kinds of job share one pool of handlers. Middleware is a function that wraps a handler.
func ExampleJobQueue_kinds() {
	ctx := context.Background()
	client, stop := startOne(ctx)
	defer stop()
	defer client.Close()
	jobs, err := client.NewQueue(mq.JobQueue("jobs"))
	check(err)

	type handler = func(context.Context, *mq.Message) error
	logged := func(next handler) handler {
		return func(ctx context.Context, m *mq.Message) error {
			err := next(ctx, m)
			fmt.Printf("%s for %s: %v\n", m.Subject, m.Value, err)
			return err
		}
	}
	kinds := map[string]handler{
		"mail":   func(context.Context, *mq.Message) error { return nil },
		"resize": func(context.Context, *mq.Message) error { return mq.Reject(errors.New("not an image")) },
	}
	client.Go(func(ctx context.Context) error {
		return jobs.Receive(ctx, logged(func(ctx context.Context, m *mq.Message) error {
			if handle, known := kinds[m.Subject]; known {
				return handle(ctx, m)
			}
			return fmt.Errorf("unknown kind %q", m.Subject) // is retried, perhaps by a newer worker
		}))
	})

	check(jobs.Send(ctx, &mq.Message{Subject: "mail", Value: []byte("Ann")}, &mq.Message{Subject: "resize", Value: []byte("Bob")}))
	fmt.Println("the run reports the dead letter:", client.RunUntilIdle(ctx, nil) != nil)
	// Output:
	// mail for Ann: <nil>
	// resize for Bob: not an image
	// the run reports the dead letter: true
}

// A wrapper gives one kind of job its own number of attempts, and its own timeout.
func ExampleJobQueue_attempts() {
	ctx := context.Background()
	client, stop := startOne(ctx)
	defer stop()
	defer client.Close()
	cfg := mq.JobQueue("jobs")
	cfg.RetryBackoff = time.Millisecond
	jobs, err := client.NewQueue(cfg)
	check(err)

	type handler = func(context.Context, *mq.Message) error
	limited := func(attempts int, timeout time.Duration, next handler) handler {
		return func(ctx context.Context, m *mq.Message) error {
			attempt, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			err := next(attempt, m)
			if err == nil || ctx.Err() != nil { // a job that a deploy interrupts must not be rejected
				return err
			}
			if verdict, _ := mq.VerdictOf(err); m.Deliveries >= attempts && !verdict.Postpone {
				return mq.Reject(err)
			}
			return err
		}
	}

	check(jobs.Send(ctx, &mq.Message{Subject: "webhook"}))
	untilDeploy, deploy := context.WithCancel(ctx)
	defer deploy()
	webhook := limited(2, time.Millisecond, func(ctx context.Context, m *mq.Message) error {
		fmt.Println("attempt", m.Deliveries)
		if m.Deliveries == 2 {
			deploy()
		}
		<-ctx.Done()
		return errors.New("no response")
	})
	check(jobs.Receive(untilDeploy, webhook))

	fmt.Println("the next worker starts")
	client.Go(func(ctx context.Context) error { return jobs.Receive(ctx, webhook) })
	check(client.WaitIdle(ctx))
	info, err := jobs.Info(ctx)
	check(err)
	fmt.Println("dead letters:", info.Dead)
	// Output:
	// attempt 1
	// attempt 2
	// the next worker starts
	// attempt 2
	// dead letters: 1
}

// Three busy queues divide ten handlers by their Concurrency.
func ExampleJobQueue_weights() {
	ctx := context.Background()
	client, stop := startOne(ctx)
	defer stop()
	defer client.Close()

	started := make(chan string, 30)
	for name, weight := range map[string]int{"critical": 6, "default": 3, "low": 1} {
		cfg := mq.JobQueue(name)
		cfg.Concurrency = weight
		jobs, err := client.NewQueue(cfg)
		check(err)
		for range 10 {
			check(jobs.Send(ctx, &mq.Message{}))
		}
		client.Go(func(ctx context.Context) error {
			return jobs.Receive(ctx, func(ctx context.Context, _ *mq.Message) error {
				started <- name
				<-ctx.Done() // a long job
				return nil
			})
		})
	}

	running := map[string]int{}
	for range 10 {
		running[<-started]++
	}
	fmt.Println(running)
	// Output: map[critical:6 default:3 low:1]
}

// Four edits of two documents need two runs.
func ExampleJobQueue_unique() {
	ctx := context.Background()
	client, stop := startOne(ctx)
	defer stop()
	defer client.Close()
	jobs, err := client.NewQueue(mq.JobQueue("index"))
	check(err)

	for _, edited := range []string{"menu", "menu", "prices", "menu"} {
		check(jobs.Send(ctx, &mq.Message{Subject: "reindex", Key: []byte(edited), Coalesce: true}))
	}
	client.Go(func(ctx context.Context) error {
		return jobs.Receive(ctx, func(_ context.Context, m *mq.Message) error {
			fmt.Printf("%s %s\n", m.Subject, m.Key)
			return nil
		})
	})
	check(client.RunUntilIdle(ctx, nil))
	// Output:
	// reindex menu
	// reindex prices
}

// A job that fails, or that a crash or a deploy interrupts, becomes a dead letter instead of starting again.
func ExampleJobQueue_atMostOnce() {
	ctx := context.Background()
	client, stop := startOne(ctx)
	defer stop()
	defer client.Close()
	cfg := mq.JobQueue("payouts")
	cfg.DurableLocks = true // counts each delivery before it begins
	jobs, err := client.NewQueue(cfg)
	check(err)

	untilDeploy, deploy := context.WithCancel(ctx)
	defer deploy()
	pay := func(ctx context.Context, m *mq.Message) error {
		fmt.Println("paying", m.ID)
		deploy()
		<-ctx.Done()
		return ctx.Err()
	}
	payOnce := func(ctx context.Context, m *mq.Message) error {
		if m.Deliveries > 1 {
			return mq.Reject(errors.New("the job may have run before"))
		}
		if err := pay(ctx, m); err != nil {
			return mq.Reject(errors.New(err.Error())) // a stop undoes a Reject that wraps the context's error
		}
		return nil
	}

	check(jobs.Send(ctx, &mq.Message{ID: "payout-17"}))
	check(jobs.Receive(untilDeploy, payOnce))
	client.Go(func(ctx context.Context) error { return jobs.Receive(ctx, payOnce) })
	check(client.WaitIdle(ctx))
	info, err := jobs.Info(ctx)
	check(err)
	fmt.Println("dead letters:", info.Dead)
	// Output:
	// paying payout-17
	// dead letters: 1
}

// A job with Replace takes the place of the one with its ID that is not due yet.
func ExampleMessage_replace() {
	ctx := context.Background()
	client, stop := startOne(ctx)
	defer stop()
	defer client.Close()
	reminders, err := client.NewQueue(mq.JobQueue("reminders"))
	check(err)

	check(reminders.Send(ctx, &mq.Message{ID: "dentist", Replace: true, Value: []byte("tomorrow"), Delay: 24 * time.Hour}))
	check(reminders.Send(ctx, &mq.Message{ID: "dentist", Replace: true, Value: []byte("next week"), Delay: 7 * 24 * time.Hour}))

	for m, err := range reminders.Find(ctx, "dentist") {
		check(err)
		fmt.Printf("%s: %s\n", m.State, m.Value)
	}
	// Output: delayed: next week
}

// One Queue both sends and handles jobs.
func ExampleJobQueue() {
	ctx := context.Background()
	client, err := mq.Open(ctx, "mem:")
	check(err)
	sendMail := func(_ context.Context, job *mq.Message) error {
		fmt.Printf("mail to %s\n", job.Value)
		return nil
	}

	cfg := mq.JobQueue("mail")
	cfg.Concurrency = 8              // the default is one job at a time
	cfg.HandlerTimeout = time.Minute // the default is no limit
	jobs, err := client.NewQueue(cfg)
	check(err)
	client.Go(func(ctx context.Context) error { return jobs.Receive(ctx, sendMail) })

	check(jobs.Send(ctx, &mq.Message{Value: []byte("ann@example.com")}))
	check(client.RunUntilIdle(ctx, nil))
	// Output: mail to ann@example.com
}

// Tenants take turns, and each has limits.
func ExampleJobQueue_tenants() {
	ctx := context.Background()
	client, err := mq.Open(ctx, "mem:")
	check(err)
	tenant, contact := "acme", []byte("ann")

	cfg := mq.JobQueue("sync")
	cfg.Concurrency = 32
	cfg.TurnsByKey = true
	cfg.KeyConcurrency = 4                   // running jobs of one tenant, in all processes together
	cfg.KeyInterval = 500 * time.Millisecond // between the starts of one tenant's jobs
	jobs, err := client.NewQueue(cfg)
	check(err)
	check(jobs.Send(ctx, &mq.Message{Key: []byte(tenant), Value: contact}))

	client.Go(func(ctx context.Context) error {
		return jobs.Receive(ctx, func(_ context.Context, job *mq.Message) error {
			fmt.Printf("%s syncs %s\n", job.Key, job.Value)
			return nil
		})
	})
	check(client.RunUntilIdle(ctx, nil))
	// Output: acme syncs ann
}

// A job queue responds to requests.
func ExampleMessage_Reply() {
	ctx := context.Background()
	client, err := mq.Open(ctx, "mem:")
	check(err)
	defer client.Close()
	priceOf := func(item []byte) []byte { return fmt.Appendf(nil, "%s costs 3", item) }

	prices, err := client.NewQueue(mq.JobQueue("prices"))
	check(err)
	client.Go(func(ctx context.Context) error {
		return prices.Receive(ctx, func(ctx context.Context, request *mq.Message) error {
			return request.Reply(ctx, &mq.Message{Value: priceOf(request.Value)})
		})
	})

	waiting, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	reply, err := client.Request(waiting, "prices", &mq.Message{Value: []byte("tea")})
	check(err)

	fmt.Printf("%s\n", reply.Value)
	// Output: tea costs 3
}

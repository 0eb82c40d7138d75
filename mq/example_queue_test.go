package mq_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/example"
	"github.com/vivarium-go/vivarium/mq"
)

func ExampleQueue_Receive() {
	ctx := context.Background()
	client, stop := startOne(ctx)
	defer stop()

	jobs, err := client.NewQueue(mq.QueueConfig{Name: "mail", Topic: "orders", DeadLetters: "orders.dead", RetryBackoff: time.Millisecond})
	check(err)
	check(jobs.Send(ctx, &mq.Message{Value: []byte("one tea")}))
	client.Go(func(ctx context.Context) error {
		return jobs.Receive(ctx, func(_ context.Context, m *mq.Message) error {
			fmt.Printf("%s, delivery %d\n", m.Value, m.Deliveries)
			if m.Deliveries < 3 {
				return errors.New("the mail server is away") // again, after a growing wait
			}
			return nil
		})
	})
	check(client.RunUntilIdle(ctx, nil))
	// Output:
	// one tea, delivery 1
	// one tea, delivery 2
	// one tea, delivery 3
}

func ExampleQueue_Purge() {
	ctx := context.Background()
	client, stop := startOne(ctx)
	defer stop()
	jobs, err := client.NewQueue(mq.QueueConfig{Name: "mail", Topic: "orders"})
	check(err)
	check(jobs.Send(ctx, &mq.Message{}, &mq.Message{ID: "reminder", Delay: time.Hour}, &mq.Message{ID: "invoice", Delay: time.Hour}))
	for m, err := range jobs.Delayed(ctx) {
		check(err)
		if m.ID == "reminder" {
			_, err = jobs.CancelDelayed(ctx, m.Ref)
			check(err)
		}
	}
	info, err := jobs.Info(ctx)
	check(err)
	purged, err := jobs.Purge(ctx)
	check(err)
	fmt.Println(info.Ready, "ready,", info.Delayed, "delayed,", purged, "purged")
	// Output: 1 ready, 1 delayed, 2 purged
}

func ExampleQueue_Shutdown() {
	ctx := context.Background()
	client, stop := startOne(ctx)
	defer stop()
	jobs, err := client.NewQueue(mq.QueueConfig{Name: "encode", Topic: "videos", HandlerTimeout: time.Hour})
	check(err)
	check(jobs.Send(ctx, &mq.Message{Value: []byte("film"), DeliverAt: time.Now()}))
	running, ready := make(chan struct{}), false
	go jobs.Receive(ctx, func(_ context.Context, m *mq.Message) error {
		if !ready {
			ready = true
			return mq.Postpone(time.Millisecond) // uses up no delivery
		}
		close(running)
		fmt.Printf("%s is encoded in delivery %d\n", m.Value, m.Deliveries)
		return nil
	})
	<-running
	deadline, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	fmt.Println("shut down:", jobs.Shutdown(deadline))
	// Output:
	// film is encoded in delivery 1
	// shut down: <nil>
}

// A message with a Delay is stored at once, and delivered when it is due.
func ExampleQueue_Send() {
	ctx := context.Background()
	client, stop := startOne(ctx)
	defer stop()
	jobs, err := client.NewQueue(mq.QueueConfig{Name: "mail", Topic: "reminders"})
	check(err)
	sent := time.Now()
	check(jobs.Send(ctx, &mq.Message{Value: []byte("your tea is ready"), Delay: 50 * time.Millisecond}))
	fmt.Println(take(ctx, jobs, 1), "early:", time.Since(sent) < 50*time.Millisecond)
	// Output: [your tea is ready] early: false
}

// A receiver waits only a second for a slow broker's response about a higher priority, so this runs in virtual time.
func ExampleQueue_Send_priority() {
	example.Test(func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			ctx := t.Context()
			client, stop := startOne(ctx)
			defer stop()
			jobs, err := client.NewQueue(mq.QueueConfig{Name: "mail", Topic: "letters", Priorities: 2})
			check(err)
			check(jobs.Send(ctx, slices.Repeat([]*mq.Message{{Value: []byte("newsletter")}}, 1000)...))
			check(jobs.Send(ctx, &mq.Message{Value: []byte("password reset"), Priority: 1}))
			fmt.Println(take(ctx, jobs, 2))
		})
	})
	// Output: [password reset newsletter]
}

// While Ann's first message is open her second one waits, and Bob's does not.
func ExampleQueue_orderByKey() {
	ctx := context.Background()
	client, stop := startOne(ctx)
	defer stop()
	jobs, err := client.NewQueue(mq.QueueConfig{Name: "ledger", Topic: "accounts", OrderByKey: true})
	check(err)
	check(jobs.Send(ctx,
		&mq.Message{Key: []byte("ann"), Value: []byte("opens")},
		&mq.Message{Key: []byte("ann"), Value: []byte("pays")},
		&mq.Message{Key: []byte("bob"), Value: []byte("opens")},
	))
	var open []*mq.Message
	for m, err := range jobs.Messages(ctx) {
		check(err)
		fmt.Printf("%s %s\n", m.Key, m.Value)
		if open = append(open, m); len(open) == 2 {
			check(open[0].Settle(ctx, nil))
		} else if len(open) == 3 {
			break
		}
	}
	// Output:
	// ann opens
	// bob opens
	// ann pays
}

// Four queues on one topic do what the four kinds of exchange of AMQP do.
func ExampleFilter() {
	ctx := context.Background()
	client, stop := startOne(ctx)
	defer stop()
	queue := func(module string, f mq.Filter) *mq.Queue {
		q, err := client.NewQueue(mq.QueueConfig{Name: module + ".shop", Topic: "shop", Filter: f})
		check(err)
		return q
	}
	all := queue("fan-out", mq.Filter{})
	check(all.Send(ctx,
		&mq.Message{Subject: "orders.new.us", Value: []byte("coffee")},
		&mq.Message{Subject: "orders.new.eu", Value: []byte("tea"), Headers: []mq.Header{{Key: "size", Value: []byte("large")}}},
		&mq.Message{Subject: "orders.paid.eu", Value: []byte("cake")},
	))
	fmt.Println(take(ctx, all, 3))
	fmt.Println(take(ctx, queue("direct", mq.Filter{Subjects: []string{"orders.paid.eu"}}), 1))
	fmt.Println(take(ctx, queue("topic", mq.Filter{Subjects: []string{"orders.*.eu"}}), 2))
	fmt.Println(take(ctx, queue("headers", mq.Filter{Headers: map[string]string{"size": "large"}}), 1))
	// Output:
	// [coffee tea cake]
	// [cake]
	// [tea cake]
	// [tea]
}

func ExampleQueue_timeToLiveAndDuplicates() {
	ctx := context.Background()
	client, stop := startOne(ctx)
	defer stop()
	jobs, err := client.NewQueue(mq.QueueConfig{Name: "kitchen", Topic: "orders", DuplicateWindow: 5 * time.Minute})
	check(err)
	check(jobs.Send(ctx,
		&mq.Message{Value: []byte("ice"), TTL: time.Millisecond},
		&mq.Message{Value: []byte("tea"), ID: "order-1"},
		&mq.Message{Value: []byte("tea"), ID: "order-1"},
		&mq.Message{Value: []byte("cake"), ID: "order-2"},
	))
	time.Sleep(5 * time.Millisecond) // the ice melts
	fmt.Println(take(ctx, jobs, 2))
	// Output: [tea cake]
}

func ExampleQueue_Redrive() {
	ctx := context.Background()
	client, stop := startOne(ctx)
	defer stop()
	jobs, err := client.NewQueue(mq.QueueConfig{Name: "mail", Topic: "orders", DeadLetters: "orders.dead"})
	check(err)
	check(jobs.Send(ctx, &mq.Message{Value: []byte("tea")}))
	for m, err := range jobs.Messages(ctx) {
		check(err)
		check(m.Settle(ctx, mq.Reject(errors.New("no address"))))
		break
	}

	letters, err := client.NewConsumer(mq.ConsumerConfig{Topics: []string{"orders.dead"}})
	check(err)
	for letter, err := range letters.Records(ctx) {
		check(err)
		reason, _ := letter.Header("__dlq.errors.reason")
		fmt.Printf("%s: %s\n", letter.Value, reason)
		break
	}

	n, err := jobs.Redrive(ctx)
	check(err)
	fmt.Println(n, take(ctx, jobs, n))
	// Output:
	// tea: no address
	// 1 [tea]
}

func ExampleClient_Request() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	client, stop := startOne(ctx)
	defer stop()
	defer client.Close()
	for _, shop := range []string{"north", "south"} {
		questions, err := client.NewQueue(mq.QueueConfig{Name: shop + ".prices", Topic: "prices"})
		check(err)
		client.Go(func(ctx context.Context) error {
			return questions.Receive(ctx, func(ctx context.Context, m *mq.Message) error {
				return m.Reply(ctx, &mq.Message{Subject: shop, Value: fmt.Appendf(nil, "%s costs 3", m.Value)})
			})
		})
	}

	answer, err := client.Request(ctx, "prices", &mq.Message{Value: []byte("tea")}) // the first answer
	check(err)
	fmt.Printf("%s\n", answer.Value)

	var shops []string
	for answer, err := range client.RequestMany(ctx, "prices", &mq.Message{Value: []byte("cake")}) { // all of them
		check(err)
		if shops = append(shops, answer.Subject); len(shops) == 2 {
			break
		}
	}
	slices.Sort(shops)
	fmt.Println(shops)
	// Output:
	// tea costs 3
	// [north south]
}

// A record that fails holds up its partition until it has gone to the dead letters.
func ExampleConsumer_Handle() {
	ctx, done := context.WithCancel(context.Background())
	defer done()
	client, stop := startOne(ctx)
	defer stop()
	check(client.CreateTopic(ctx, mq.TopicSpec{Name: "orders"}))
	producer, err := client.NewProducer(mq.ProducerConfig{})
	check(err)
	check(producer.SendSync(ctx, &mq.Record{Topic: "orders", Value: []byte("???")}, &mq.Record{Topic: "orders", Value: []byte("tea")}))

	consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}})
	check(err)
	retries := mq.HandleConfig{DeliveriesMax: 2, RetryBackoff: time.Millisecond, DeadLetters: "orders.dead"}
	check(consumer.Handle(ctx, retries, func(_ context.Context, r *mq.Record) error {
		fmt.Printf("%s\n", r.Value)
		if string(r.Value) != "tea" {
			return errors.New("not on the menu")
		}
		done()
		return nil
	}))
	// Output:
	// ???
	// ???
	// tea
}

// take accepts n messages, and returns their values.
func take(ctx context.Context, q *mq.Queue, n int) (values []string) {
	for m, err := range q.Messages(ctx) {
		check(err)
		check(m.Settle(ctx, nil))
		if values = append(values, string(m.Value)); len(values) == n {
			break
		}
	}
	return values
}

// startOne starts one broker, and a client that ends with it.
func startOne(ctx context.Context) (*mq.Client, func() error) {
	cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1})
	check(err)
	client, err := cluster.Connect(ctx)
	check(err)
	return client, cluster.Close
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// A test calls a handler directly, and checks what its error asks of the queue.
func ExampleVerdictOf() {
	for _, err := range []error{
		fmt.Errorf("sending: %w", mq.Reject(errors.New("no address"))),
		mq.RetryAfter(time.Minute, nil),
		mq.Postpone(time.Hour),
		errors.New("no route"),
		nil,
	} {
		verdict, ok := mq.VerdictOf(err)
		fmt.Printf("%+v %t\n", verdict, ok)
	}
	// Output:
	// {Reject:true Postpone:false WholeKey:false Wait:0s} true
	// {Reject:false Postpone:false WholeKey:false Wait:1m0s} true
	// {Reject:false Postpone:true WholeKey:false Wait:1h0m0s} true
	// {Reject:false Postpone:false WholeKey:false Wait:0s} false
	// {Reject:false Postpone:false WholeKey:false Wait:0s} false
}

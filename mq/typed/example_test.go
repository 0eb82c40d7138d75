package typed_test

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/typed"
)

type order struct {
	Item  string
	Count int
}

func Example() {
	ctx := context.Background()
	cluster := must(mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1, Logger: slog.New(slog.DiscardHandler)}))
	defer cluster.Close()
	client := must(cluster.Connect(ctx))
	defer client.Close()
	jobs := must(client.NewQueue(mq.QueueConfig{Name: "billing", Topic: "orders", DeadLetters: "orders.dead"}))

	var orders typed.Adapter[order]
	check(jobs.Send(ctx, &mq.Message{Value: []byte("two teas")}))
	check(orders.Send(ctx, jobs, order{"tea", 2}))
	client.Go(func(ctx context.Context) error {
		return jobs.Receive(ctx, orders.Handler(func(_ context.Context, o order, _ *mq.Message) error {
			fmt.Println(o.Count, o.Item)
			return nil
		}))
	})
	check(client.WaitIdle(ctx))

	letters := must(client.NewConsumer(mq.ConsumerConfig{Topics: []string{"orders.dead"}}))
	for letter, err := range letters.Records(ctx) {
		check(err)
		reason, _ := letter.Header("__dlq.errors.reason")
		fmt.Printf("%s: %s\n", letter.Value, reason)
		break
	}
	// Output:
	// 2 tea
	// two teas: cannot decode typed_test.order: invalid character 'w' in literal true (expecting 'r')
}

type (
	orderPlaced struct {
		ID   int
		Item string
	}
	orderCancelled struct {
		ID     int
		Reason string
	}
)

// The subject says which event a record is. A queue selects by it, and a consumer chooses its handler by it.
func Example_severalEvents() {
	ctx := context.Background()
	client := must(mq.Open(ctx, "mem:"))
	defer client.Close()
	cfg := mq.EventQueue("shipping.orders", "orders")
	cfg.Filter.Subjects = []string{"placed"}
	shipping := must(client.NewQueue(cfg))
	check(shipping.Declare(ctx))

	var placed typed.Adapter[orderPlaced]
	var cancelled typed.Adapter[orderCancelled]
	producer := must(client.NewProducer(mq.ProducerConfig{}))
	publish := func(event string, r *mq.Record) {
		r.Headers = append(r.Headers, mq.Header{Key: "vivarium.subject", Value: []byte(event)})
		check(producer.SendSync(ctx, r))
	}
	publish("placed", must(placed.Record("orders", []byte("1"), orderPlaced{1, "tea"})))
	publish("cancelled", must(cancelled.Record("orders", []byte("1"), orderCancelled{1, "fraud"})))

	client.Go(func(ctx context.Context) error {
		return shipping.Receive(ctx, placed.Handler(func(_ context.Context, o orderPlaced, _ *mq.Message) error {
			fmt.Println("ship", o.Item)
			return nil
		}))
	})
	check(client.WaitIdle(ctx))

	refund := cancelled.RecordHandler(func(_ context.Context, o orderCancelled, _ *mq.Record) error {
		fmt.Println("refund for", o.Reason)
		return nil
	})
	billing := must(client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}}))
	client.Go(func(ctx context.Context) error {
		return billing.Handle(ctx, mq.HandleConfig{}, func(ctx context.Context, r *mq.Record) error {
			if event, _ := r.Header("vivarium.subject"); string(event) == "cancelled" {
				return refund(ctx, r)
			}
			return nil
		})
	})
	check(client.WaitIdle(ctx))
	fmt.Println(must(shipping.Info(ctx)).Dead, "dead letters")
	// Output:
	// ship tea
	// refund for fraud
	// 0 dead letters
}

// The subject says which kind a job is, since a job may wait while its Go type is renamed.
func Example_severalJobs() {
	ctx := context.Background()
	client := must(mq.Open(ctx, "mem:"))
	jobs := must(client.NewQueue(mq.JobQueue("jobs")))
	type (
		mail    struct{ To string }
		invoice struct{ Customer int }
	)
	var mails typed.Adapter[mail]
	var invoices typed.Adapter[invoice]
	sendMail := func(_ context.Context, v mail, _ *mq.Message) error {
		fmt.Println("mail to", v.To)
		return nil
	}
	writeInvoice := func(_ context.Context, v invoice, _ *mq.Message) error {
		fmt.Println("invoice for", v.Customer)
		return nil
	}

	m, err := invoices.Message(invoice{Customer: 17})
	check(err)
	m.Subject = "invoice"
	check(jobs.Send(ctx, m))

	handle := func(ctx context.Context, m *mq.Message) error {
		switch m.Subject {
		case "mail":
			return mails.Handler(sendMail)(ctx, m)
		case "invoice":
			return invoices.Handler(writeInvoice)(ctx, m)
		}
		return fmt.Errorf("unknown kind %q", m.Subject) // retried, since a newer worker may know it
	}

	client.Go(func(ctx context.Context) error { return jobs.Receive(ctx, handle) })
	check(client.RunUntilIdle(ctx, nil))
	// Output: invoice for 17
}

// decimal is a Codec for numbers as text.
type decimal struct{}

func (decimal) Marshal(n int) ([]byte, error)      { return []byte(strconv.Itoa(n)), nil }
func (decimal) Unmarshal(data []byte) (int, error) { return strconv.Atoi(string(data)) }

func ExampleAdapter_RecordHandler() {
	ctx := context.Background()
	cluster := must(mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1}))
	defer cluster.Close()
	client := must(cluster.Connect(ctx))
	defer client.Close()
	check(client.CreateTopic(ctx, mq.TopicSpec{Name: "degrees"}))

	degrees := typed.Adapter[int]{Codec: decimal{}}
	producer := must(client.NewProducer(mq.ProducerConfig{}))
	check(producer.SendSync(ctx, must(degrees.Record("degrees", []byte("oslo"), -3)), &mq.Record{Topic: "degrees", Value: []byte("cold")}))
	consumer := must(client.NewConsumer(mq.ConsumerConfig{Topics: []string{"degrees"}}))
	fmt.Println(consumer.Handle(ctx, mq.HandleConfig{DeliveriesMax: 1}, degrees.RecordHandler(func(_ context.Context, n int, r *mq.Record) error {
		fmt.Printf("%s has %d\n", r.Key, n)
		return nil
	})))
	// Output:
	// oslo has -3
	// mq: handle degrees/0 at offset 1: cannot decode int: strconv.Atoi: parsing "cold": invalid syntax
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

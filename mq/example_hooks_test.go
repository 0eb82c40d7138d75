package mq_test

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"os"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// Two hooks carry a value from the sender's context to the handler's. examples/bus does the same with OpenTelemetry.
func ExampleOperation() {
	type tenantKey struct{}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1})
	check(err)
	defer cluster.Close()
	client, err := cluster.ConnectWith(ctx, mq.ClientConfig{
		OnSend: func(ctx context.Context, op *mq.Operation) func(error) {
			tenant, _ := ctx.Value(tenantKey{}).(string)
			op.Headers.Set("tenant", tenant)
			return func(err error) { fmt.Println("sent to", op.Kind, op.Topic, "at offset", op.Offset, err) }
		},
		OnHandle: func(ctx context.Context, op *mq.Operation) (context.Context, func(error)) {
			ctx = context.WithValue(ctx, tenantKey{}, op.Headers.Get("tenant"))
			return ctx, func(err error) { fmt.Println("handled by", op.Group, err) }
		},
	})
	check(err)
	defer client.Close()

	jobs, err := client.NewQueue(mq.QueueConfig{Name: "mail", Topic: "orders"})
	check(err)
	check(jobs.Send(context.WithValue(ctx, tenantKey{}, "ann"), &mq.Message{Value: []byte("one tea")}))
	check(jobs.Receive(ctx, func(ctx context.Context, m *mq.Message) error {
		fmt.Printf("%s for %s\n", m.Value, ctx.Value(tenantKey{}))
		stop()
		return nil
	}))
	// Output:
	// sent to queue orders at offset 0 <nil>
	// one tea for ann
	// handled by mail <nil>
}

func ExampleHeaderCarrier() {
	r := &mq.Record{Headers: []mq.Header{{Key: "traceparent", Value: []byte("old")}, {Key: "lang", Value: []byte("en")}}}
	carrier := (*mq.HeaderCarrier)(&r.Headers) // for a propagator's Inject and Extract
	carrier.Set("traceparent", "new")
	fmt.Println(carrier.Keys(), carrier.Get("traceparent"), len(r.Headers))
	// Output: [lang traceparent] new 2
}

func ExampleNode_ConnectWith() {
	ctx := context.Background()
	node, err := mq.StartNode(ctx, mq.NodeConfig{ID: 1, Hosts: []string{"mq1"}, Network: zk.NewMemoryNetwork()})
	check(err)
	defer node.Close()
	client, err := node.ConnectWith(ctx, mq.ClientConfig{ClientID: "billing-1"}) // the node supplies the rest
	check(err)
	defer client.Close()
	check(client.CreateTopic(ctx, mq.TopicSpec{Name: "orders"}))
	joined, join := context.WithCancel(ctx)
	defer join()
	_, err = client.NewConsumer(mq.ConsumerConfig{
		Group: "billing", Topics: []string{"orders"},
		OnAssigned: func(context.Context, *mq.Consumer, []mq.TopicPartition) { join() },
	})
	check(err)
	<-joined.Done()
	group, err := client.DescribeGroup(ctx, "billing")
	check(err)
	fmt.Println(group.Members[0].ClientID)
	// Output: billing-1
}

func ExampleConsumer_Lag() {
	ctx := context.Background()
	client, stop := startOne(ctx)
	defer stop()
	check(client.CreateTopic(ctx, mq.TopicSpec{Name: "orders"}))
	producer, err := client.NewProducer(mq.ProducerConfig{})
	check(err)
	check(producer.SendSync(ctx, &mq.Record{Topic: "orders"}, &mq.Record{Topic: "orders"}))

	consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}})
	check(err)
	fmt.Println(consumer.Lag(ctx)) // also before it has joined its group
	// Output: map[orders/0:2] <nil>
}

// A client without a Logger reports a handler's panic and a message that is given up to slog's default logger, once.
func ExampleClientConfig_withoutLogger() {
	defer logToStdout()()
	ctx := context.Background()
	client, stop := startOne(ctx)
	defer stop()
	jobs, err := client.NewQueue(mq.QueueConfig{Name: "mail", Topic: "orders", DeadLetters: "dead", DeliveriesMax: 3, RetryBackoff: time.Millisecond})
	check(err)
	check(jobs.Send(ctx, &mq.Message{}))
	go jobs.Receive(ctx, func(context.Context, *mq.Message) error { panic("no address") })

	letters, err := client.NewConsumer(mq.ConsumerConfig{Topics: []string{"dead"}})
	check(err)
	for range letters.Records(ctx) {
		break
	}
	check(jobs.Shutdown(ctx)) // the receiver logs when the broker has confirmed its verdict
	// Output:
	// level=ERROR msg="a handler has panicked" err="panic: no address"
	// level=WARN msg="a message is dead-lettered" queue=mail message="orders/0 at offset 0" deliveries=3 err="panic: no address"
}

// logToStdout makes slog's default logger print without times and stacks, until restore is called.
func logToStdout() (restore func()) {
	logger, writer, flags := slog.Default(), log.Writer(), log.Flags()
	slog.SetDefault(slog.New(slog.NewTextHandler(os.Stdout, &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey || a.Key == "stack" {
			return slog.Attr{}
		}
		return a
	}})))
	return func() {
		slog.SetDefault(logger)
		log.SetOutput(writer)
		log.SetFlags(flags)
	}
}

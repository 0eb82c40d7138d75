// Service stores typed orders from a queue in a table, and traces each step with OpenTelemetry.
package main

import (
	"context"
	"fmt"
	"log"

	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/trace"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/table"
	"github.com/vivarium-go/vivarium/mq/typed"
)

type order struct{ ID, Item string }

func main() {
	ctx, stop := context.WithCancel(context.Background())
	cluster := must(mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1}))
	defer cluster.Close()
	client := must(cluster.ConnectWith(ctx, mq.ClientConfig{OnSend: onSend, OnHandle: onHandle}))
	defer client.Close()
	jobs := must(client.NewQueue(mq.QueueConfig{Name: "shop", Topic: "orders"}))
	placed := must(table.Open(ctx, client, table.Config[order]{Topic: "placed"}))

	var orders typed.Adapter[order]
	must(0, orders.Send(ctx, jobs, order{ID: "17", Item: "tea"}))
	must(0, jobs.Receive(ctx, orders.Handler(func(ctx context.Context, o order, _ *mq.Message) error {
		defer stop() // a real service goes on until it gets a signal
		return placed.Put(ctx, o.ID, o)
	})))
	fmt.Printf("%+v\n", must(placed.Get("17")))
}

var traces = trace.NewTracerProvider() // add an exporter with trace.WithBatcher

func onSend(ctx context.Context, op *mq.Operation) func(error) {
	ctx, end := startSpan(ctx, "send "+op.Topic)
	propagation.TraceContext{}.Inject(ctx, &op.Headers)
	return end
}

func onHandle(ctx context.Context, op *mq.Operation) (context.Context, func(error)) {
	return startSpan(propagation.TraceContext{}.Extract(ctx, &op.Headers), "process "+op.Topic)
}

func startSpan(ctx context.Context, name string) (context.Context, func(error)) {
	ctx, span := traces.Tracer("shop").Start(ctx, name)
	return ctx, func(err error) { span.RecordError(err); span.End(); log.Println(span.SpanContext().TraceID(), name) }
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

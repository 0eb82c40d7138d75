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
	ctx := context.Background()
	client := must(mq.OpenWith(ctx, "mem:", mq.ClientConfig{OnSend: onSend, OnHandle: onHandle}))
	jobs := must(client.NewQueue(mq.QueueConfig{Name: "shop", Topic: "orders"}))
	placed := must(table.Open(ctx, client, table.Config[order]{Topic: "placed"}))

	var orders typed.Adapter[order]
	store := orders.Handler(func(ctx context.Context, o order, _ *mq.Message) error { return placed.Put(ctx, o.ID, o) })
	client.Go(func(ctx context.Context) error { return jobs.Receive(ctx, store) })
	must(0, client.RunUntilIdle(ctx, func(ctx context.Context) error { // a real service calls client.Run
		must(0, orders.Send(ctx, jobs, order{ID: "17", Item: "tea"}))
		must(0, client.WaitIdle(ctx))
		fmt.Printf("%+v\n", must(placed.Get("17")))
		return nil
	}))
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

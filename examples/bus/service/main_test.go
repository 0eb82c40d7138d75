package main

import (
	"bytes"
	"context"
	"errors"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

var _ propagation.TextMapCarrier = (*mq.HeaderCarrier)(nil)

func Example() {
	main()
	// Output: {ID:17 Item:tea}
}

func TestServiceIsShortAndTraced(t *testing.T) {
	source, err := os.ReadFile("main.go")
	require.NoError(t, err)
	require.Less(t, bytes.Count(source, []byte("\n")), 60)

	spans := record(t)
	main()
	require.ElementsMatch(t, []string{
		"send orders",
		"send orders > process orders",
		"send orders > process orders > send placed",
	}, paths(t, spans.Ended()))
}

func TestOneTraceThroughDelayRetryAndRequest(t *testing.T) {
	spans := record(t)
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		client := must(mqtest.Start(t).ConnectWith(ctx, mq.ClientConfig{OnSend: onSend, OnHandle: onHandle}))
		defer client.Close()
		jobs := must(client.NewQueue(mq.QueueConfig{Name: "shop", Topic: "orders"}))
		prices := must(client.NewQueue(mq.QueueConfig{Name: "pricing", Topic: "prices"}))
		require.NoError(t, prices.Declare(ctx))
		go prices.Receive(ctx, func(ctx context.Context, m *mq.Message) error { return m.Reply(ctx, &mq.Message{Value: []byte("4")}) })

		checkout, end := startSpan(ctx, "checkout")
		end(jobs.Send(checkout, &mq.Message{Value: []byte("tea"), Delay: time.Minute}))
		receiving, stop := context.WithCancel(ctx)
		require.NoError(t, jobs.Receive(receiving, func(ctx context.Context, m *mq.Message) error {
			if m.Deliveries == 1 {
				return errors.New("not yet")
			}
			defer stop()
			_, err := client.Request(ctx, "prices", &mq.Message{Value: m.Value})
			return err
		}))
		require.NoError(t, prices.Shutdown(ctx))
	})
	ended := spans.Ended()
	require.ElementsMatch(t, []string{
		"checkout",
		"checkout > send orders",
		"checkout > send orders > process orders (failed)",
		"checkout > send orders > process orders",
		"checkout > send orders > process orders > send prices",
		"checkout > send orders > process orders > send prices > process prices",
		"checkout > send orders > process orders > send prices > process prices > send prices",
	}, paths(t, ended))
	require.GreaterOrEqual(t, ended[2].StartTime().Sub(ended[0].StartTime()), time.Minute, "the delay, in virtual time")
}

func record(t *testing.T) *tracetest.SpanRecorder {
	spans := tracetest.NewSpanRecorder()
	traces.RegisterSpanProcessor(spans)
	t.Cleanup(func() { traces.UnregisterSpanProcessor(spans) })
	return spans
}

// paths returns each span's name behind those of its ancestors, and checks that all belong to one trace.
func paths(t *testing.T, spans []trace.ReadOnlySpan) (out []string) {
	byID := map[[8]byte]trace.ReadOnlySpan{}
	for _, s := range spans {
		require.Equal(t, spans[0].SpanContext().TraceID(), s.SpanContext().TraceID(), s.Name())
		byID[s.SpanContext().SpanID()] = s
	}
	for _, s := range spans {
		path := s.Name()
		if len(s.Events()) > 0 {
			path += " (failed)"
		}
		for parent := byID[s.Parent().SpanID()]; parent != nil; parent = byID[parent.Parent().SpanID()] {
			path = parent.Name() + " > " + path
		}
		out = append(out, path)
	}
	return out
}

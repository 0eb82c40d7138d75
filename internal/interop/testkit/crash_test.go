package testkit

import (
	"context"
	"fmt"
	"net"
	"runtime/debug"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/segmentio/kafka-go"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/vivarium-go/vivarium/internal/testtools/failing"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/crashtest"
)

// mistake is planted in a correct service.
type mistake string

const (
	noMistake        mistake = ""
	commitsFirst     mistake = "commits before the output"
	commitsOnExit    mistake = "commits what it has polled when it exits"
	commitsAnyway    mistake = "commits a transaction with a failed output"
	readsAndCommits  mistake = "uses ReadMessage"
	writesBehind     mistake = "has an asynchronous writer"
	needsNoResponses mistake = "leaves RequiredAcks at none"
	marksFirst       mistake = "marks a message before the output"
	ignoresError     mistake = "ignores the error of a send"
)

func TestCorrectServicesPass(t *testing.T) {
	cfg := crashtest.Config{Seeds: len(sim.Seeds(t, "1-3", "1"))}
	t.Run("franz-go", func(t *testing.T) { noMistake.crashFranz(t, cfg) })
	t.Run("franz-go transactions", func(t *testing.T) { noMistake.crashFranzTransactions(t, cfg) })
	t.Run("kafka-go", func(t *testing.T) { noMistake.crashKafkaGo(t, cfg) })
}

func TestMistakesAreFound(t *testing.T) {
	needSynctestsTag(t)
	for m, crash := range map[mistake]func(mistake, *testing.T, crashtest.Config){
		commitsFirst:     mistake.crashFranz,
		commitsOnExit:    mistake.crashFranz,
		commitsAnyway:    mistake.crashFranzTransactions,
		readsAndCommits:  mistake.crashKafkaGo,
		writesBehind:     mistake.crashKafkaGo,
		needsNoResponses: mistake.crashKafkaGo,
	} {
		t.Run(string(m), func(t *testing.T) {
			output := failing.Output(t, func() { crash(m, t, crashtest.Config{}) })
			require.Contains(t, output, "are missing in invoices")
			require.Contains(t, output, "go test -tags synctests -run")
			t.Log(output[strings.LastIndex(output, "=== RUN"):]) // the seed that has found it
		})
	}
}

func needSynctestsTag(t *testing.T) {
	info, _ := debug.ReadBuildInfo()
	isTag := func(s debug.BuildSetting) bool { return s.Key == "-tags" && strings.Contains(s.Value, "synctests") }
	if !slices.ContainsFunc(info.Settings, isTag) {
		t.Skip("franz-go needs -tags synctests")
	}
}

var invoicing = crashtest.Flow{From: "orders", To: "invoices"}

// disturb runs two instances of a service under a load of orders.
func disturb(r *crashtest.Round, service func(context.Context, *crashtest.Process) error) {
	r.CreateTopic("orders", 2)
	r.CreateTopic("invoices", 2)
	r.Service("billing", 2, service)
	r.Disturb(func(n int) {
		r.ProduceRecords(&mq.Record{Topic: "orders", Key: fmt.Append(nil, "customer-", n%5), Value: fmt.Append(nil, "order-", n)})
	})
}

func franzOptions(p *crashtest.Process, more ...kgo.Opt) []kgo.Opt {
	return append(more, kgo.SeedBrokers(p.Addrs...), kgo.Dialer(p.DialContext), kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"))
}

func invoicesFor(orders kgo.Fetches) (invoices []*kgo.Record) {
	for _, order := range orders.Records() {
		invoices = append(invoices, &kgo.Record{Topic: "invoices", Key: order.Key, Value: order.Value})
	}
	return invoices
}

func (m mistake) crashFranz(t *testing.T, cfg crashtest.Config) {
	needSynctestsTag(t)
	crashtest.Run(t, cfg, func(_ *testing.T, r *crashtest.Round) {
		disturb(r, m.billWithFranz)
		r.CheckOrderByKey(invoicing)
	})
}

func (m mistake) billWithFranz(ctx context.Context, p *crashtest.Process) error {
	client, err := kgo.NewClient(franzOptions(p, kgo.DisableAutoCommit())...)
	if err != nil {
		return err
	}
	defer client.Close()
	if m == commitsOnExit {
		defer client.CommitUncommittedOffsets(context.Background())
	}

	for {
		orders := client.PollFetches(ctx)
		if err := orders.Err(); err != nil {
			return err
		}
		if m == commitsFirst {
			_ = client.CommitUncommittedOffsets(ctx)
		}
		if err := client.ProduceSync(ctx, invoicesFor(orders)...).FirstErr(); err != nil {
			return err
		}
		_ = client.CommitUncommittedOffsets(ctx) // a failed commit only repeats records
	}
}

func (m mistake) crashFranzTransactions(t *testing.T, cfg crashtest.Config) {
	needSynctestsTag(t)
	crashtest.Run(t, cfg, func(_ *testing.T, r *crashtest.Round) {
		disturb(r, m.transactWithFranz)
		r.CheckExactlyOnce(invoicing)
	})
}

func (m mistake) transactWithFranz(ctx context.Context, p *crashtest.Process) error {
	session, err := kgo.NewGroupTransactSession(franzOptions(p, kgo.TransactionalID(p.Name), kgo.FetchIsolationLevel(kgo.ReadCommitted()))...)
	if err != nil {
		return err
	}
	defer session.Close()

	for {
		orders := session.PollFetches(ctx)
		if err := orders.Err(); err != nil {
			return err
		}
		if err := session.Begin(); err != nil {
			return err
		}
		err := session.ProduceSync(ctx, invoicesFor(orders)...).FirstErr()
		if _, err := session.End(ctx, err == nil || m == commitsAnyway); err != nil {
			return err
		}
	}
}

func (m mistake) crashKafkaGo(t *testing.T, cfg crashtest.Config) {
	crashtest.Run(t, cfg, func(_ *testing.T, r *crashtest.Round) {
		disturb(r, m.billWithKafkaGo)
		r.CheckOrderByKey(invoicing)
	})
}

func (m mistake) billWithKafkaGo(ctx context.Context, p *crashtest.Process) error {
	transport := &kafka.Transport{Dial: p.DialContext}
	defer transport.CloseIdleConnections()
	writer := &kafka.Writer{
		Addr: kafka.TCP(p.Addrs...), Topic: "invoices", Transport: transport, Balancer: &kafka.Hash{},
		BatchTimeout: 10 * time.Millisecond, Async: m == writesBehind,
	}
	defer writer.Close()
	if m != needsNoResponses {
		writer.RequiredAcks = kafka.RequireAll
	}
	reader := kafka.NewReader(kafka.ReaderConfig{
		Brokers: p.Addrs, Topic: "orders", GroupID: "billing", Dialer: &kafka.Dialer{DialFunc: p.DialContext},
		WatchPartitionChanges: true, // a third goroutine on the connection of heartbeats and commits
	})
	defer reader.Close()
	next := reader.FetchMessage
	if m == readsAndCommits {
		next = reader.ReadMessage
	}

	for {
		order, err := next(ctx)
		if err != nil {
			return err
		}
		if err := writer.WriteMessages(ctx, kafka.Message{Key: order.Key, Value: order.Value}); err != nil {
			return err
		}
		if err := reader.CommitMessages(ctx, order); err != nil {
			return err
		}
	}
}

// Package crashtest knows a group's connection by a name in kafka-go's source.
func TestKafkaGoGroupIsRecognized(t *testing.T) {
	crashtest.Run(t, crashtest.Config{Seeds: 1, Faults: 1}, func(t *testing.T, r *crashtest.Round) {
		var recognized atomic.Bool
		disturb(r, func(ctx context.Context, p *crashtest.Process) error {
			dial := func(ctx context.Context, network, address string) (net.Conn, error) {
				conn, err := p.DialContext(ctx, network, address)
				if fmt.Sprintf("%T", conn) == "*crashtest.serialConn" {
					recognized.Store(true)
				}
				return conn, err
			}
			reader := kafka.NewReader(kafka.ReaderConfig{Brokers: p.Addrs, Topic: "orders", GroupID: "billing", Dialer: &kafka.Dialer{DialFunc: dial}})
			<-ctx.Done()
			return reader.Close()
		})
		require.True(t, recognized.Load())
	})
}

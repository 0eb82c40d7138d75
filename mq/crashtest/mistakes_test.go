package crashtest_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/failing"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/crashtest"
)

// mistake is planted in a correct service. internal/interop/testkit has those of services on franz-go and kafka-go.
type mistake string

const (
	none                    mistake = ""
	commitsBufferedOutput   mistake = "commits output that only a callback waits for"
	leavesOutputToDelivery  mistake = "uses Send without a callback, which is no mistake"
	ignoresError            mistake = "ignores the error of a send"
	retriesAtTheBack        mistake = "retries at the back of the topic"
	trustsTheLeader         mistake = "waits only for the leader"
	sendsOutsideTransaction mistake = "sends outside the transaction"
	settlesFirst            mistake = "settles before the work"
	marksBeforeSending      mistake = "marks a job as done before its output"
	remembersInMemory       mistake = "remembers duplicates only in memory"
	writesTwice             mistake = "charges and records that in two writes"
	ignoresDatabaseError    mistake = "ignores the error of an insert"
	checksThenInserts       mistake = "checks for a row and then inserts it"
	countsWithoutPosition   mistake = "counts batches and stores no position"
)

func TestCorrectServicesPass(t *testing.T) {
	cfg := crashtest.Config{Seeds: len(sim.Seeds(t, "1-3", "1"))}
	t.Run("consumer", func(t *testing.T) { crashtest.Run(t, cfg, none.consumerRound) })
	t.Run("outputs", func(t *testing.T) { crashtest.Run(t, cfg, leavesOutputToDelivery.atLeastOnceRound) })
	t.Run("transactions", func(t *testing.T) { crashtest.Run(t, cfg, none.transactionRound) })
	t.Run("queue", func(t *testing.T) { crashtest.Run(t, cfg, none.queueRound) })
	t.Run("database", func(t *testing.T) { crashtest.Run(t, cfg, none.databaseRound) })
	t.Run("batches", func(t *testing.T) { crashtest.Run(t, cfg, none.batchRound) })
}

func TestMistakesAreFound(t *testing.T) {
	if testing.Short() {
		t.Skip("it runs many seeds")
	}
	for i, c := range []struct {
		mistake mistake
		round   func(mistake, *testing.T, *crashtest.Round)
		want    string
	}{
		{commitsBufferedOutput, mistake.consumerRound, "are missing in invoices"},
		{ignoresError, mistake.consumerRound, "are missing in invoices"},
		{retriesAtTheBack, mistake.consumerRound, "is out of order"},
		{trustsTheLeader, mistake.consumerRound, "are missing in invoices"},
		{sendsOutsideTransaction, mistake.transactionRound, "are duplicated in invoices"},
		{settlesFirst, mistake.queueRound, "are missing in invoices"},
		{marksBeforeSending, mistake.queueRound, "are missing in invoices"},
		{remembersInMemory, mistake.queueRound, "charges of order-"},
		{ignoresDatabaseError, mistake.databaseRound, "has 0 rows"},
		{checksThenInserts, mistake.databaseRound, "has 2 rows"},
		{writesTwice, mistake.queueRound, "charges of order-"},
		{countsWithoutPosition, mistake.batchRound, "charges of order-"},
	} {
		if sim.Sampled() && i%4 != 0 {
			continue
		}
		t.Run(string(c.mistake), func(t *testing.T) {
			output := failing.Output(t, func() {
				crashtest.Run(t, crashtest.Config{}, func(t *testing.T, r *crashtest.Round) { c.round(c.mistake, t, r) })
			})
			require.Contains(t, output, c.want)
			require.Regexp(t, `seed \d+, in virtual time:\n +\d+\.\d{3}s  \S`, output)
			require.Regexp(t, `to run it again: go test .*-run '\^TestMistakesAreFound\$/\^\w+\$/\^seed=\d+\$'`, output)
			t.Log(output[strings.LastIndex(output, "=== RUN"):]) // the seed that has found it
		})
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

func (m mistake) consumerRound(_ *testing.T, r *crashtest.Round) {
	disturb(r, m.consume)
	r.CheckOrderByKey(invoicing)
}

func (m mistake) atLeastOnceRound(_ *testing.T, r *crashtest.Round) {
	disturb(r, m.consume)
	r.CheckAtLeastOnce(invoicing)
}

func (m mistake) consume(ctx context.Context, p *crashtest.Process) error {
	client, err := p.Connect(ctx)
	if err != nil {
		return err
	}
	defer client.Close()
	var cfg mq.ProducerConfig
	if m == trustsTheLeader {
		cfg.Acks = mq.AcksLeader
	}
	producer := must(client.NewProducer(cfg))
	consumer := must(client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}, AutoCommitInterval: 5 * time.Second}))

	for order, err := range consumer.Records(ctx) {
		if err != nil {
			return err
		}
		invoice := &mq.Record{Topic: "invoices", Key: order.Key, Value: order.Value}
		if m == commitsBufferedOutput {
			err = producer.Send(ctx, invoice, func(*mq.Record, error) {})
		} else if m == leavesOutputToDelivery {
			err = producer.Send(ctx, invoice, nil)
		} else {
			err = producer.SendSync(ctx, invoice)
		}
		if err != nil && m == retriesAtTheBack {
			err = producer.SendSync(ctx, &mq.Record{Topic: "orders", Key: order.Key, Value: order.Value})
		}
		if err != nil && m != ignoresError {
			return err
		}
	}
	return nil
}

func (m mistake) transactionRound(_ *testing.T, r *crashtest.Round) {
	disturb(r, m.transact)
	r.CheckExactlyOnce(invoicing)
	r.CheckOrderByKey(invoicing)
}

func (m mistake) transact(ctx context.Context, p *crashtest.Process) error {
	client, err := mq.Connect(ctx, mq.ClientConfig{Seeds: p.Addrs, Network: p})
	if err != nil {
		return err
	}
	defer client.Close()
	plain := must(client.NewProducer(mq.ProducerConfig{}))
	producer := must(client.NewProducer(mq.ProducerConfig{TransactionalID: p.Name}))
	consumer := must(client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}, Isolation: mq.ReadCommitted}))

	return producer.Process(ctx, consumer, func(tx *mq.Transaction, order *mq.Record) error {
		invoice := &mq.Record{Topic: "invoices", Key: order.Key, Value: order.Value}
		if m == sendsOutsideTransaction {
			return plain.SendSync(ctx, invoice)
		}
		return tx.Send(invoice)
	})
}

// ledger is a fake database.
type ledger struct {
	mu        sync.Mutex
	charges   map[string]int
	done      map[string]bool
	positions map[string]string
}

// transact runs one transaction, which takes a moment.
func (l *ledger) transact(p *crashtest.Process, change func()) error {
	_ = retry.Sleep(context.Background(), 20*time.Millisecond)
	l.mu.Lock()
	defer l.mu.Unlock()
	if !p.Alive() {
		return errors.New("the process has crashed")
	}
	change()
	return nil
}

func (m mistake) queueRound(t *testing.T, r *crashtest.Round) {
	db := &ledger{charges: map[string]int{}, done: map[string]bool{}}
	disturb(r, func(ctx context.Context, p *crashtest.Process) error { return m.receive(ctx, p, db) })
	r.CheckAtLeastOnce(invoicing)
	r.WaitQueueEmpty("billing")

	orders := r.Records("orders")
	db.mu.Lock()
	defer db.mu.Unlock()
	for _, order := range orders {
		require.Equal(t, 1, db.charges[string(order.Value)], "charges of %s", order.Value)
	}
}

func (m mistake) receive(ctx context.Context, p *crashtest.Process, db *ledger) error {
	client, err := p.Connect(ctx)
	if err != nil {
		return err
	}
	defer client.Close()
	producer := must(client.NewProducer(mq.ProducerConfig{}))
	queue := must(client.NewQueue(mq.QueueConfig{Name: "billing", Topic: "orders"}))
	done := db.done
	if m == remembersInMemory {
		done = map[string]bool{}
	}

	handle := func(ctx context.Context, order *mq.Message) error {
		id, repeated := string(order.Value), false
		err := db.transact(p, func() {
			repeated = done[id]
			if !repeated {
				db.charges[id]++
				done[id] = m != writesTwice
			}
		})
		if err == nil && m == writesTwice {
			err = db.transact(p, func() { done[id] = true })
		}
		if err != nil || (repeated && m == marksBeforeSending) {
			return err
		}
		return producer.SendSync(ctx, &mq.Record{Topic: "invoices", Value: order.Value})
	}
	if m != settlesFirst {
		return queue.Receive(ctx, handle)
	}

	for order, err := range queue.Messages(ctx) {
		if err != nil {
			return err
		}
		if err := errors.Join(order.Settle(ctx, nil), handle(ctx, order)); err != nil {
			return err
		}
	}
	return nil
}

// batchRound counts batches in a database that also has their positions.
func (m mistake) batchRound(t *testing.T, r *crashtest.Round) {
	db := &ledger{charges: map[string]int{}, positions: map[string]string{}}
	disturb(r, func(ctx context.Context, p *crashtest.Process) error {
		client, err := p.Connect(ctx)
		if err != nil {
			return err
		}
		defer client.Close()
		cfg := mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}}
		if m != countsWithoutPosition {
			cfg.LoadPosition = func(_ context.Context, key string) (position string, err error) {
				err = db.transact(p, func() { position = db.positions[key] })
				return position, err
			}
		}
		return must(client.NewConsumer(cfg)).HandleBatch(ctx, mq.HandleConfig{}, func(ctx context.Context, batch []*mq.Record) error {
			return m.chargeAll(ctx, p, db, batch)
		})
	})

	r.WaitCaughtUp("billing")
	orders := r.Records("orders")
	db.mu.Lock()
	defer db.mu.Unlock()
	for _, order := range orders {
		require.Equal(t, 1, db.charges[string(order.Value)], "charges of %s", order.Value)
	}
}

func (m mistake) chargeAll(ctx context.Context, p *crashtest.Process, db *ledger, batch []*mq.Record) (err error) {
	var update mq.PositionUpdate
	if m != countsWithoutPosition {
		update, err = mq.Checkpoint(ctx)
	}
	if err := errors.Join(err, p.Call("commit")); err != nil {
		return err
	}

	var fenced error
	err = db.transact(p, func() {
		if db.positions[update.Key] != update.Old {
			fenced = errors.New("the database holds another position")
			return
		}
		db.positions[update.Key] = update.New
		for _, order := range batch {
			db.charges[string(order.Value)]++
		}
	})
	return errors.Join(err, fenced, p.Call("response"))
}

// must is for calls that fail only on a wrong configuration, or in a process that has crashed.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/table"
)

const (
	paymentsTopic, accountsTopic = "payments", "accounts"
	paymentPartitions            = 4
)

// stateRows measure what Table.Process costs beyond Producer.Process. Both decode a payment and send a job for it.
func stateRows() []Row {
	row := func(name, title string, load stateLoad) Row {
		return Row{Name: name, Title: title + ": processor time for each", Unit: "µs", Lower: true, Durs: 60, Subjects: []Subject{
			{Name: "1,000 keys", Role: Ours, Start: load.start(1000, processWithState)},
			{Name: "1,000,000 keys", Role: Ours, Start: load.start(1_000_000, processWithState)},
			{Name: "Producer.Process without state", Role: Peer, Start: load.start(0, processWithoutState)},
		}}
	}
	return []Row{
		row("state/stream", "inputs that arrive ten at a time", stateLoad{burst: 10, perSecond: 10_000}),
		row("state/backlog", "inputs that arrive 100,000 at a time", stateLoad{burst: 100_000, perSecond: 500_000}),
	}
}

// stateLoad sends bursts of payments to random keys, each once the last is processed. It sends perSecond payments for
// each second of Env.Dur. A table has all its keys from the start, or as many as Env.BytesMax allows.
type stateLoad struct{ burst, perSecond int }

type payment struct{ Cents int }

type account struct {
	Cents, Payments int
	Status          string
}

// paymentLoop prepares a loop over the payments that calls handle for each.
type paymentLoop func(ctx context.Context, client *mq.Client, handle paymentHandler) (run func() error, _ error)

type paymentHandler func(tx *mq.Transaction, r *mq.Record) (payment, error)

func processWithState(ctx context.Context, client *mq.Client, handle paymentHandler) (func() error, error) {
	accounts, err := table.Open(ctx, client, table.Config[account]{Topic: accountsTopic})
	if err != nil {
		return nil, err
	}
	return func() error {
		cfg := table.ProcessConfig{Input: paymentsTopic, DeadLetters: "dlq." + paymentsTopic}
		return accounts.Process(ctx, cfg, func(tx *mq.Transaction, r *mq.Record, a *account) error {
			p, err := handle(tx, r)
			a.Cents += p.Cents
			a.Payments++
			return err
		})
	}, nil
}

func processWithoutState(ctx context.Context, client *mq.Client, handle paymentHandler) (func() error, error) {
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{paymentsTopic}, Isolation: mq.ReadCommitted})
	if err != nil {
		return nil, err
	}
	producer, err := client.NewProducer(mq.ProducerConfig{TransactionalID: "billing"})
	if err != nil {
		return nil, err
	}
	return func() error {
		return producer.Process(ctx, consumer, func(tx *mq.Transaction, r *mq.Record) error {
			_, err := handle(tx, r)
			return err
		})
	}, nil
}

// paymentService is a bus on disk with a loop over the payments.
type paymentService struct {
	keys     int
	producer *mq.Producer
	pending  atomic.Int64
	handled  chan struct{}
	ended    chan struct{}
	err      error // of the loop, once it has ended
}

func (l stateLoad) start(keys int, loop paymentLoop) func(context.Context, *Env) (*Bench, error) {
	return func(ctx context.Context, env *Env) (*Bench, error) {
		dir, remove, err := env.TempDir()
		if err != nil {
			return nil, err
		}
		client, err := mq.Open(ctx, "file:"+dir)
		if err != nil {
			return nil, errors.Join(err, remove())
		}
		const accountBytes = 64
		s, err := startPayments(ctx, client, min(keys, int(env.BytesMax/accountBytes)), loop)
		if err != nil {
			return nil, errors.Join(err, client.Close(), remove())
		}

		return &Bench{
			Run: func(ctx context.Context) (float64, error) { return l.run(ctx, env, s) },
			Close: func() error {
				err := client.Shutdown(ctx)
				<-s.ended
				return errors.Join(err, s.err, remove())
			},
		}, nil
	}
}

func (l stateLoad) run(ctx context.Context, env *Env, s *paymentService) (float64, error) {
	if err := s.pay(ctx, 1); err != nil { // the first waits for the group, and creates topics
		return 0, err
	}
	runtime.GC()

	inputs := max(int(float64(l.perSecond)*env.Dur.Seconds()), 1)
	began := ownSeconds()
	for left := inputs; left > 0; left -= l.burst {
		if err := s.pay(ctx, min(left, l.burst)); err != nil {
			return 0, err
		}
	}
	return micros(time.Duration((ownSeconds()-began)*float64(time.Second))) / float64(inputs), nil
}

func startPayments(ctx context.Context, client *mq.Client, keys int, loop paymentLoop) (*paymentService, error) {
	s := &paymentService{keys: max(keys, 1000), handled: make(chan struct{}, 1), ended: make(chan struct{})}
	var err error
	if s.producer, err = client.NewProducer(mq.ProducerConfig{Linger: time.Second}); err != nil {
		return nil, err
	}
	if err := s.createTopics(ctx, client, keys); err != nil {
		return nil, err
	}
	receipts, err := client.NewQueue(mq.QueueConfig{Name: "receipts", Topic: "receipts"})
	if err != nil {
		return nil, err
	}

	run, err := loop(ctx, client, func(tx *mq.Transaction, r *mq.Record) (p payment, _ error) {
		if err := json.Unmarshal(r.Value, &p); err != nil {
			return p, err
		}
		if s.pending.Add(-1) == 0 {
			wake.Up(s.handled)
		}
		return p, receipts.SendIn(tx, &mq.Message{Key: r.Key, Value: r.Value})
	})
	if err != nil {
		return nil, err
	}
	go func() {
		defer close(s.ended)
		s.err = run()
	}()
	return s, nil
}

func (s *paymentService) createTopics(ctx context.Context, client *mq.Client, accounts int) error {
	if err := client.CreateTopic(ctx, mq.TopicSpec{Name: paymentsTopic, Partitions: paymentPartitions}); err != nil {
		return err
	}
	if err := client.CreateTopic(ctx, mq.TopicSpec{Name: accountsTopic, Configs: map[string]string{"cleanup.policy": "compact"}}); err != nil {
		return err
	}
	for i := range accounts {
		r := &mq.Record{Topic: accountsTopic, Key: accountKey(i), Value: []byte(`{"Cents":0,"Payments":0,"Status":"open"}`)}
		if err := s.producer.Send(ctx, r, nil); err != nil {
			return err
		}
	}
	return s.producer.Flush(ctx)
}

func accountKey(i int) []byte { return fmt.Appendf(nil, "account-%07d", i) }

// pay sends n payments, and waits until the loop has got them.
func (s *paymentService) pay(ctx context.Context, n int) error {
	s.pending.Add(int64(n))
	for range n {
		r := &mq.Record{Topic: paymentsTopic, Key: accountKey(rand.N(s.keys)), Value: []byte(`{"Cents":250}`)}
		if err := s.producer.Send(ctx, r, nil); err != nil {
			return err
		}
	}
	if err := s.producer.Flush(ctx); err != nil {
		return err
	}

	select {
	case <-s.handled:
		return nil
	case <-s.ended:
		return errors.Join(errors.New("the loop has ended"), s.err)
	case <-ctx.Done():
		return ctx.Err()
	}
}

//go:build integration

package open_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testsecret"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

// Whenever the signal comes, a run returns in time, and each order is finished once, kept, or counted in the error.
// A leader saves its cursor during the stop, and a service outlasts the closing of one queue. Each billed order
// has its invoice, although the loop closes its producer.
func TestRunsAgreeWithALedger(t *testing.T) {
	for _, seed := range sim.Seeds(t, "0-11", "0-5") {
		for _, scheme := range []string{"mem:", "file:", "node:"} {
			t.Run(fmt.Sprint(scheme, " seed ", seed), func(t *testing.T) {
				harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
					s := &ledgerShop{idleTest: &idleTest{T: t, ctx: ctx, log: new(testlog.Buffer)}}
					s.ledger = &ledger{rng: rand.New(rand.NewPCG(seed, 0)), finished: map[ledgerEntry]bool{}}
					s.check(scheme, seed)
				})
			})
		}
	}
}

// ledgerShop bills each order with a group's consumer, which sends a job that mails it.
type ledgerShop struct {
	*idleTest
	*ledger
	mailTime          time.Duration
	mails             atomic.Int64
	unwrittenInvoices atomic.Int64
	// terms counts the calls of the leader, and saves its last writes.
	terms, saves atomic.Int64
}

// open sets the client, and returns a function that replaces it with one on the same data.
func (s *ledgerShop) open(scheme string) (openNext func()) {
	if scheme != "node:" {
		address := strings.Replace(scheme, "file:", "file:"+s.TempDir(), 1)
		open := func() { s.client, s.log = harness.OpenBus(s.ctx, s.T, address) }
		open()
		return open
	}

	cfg := mq.ClientConfig{Network: zk.NewMemoryNetwork(), Logger: s.log.Logger()}
	file := testsecret.File(s.T, secret.New())
	replicas := make([]*mq.Client, 3)
	var opening errgroup.Group
	for i := range replicas {
		address := fmt.Sprintf("node:%s?id=%d&hosts=a,b,c&secret-file=%s&network=custom", s.TempDir(), i+1, file)
		opening.Go(func() (err error) {
			replicas[i], err = mq.OpenWith(s.ctx, address, cfg)
			return err
		})
	}
	require.NoError(s, opening.Wait())
	for _, replica := range replicas {
		s.Cleanup(func() { _ = replica.Close() })
		require.NoError(s, replica.Embedded().Ready(s.ctx))
	}
	first := s.intN(3)
	s.client = replicas[first]
	return func() { s.client = replicas[(first+1)%3] }
}

func (s *ledgerShop) startLoops() {
	jobs := s.worker(func(ctx context.Context, m *mq.Message) error {
		return s.step(ctx, "mail", m.Key, func() error {
			s.mails.Add(1)
			return retry.Sleep(ctx, s.mailTime)
		})
	})
	billing := s.consumer("billing", "orders")
	invoices := harness.Must(s.client.NewProducer(mq.ProducerConfig{Linger: time.Second}))
	s.client.Go(func(ctx context.Context) error {
		defer invoices.Close()
		return billing.Handle(ctx, retryForEver, func(ctx context.Context, r *mq.Record) error {
			return s.step(ctx, "billing", r.Key, func() error {
				return errors.Join(jobs.Send(ctx, &mq.Message{Key: r.Key}), s.sendInvoice(ctx, invoices))
			})
		})
	})
}

func (s *ledgerShop) sendInvoice(ctx context.Context, p *mq.Producer) error {
	s.unwrittenInvoices.Add(1)
	return p.Send(ctx, &mq.Record{Topic: "invoices"}, func(_ *mq.Record, err error) {
		if err == nil {
			s.unwrittenInvoices.Add(-1)
		}
	})
}

// startLeader starts a leader that receives, and takes a moment to save its cursor when its context ends.
func (s *ledgerShop) startLeader() {
	reports := s.queue(mq.JobQueue("reports"))
	s.lead(func(ctx context.Context, session *zk.Client, grant *recipes.Grant) error {
		s.terms.Add(1)
		if err := reports.Receive(ctx, s.job); err != nil {
			return err
		}
		<-ctx.Done()
		testwait.Sleep(requestTime)
		_, err := session.Multi(context.WithoutCancel(ctx), grant.Check(), zk.CreateOp("/cursor", nil, zk.PersistentSequential))
		if err == nil {
			s.saves.Add(1)
		}
		return err
	})
}

// startTenant starts the loop of a queue that is closed after a while.
func (s *ledgerShop) startTenant(closeAfter time.Duration) {
	tenant := s.queue(mq.JobQueue("tenant"))
	s.client.Go(func(ctx context.Context) error { return tenant.Receive(ctx, s.job) })
	closing := time.AfterFunc(closeAfter, func() { _ = tenant.Close() })
	s.Cleanup(func() { closing.Stop() })
}

const (
	ledgerOrders = 15
	requestTime  = 100 * time.Millisecond
)

// placeOrders stands for a server, whose running request still sends after ctx has ended.
func (s *ledgerShop) placeOrders(ctx context.Context) (placed []string) {
	p := harness.Must(s.client.NewProducer(mq.ProducerConfig{}))
	for n := 0; n < ledgerOrders && ctx.Err() == nil; n++ {
		testwait.Sleep(requestTime)
		require.NoError(s, p.Send(s.ctx, &mq.Record{Topic: "orders", Key: fmt.Append(nil, n)}, nil))
		placed = append(placed, fmt.Sprint(n))
	}
	return placed
}

func (s *ledgerShop) check(scheme string, seed uint64) {
	isCommand := seed%2 == 1
	latestSignal := []time.Duration{20 * time.Millisecond, 4 * time.Second, 40 * time.Second}[seed/2%3]
	signalAfter := latestSignal / 20 * time.Duration(s.intN(20))
	s.mailTime = time.Duration(s.intN(2)) * 2 * time.Second
	openNext := s.open(scheme)
	s.topic("orders", ledgerPartitions)
	s.topic("invoices", 1)
	s.startLoops()
	s.startLeader()

	ctx, signal := context.WithCancel(s.ctx)
	defer signal()
	signalAt := time.Now().Add(signalAfter)
	defer time.AfterFunc(signalAfter, signal).Stop()
	run := s.client.Run
	if isCommand {
		run = s.client.RunUntilIdle
	}
	var placed []string
	err := run(ctx, func(ctx context.Context) error {
		if !isCommand {
			s.startTenant(signalAfter / 2)
		}
		placed = s.placeOrders(ctx)
		if isCommand {
			return nil
		}
		return awaitEnd(ctx)
	})

	orders := len(placed)
	left := s.unfinished("mail", placed)
	s.Logf("signal after %v, %d of %d orders left: %v", signalAfter, len(left), orders, err)
	require.LessOrEqual(s, time.Since(signalAt), requestTime+25*time.Second)
	require.NotErrorIs(s, err, context.Canceled)
	require.Equal(s, s.terms.Load(), s.saves.Load())
	require.Zero(s, s.unwrittenInvoices.Load())
	require.True(s, isCommand || ctx.Err() != nil, "the service has run until its signal")
	lost := scheme == "mem:" && len(left) > 0
	if lost {
		require.ErrorContains(s, err, fmt.Sprintf("lost %d unfinished record", len(left)))
	}
	switch incomplete := orders < ledgerOrders || len(left) > 0; {
	case isCommand && (incomplete || err != nil):
		require.Error(s, ctx.Err())
		require.ErrorContains(s, err, "interrupted")
	case lost:
		require.Greater(s, time.Since(signalAt), 18*time.Second, "a retry takes up to 2 s")
	default:
		require.NoError(s, err)
	}
	if scheme == "mem:" {
		return
	}

	openNext()
	s.mailTime = 0
	s.startLoops()
	require.NoError(s, s.client.RunUntilIdle(s.ctx, nil))
	require.Empty(s, s.unfinished("mail", left))
	require.EqualValues(s, orders, s.mails.Load())
}

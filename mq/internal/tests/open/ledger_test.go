//go:build integration

package open_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// ledger records which orders were written, and which steps have finished with each. Billing reads the orders, and
// sends a job. The job mails a receipt, which the archive reads without a group.
type ledger struct {
	mu       sync.Mutex
	rng      *rand.Rand
	written  []string
	finished map[ledgerEntry]bool
}

type ledgerEntry struct{ step, order string }

func (l *ledger) intN(n int) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.rng.IntN(n)
}

// attempt takes some time, and sometimes fails.
func (l *ledger) attempt(ctx context.Context) error {
	if l.intN(5) == 0 {
		return mq.RetryAfter(time.Duration(1+l.intN(2000))*time.Millisecond, errFailed)
	}
	return retry.Sleep(ctx, time.Duration(l.intN(60))*time.Millisecond)
}

// step makes an attempt, passes the order on, and records the success.
func (l *ledger) step(ctx context.Context, name string, order []byte, passOn func() error) error {
	if err := l.attempt(ctx); err != nil {
		return err
	}
	if err := passOn(); err != nil {
		return err
	}
	l.finish(name, string(order))
	return nil
}

func (l *ledger) finish(step string, orders ...string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, order := range orders {
		l.finished[ledgerEntry{step, order}] = true
	}
}

func (l *ledger) writtenSoFar() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.written)
}

func (l *ledger) unfinished(step string, orders []string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(orders, func(order string) bool { return l.finished[ledgerEntry{step, order}] })
}

// write writes orders until stop ends: plainly, in transactions that commit, and in some that abort.
func (l *ledger) write(stop context.Context, t *idleTest, client *mq.Client) {
	plain := harness.Must(client.NewProducer(mq.ProducerConfig{}))
	transactional := harness.Must(client.NewProducer(mq.ProducerConfig{TransactionalID: "shop"}))
	for n := 0; retry.Sleep(stop, time.Duration(l.intN(400))*time.Millisecond) == nil; n++ {
		r := &mq.Record{Topic: "orders", Key: fmt.Append(nil, n)}
		var err error
		if l.intN(2) == 0 {
			err = plain.SendSync(t.ctx, r)
		} else {
			err = transactional.Transact(t.ctx, func(tx *mq.Transaction) error {
				return errors.Join(tx.Send(r), transactional.Flush(t.ctx), l.attempt(t.ctx))
			})
		}
		if err == nil {
			l.mu.Lock()
			l.written = append(l.written, string(r.Key))
			l.mu.Unlock()
		}
	}
}

var retryForEver = mq.HandleConfig{DeliveriesMax: -1}

func (l *ledger) bill(t *idleTest, c *mq.Consumer, jobs *mq.Queue) {
	_ = c.Handle(t.ctx, retryForEver, func(ctx context.Context, r *mq.Record) error {
		return l.step(ctx, "billing", r.Key, func() error { return jobs.Send(ctx, &mq.Message{Key: r.Key}) })
	})
}

// billInTransactions is bill with transactions, of which some abort after their handlers have succeeded.
func (l *ledger) billInTransactions(t *idleTest, c *mq.Consumer, jobs *mq.Queue) {
	p := harness.Must(t.client.NewProducer(mq.ProducerConfig{TransactionalID: fmt.Sprint("billing-", l.intN(1<<30))}))
	for err := error(nil); !errors.Is(err, mq.ErrClosed) && t.ctx.Err() == nil; {
		err = p.Transact(t.ctx, func(tx *mq.Transaction) error {
			var orders []string
			err := tx.Handle(c, retryForEver, func(ctx context.Context, r *mq.Record) error {
				if err := l.attempt(ctx); err != nil {
					return err
				}
				orders = append(orders, string(r.Key))
				return jobs.SendIn(tx, &mq.Message{Key: r.Key, DeliverAt: time.Now()})
			})
			if err := errors.Join(err, l.attempt(t.ctx)); err != nil {
				return err
			}
			l.finish("billing", orders...)
			return nil
		})
	}
}

const ledgerPartitions = 4

// ownedBy returns the orders in a member's partitions. Any other partition must belong to a second member.
func ownedBy(t *idleTest, member *mq.Consumer, orders []string) []string {
	owned := member.Assignment()
	require.NotEmpty(t, owned)
	if len(owned) < ledgerPartitions {
		require.Len(t, harness.Must(t.client.DescribeGroup(t.ctx, "billing")).Members, 2)
	}
	return slices.DeleteFunc(orders, func(order string) bool {
		partition := mq.DefaultPartitioner(&mq.Record{Key: []byte(order)}, ledgerPartitions, 0)
		return !slices.Contains(owned, mq.TopicPartition{Topic: "orders", Partition: partition})
	})
}

// Neither call returns early or hangs, while handlers fail, members come and go, and brokers die.
func TestSyncAndShutdownWhenIdleAgreeWithALedger(t *testing.T) {
	for _, seed := range sim.Seeds(t, "0-9", "0-4") {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) { runLedger(t, c, seed) })
		})
	}
}

func runLedger(t *idleTest, c *mqtest.Cluster, seed uint64) {
	l := &ledger{rng: rand.New(rand.NewPCG(seed, 0)), finished: map[ledgerEntry]bool{}}
	t.topic("orders", ledgerPartitions)
	t.topic("receipts", 2)
	jobs := t.queue(mq.JobQueue("mail"))
	require.NoError(t, jobs.Declare(t.ctx))
	receipts := harness.Must(t.client.NewProducer(mq.ProducerConfig{}))
	go jobs.Receive(t.ctx, func(ctx context.Context, m *mq.Message) error {
		return l.step(ctx, "mail", m.Key, func() error { return receipts.Send(ctx, &mq.Record{Topic: "receipts", Key: m.Key}, nil) })
	})
	go t.consumer("", "receipts").Handle(t.ctx, retryForEver, func(ctx context.Context, r *mq.Record) error {
		return l.step(ctx, "archive", r.Key, func() error { return nil })
	})

	way := []struct {
		group    string
		protocol mq.GroupProtocol
		bill     func(*idleTest, *mq.Consumer, *mq.Queue)
	}{
		{"", mq.GroupProtocolAuto, l.bill},
		{"billing", mq.GroupProtocolClassic, l.bill},
		{"billing", mq.GroupProtocolConsumer, l.bill},
		{"billing", mq.GroupProtocolClassic, l.billInTransactions},
		{"billing", mq.GroupProtocolConsumer, l.billInTransactions},
	}[seed%5]
	var members []*mq.Consumer // two at most, so that no partition moves to a member whose Sync has returned
	rebalance := func() {
		if len(members) == 2 {
			_ = members[0].Shutdown(t.ctx)
			members = members[1:]
		} else if len(members) == 0 || way.group != "" {
			cfg := mq.ConsumerConfig{Group: way.group, GroupProtocol: way.protocol, Topics: []string{"orders"}, Isolation: mq.ReadCommitted}
			member := harness.Must(t.client.NewConsumer(cfg))
			members = append(members, member)
			go way.bill(t, member, jobs)
		}
	}

	writing, stopWriting := context.WithCancel(t.ctx)
	defer stopWriting()
	var writer sync.WaitGroup
	shop := c.Connect()
	writer.Go(func() { l.write(writing, t, shop) })
	for round := range 6 {
		require.NoError(t, retry.Sleep(t.ctx, 2*time.Second))
		rebalance()
		broker := int32(1 + l.intN(3))
		killed := round > 0 && l.intN(3) == 0
		if killed {
			c.Kill(broker)
		}

		written := l.writtenSoFar()
		for _, member := range members {
			require.NoError(t, t.within(2*time.Minute, member.Sync), "round %d", round)
		}
		unbilled := l.unfinished("billing", written)
		// A classic group stores a member's leaving only with the next assignment. If its coordinator dies before that,
		// the member keeps its partitions for a session.
		if killed && len(members) == 1 && way.protocol == mq.GroupProtocolClassic {
			require.Empty(t, ownedBy(t, members[0], slices.Clone(unbilled)), "round %d", round)

			// That session has to end before the next member joins, which would be the third.
			testwait.Within(t, time.Minute, "one member has all partitions", func() bool { return len(members[0].Assignment()) == ledgerPartitions })
			require.NoError(t, t.within(2*time.Minute, members[0].Sync), "round %d", round)
			unbilled = l.unfinished("billing", unbilled)
		}
		require.Empty(t, unbilled, "round %d", round)
		if killed {
			c.Restart(broker)
			c.WaitInSync("orders", 0, 3)
		}
	}

	stopWriting()
	writer.Wait()
	rebalance()
	require.NoError(t, t.within(10*time.Minute, t.client.ShutdownWhenIdle))
	require.NotEmpty(t, l.writtenSoFar())
	require.Empty(t, l.unfinished("archive", l.writtenSoFar()))
}

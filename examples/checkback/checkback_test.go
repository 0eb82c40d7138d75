package checkback

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

const checkAfter = 5 * time.Second

// database is the table of outcomes, with one row: the first insert wins.
type database struct {
	insert    sync.Once
	committed bool
	checks    atomic.Int32
}

func (d *database) store(committed bool) bool {
	d.insert.Do(func() { d.committed = committed })
	return d.committed
}

// process is one life of a service with its broker inside. A step lies before and after each write to the bus or the
// database. At the fatal step the broker loses power, and the process reaches neither of them again.
type process struct {
	*Sender
	ctx       context.Context
	die       context.CancelFunc
	cluster   *mqtest.Cluster
	client    *mq.Client
	db        *database
	stepsLeft atomic.Int32
}

func startProcess(t *testing.T, cluster *mqtest.Cluster, db *database, fatalStep int32) *process {
	p := &process{cluster: cluster, db: db}
	p.ctx, p.die = context.WithTimeout(t.Context(), 3*checkAfter)
	p.stepsLeft.Store(fatalStep)
	require.NoError(t, cluster.Cluster.Restart(t.Context(), 1))

	var err error
	p.client, err = cluster.Cluster.ConnectWith(p.ctx, mq.ClientConfig{OnSend: func(context.Context, *mq.Operation) func(error) {
		p.step()
		return func(error) { p.step() }
	}})
	require.NoError(t, err)
	p.Sender, err = NewSender(p.client, "paid", checkAfter)
	require.NoError(t, err)
	return p
}

func (p *process) step() {
	if p.stepsLeft.Add(-1) == 0 {
		p.cluster.Kill(1)
		p.die()
	}
}

func (p *process) store(committed bool) (bool, error) {
	p.step()
	if err := p.ctx.Err(); err != nil {
		return false, err
	}
	defer p.step()
	return p.db.store(committed), nil
}

func (p *process) commit() error {
	if committed, _ := p.store(true); !committed {
		return errors.New("rolled back")
	}
	return nil
}

func (p *process) decide(context.Context, string) (bool, error) {
	p.db.checks.Add(1)
	return p.store(false)
}

// finish runs the checks and a receiver for the rest of the process's life, and counts the messages.
func (p *process) finish(t *testing.T) (messages int) {
	checked := make(chan error)
	go func() { checked <- p.RunChecks(p.ctx, p.decide) }()
	require.NoError(t, p.Messages.Receive(p.ctx, func(context.Context, *mq.Message) error {
		messages++
		return nil
	}))
	require.NoError(t, <-checked)
	return messages
}

func TestKilledAtEveryStep(t *testing.T) {
	const senderSteps, checkerSteps, stepAfterCommit = 6, 4, 4
	for senderDies := int32(1); senderDies <= senderSteps; senderDies++ {
		for checkerDies := int32(1); checkerDies <= checkerSteps; checkerDies++ {
			synctest.Test(t, func(t *testing.T) {
				cluster, db := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1}), new(database)
				sender := startProcess(t, cluster, db, senderDies)
				_ = sender.Send(sender.ctx, "order-1", nil, sender.commit)
				require.ErrorIs(t, sender.ctx.Err(), context.Canceled, "the sender has died")
				require.NoError(t, sender.client.Close())

				checker := startProcess(t, cluster, db, checkerDies)
				require.NoError(t, checker.RunChecks(checker.ctx, checker.decide))
				require.NoError(t, checker.client.Close())

				want := 0
				if senderDies >= stepAfterCommit {
					want = 1
				}
				require.Equal(t, want, startProcess(t, cluster, db, 0).finish(t), "steps %d and %d", senderDies, checkerDies)
				require.Equal(t, want == 1, db.committed)
			})
		}
	}
}

func TestSenderThatLivesNeedsNoCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startProcess(t, mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1}), new(database), 0)
		require.NoError(t, p.Send(p.ctx, "order-1", nil, p.commit))
		require.Equal(t, 1, p.finish(t))
		require.Zero(t, p.db.checks.Load())
	})
}

func TestCheckRollsBackASlowSender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startProcess(t, mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1}), new(database), 0)
		sent := make(chan error)
		go func() {
			sent <- p.Send(p.ctx, "order-1", nil, func() error {
				testwait.Sleep(2 * checkAfter)
				return p.commit()
			})
		}()
		require.Zero(t, p.finish(t))
		require.ErrorContains(t, <-sent, "rolled back")
	})
}

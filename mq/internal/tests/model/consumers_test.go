//go:build integration

package model_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// This file has the model of a consumer group whose members are stopped in mid-record. A seed chooses a series of
// deployments. Each is a process that reads in one of the manual's ways, until its stop comes during some record's
// work. The world notes what work has finished, and what the group has committed after each one. The model promises:
//
//  1. No commit covers a record whose work has not finished. So no record is skipped.
//  2. No record whose work has finished is repeated, since every stop is orderly.
//
//	go test -tags integration ./mq/internal/tests/model -run 'TestStoppedConsumers$' -seeds 1-1000

const (
	consumedPartitions  = 3
	recordsPerPartition = 12
)

// consumerLoop is a way to read and to commit.
type consumerLoop string

const (
	commitsOnExit      consumerLoop = "Commit after the loop"
	commitsAfterReturn consumerLoop = "a deferred Commit"
	commitsInBody      consumerLoop = "Commit before each record, and after the loop"
	commitsEachRecord  consumerLoop = "CommitRecords in the body"
	commitsBatch       consumerLoop = "CommitRecords after the loop"
	commitsOnTimer     consumerLoop = "AutoCommitInterval"
	loopsAgain         consumerLoop = "a second loop, and then Commit"
	usesHandle         consumerLoop = "Handle"
)

var consumerLoops = []consumerLoop{
	commitsOnExit, commitsAfterReturn, commitsInBody, commitsEachRecord, commitsBatch, commitsOnTimer, loopsAgain, usesHandle,
}

// consumerStop is what ends a deployment.
type consumerStop string

const (
	byCancellation consumerStop = "cancellation"
	byShutdown     consumerStop = "Shutdown"
	byDeadline     consumerStop = "deadline"
	neverStopped   consumerStop = "the last record"
)

// consumerPlan is what a seed chooses for one deployment.
type consumerPlan struct {
	loop     consumerLoop
	protocol mq.GroupProtocol
	stop     consumerStop
	after    int  // the stop comes when the work of so many records has finished
	finishes bool // the work during which it comes ignores the stop
}

func generateConsumerPlans(seed uint64) (all []consumerPlan) {
	rng := rand.New(rand.NewPCG(seed, 0))
	for range 5 {
		d := consumerPlan{
			loop:     consumerLoops[rng.IntN(len(consumerLoops))],
			protocol: []mq.GroupProtocol{mq.GroupProtocolClassic, mq.GroupProtocolConsumer}[rng.IntN(2)],
			stop:     []consumerStop{byCancellation, byShutdown, byDeadline}[rng.IntN(3)],
			after:    rng.IntN(6),
			finishes: rng.IntN(4) == 0,
		}
		if d.stop == byDeadline { // in a loop's first record, a deadline is an error
			d.after = max(d.after, 1)
		}
		all = append(all, d)
	}
	return append(all, consumerPlan{loop: commitsOnExit, stop: neverStopped})
}

// consumerFacts is what the world has seen of one deployment.
type consumerFacts struct {
	finished  []*mq.Record
	committed map[mq.TopicPartition]mq.CommittedOffset
}

// checkConsumers returns the first fact that the promises forbid, or nil. It never calls the product.
func checkConsumers(all []consumerFacts) error {
	var next [consumedPartitions]int64 // each partition's first record whose work has not finished
	for i, facts := range all {
		for _, r := range facts.finished {
			if r.Offset != next[r.Partition] {
				return fmt.Errorf("deployment %d has finished offset %d of partition %d, where %d is next", i, r.Offset, r.Partition, next[r.Partition])
			}
			next[r.Partition]++
		}
		for tp, o := range facts.committed {
			if o.Offset > next[tp.Partition] {
				return fmt.Errorf("deployment %d has skipped a record: its commit covers offset %d of %s", i, next[tp.Partition], tp)
			}
		}
	}
	if i := slices.IndexFunc(next[:], func(offset int64) bool { return offset != recordsPerPartition }); i >= 0 {
		return fmt.Errorf("offset %d of partition %d was never handled", next[i], i)
	}
	return nil
}

// consumerProcess is a running deployment.
type consumerProcess struct {
	consumerPlan
	client   *mq.Client
	consumer *mq.Consumer
	cancel   context.CancelFunc // ends the loop's context
	stopping chan struct{}      // closed to ask for Shutdown
	left     int                // the records whose work has yet to finish
	finished []*mq.Record
}

var errWorkCutShort = errors.New("the work was cut short")

// work is the program's work on a record. During one of them the stop comes.
func (d *consumerProcess) work(ctx context.Context, r *mq.Record) error {
	testwait.Sleep(300 * time.Millisecond)
	if d.stop != neverStopped && len(d.finished) == d.after {
		d.awaitStop(ctx)
		if !d.finishes {
			return errWorkCutShort
		}
	}

	d.finished = append(d.finished, r)
	if len(d.finished) == d.left {
		d.cancel()
	}
	return nil
}

func (d *consumerProcess) awaitStop(ctx context.Context) {
	switch d.stop {
	case byShutdown:
		close(d.stopping)
		<-d.client.Stopping()
	case byCancellation:
		d.cancel()
	default:
		<-ctx.Done()
	}
}

// consume is the program. ctx is that of its loop, and its last commit has another.
func (d *consumerProcess) consume(ctx context.Context) (err error) {
	c := d.consumer
	onExit := context.WithoutCancel(ctx)
	if d.loop == usesHandle {
		return c.Handle(ctx, mq.HandleConfig{}, d.work)
	}
	if d.loop == commitsAfterReturn {
		defer func() { err = errors.Join(err, c.Commit(onExit)) }()
	}

	for r, err := range c.Records(ctx) {
		if err == nil && d.loop == commitsInBody {
			err = c.Commit(onExit)
		}
		if err != nil {
			return err
		}
		if d.work(ctx, r) != nil {
			if d.loop == commitsAfterReturn {
				return nil
			}
			break
		}
		if d.loop == commitsEachRecord {
			if err := c.CommitRecords(onExit, r); err != nil {
				return err
			}
		}
	}

	switch d.loop {
	case commitsBatch:
		return c.CommitRecords(onExit, d.finished...)
	case loopsAgain: // a new loop must not count the record at which the last one was left
		for range c.Records(ctx) {
			break
		}
		return c.Commit(onExit)
	case commitsOnExit, commitsInBody:
		return c.Commit(onExit)
	}
	return nil
}

// runConsumer runs a process from its start to its end. left is how many records have yet to be handled.
func runConsumer(t *testing.T, cluster *mqtest.Cluster, plan consumerPlan, left int) consumerFacts {
	cfg := mq.ConsumerConfig{Group: "g", Topics: []string{"t"}, GroupProtocol: plan.protocol}
	if plan.loop == commitsOnTimer {
		cfg.AutoCommitInterval = time.Second
	}
	d := &consumerProcess{consumerPlan: plan, client: cluster.Connect(), stopping: make(chan struct{}), left: left}
	var err error
	d.consumer, err = d.client.NewConsumer(cfg)
	require.NoError(t, err)

	returned := make(chan struct{})
	d.client.Go(func(ctx context.Context) error {
		defer close(returned)
		ctx, d.cancel = context.WithTimeout(ctx, time.Minute) // also ends the last deployment if it lacks a record
		defer d.cancel()
		return d.consume(ctx)
	})
	select {
	case <-returned:
	case <-d.stopping:
	}
	require.NoError(t, d.client.Shutdown(t.Context()))

	committed, err := cluster.Connect().CommittedOffsets(t.Context(), cfg.Group)
	require.NoError(t, err)
	return consumerFacts{d.finished, committed}
}

func TestStoppedConsumers(t *testing.T) {
	t.Parallel()
	for _, seed := range sim.Seeds(t, "1-40", "1-10") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Logger: slog.New(slog.DiscardHandler)})
				cluster.CreateTopic("t", consumedPartitions)
				fillPartitions(t, cluster.Connect())

				plans := generateConsumerPlans(seed)
				left := consumedPartitions * recordsPerPartition
				var facts []consumerFacts
				for _, d := range plans {
					facts = append(facts, runConsumer(t, cluster, d, left))
					left -= len(facts[len(facts)-1].finished)
				}
				require.NoError(t, checkConsumers(facts), "%+v", plans)
			})
		})
	}
}

func fillPartitions(t *testing.T, client *mq.Client) {
	producer, err := client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
	require.NoError(t, err)
	for i := range int32(consumedPartitions * recordsPerPartition) {
		require.NoError(t, producer.SendSync(t.Context(), &mq.Record{Topic: "t", Partition: i % consumedPartitions}))
	}
	require.NoError(t, producer.Close())
}

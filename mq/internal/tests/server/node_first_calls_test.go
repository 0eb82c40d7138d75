//go:build integration

package server_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/amqp"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtt"
	"github.com/vivarium-go/vivarium/mq/periodic"
	"github.com/vivarium-go/vivarium/mq/results"
	"github.com/vivarium-go/vivarium/mq/stomp"
	"github.com/vivarium-go/vivarium/mq/table"
)

// A service that exits after an error would take the cluster's majority with it.
func TestNoFirstCallGivesUpWhileTheThirdNodeIsAwaited(t *testing.T) {
	for _, gap := range []time.Duration{0, 12 * time.Second} {
		t.Run(gap.String(), func(t *testing.T) {
			withService(t, 1, func(s *service) {
				s.Start(allNodes...)
				s.awaitReady(allNodes...)
				setup := harness.Must(s.Nodes[1].Connect(s.Ctx))
				require.NoError(s, setup.CreateTopics(s.Ctx, mq.TopicSpec{Name: "events", Partitions: 3}, mq.TopicSpec{Name: "relayed"}))
				require.NoError(s, harness.Must(setup.NewProducer(mq.ProducerConfig{})).SendSync(s.Ctx, &mq.Record{Topic: "events"}))
				require.NoError(s, setup.CommitOffsets(s.Ctx, "reset", map[mq.TopicPartition]mq.CommittedOffset{eventsPartition: {}}))
				require.NoError(s, setup.Close())
				s.makeFirstCalls()
				s.Kill(allNodes...)

				// The default wait outlasts a RequestTimeout only on some days.
				s.Config.Broker.Properties = map[string]string{"replica.comparison.timeout.ms": "15000"}
				s.Network.Delay("a", "b", 100*time.Millisecond)
				s.Network.Delay("b", "a", 100*time.Millisecond)
				var second sync.WaitGroup
				second.Go(func() {
					testwait.Sleep(gap)
					assert.NoError(s, s.TryAll(time.Minute, 2))
				})
				s.Start(1)
				s.makeFirstCalls()
				second.Wait()
			})
		})
	}
}

// firstCaller is a process that has just connected.
type firstCaller struct {
	*mq.Client
	ctx     context.Context
	node    *mq.Node
	network mq.Network
	jobs    *mq.Queue
}

// makeFirstCalls makes all of firstCalls at once, each on a new client of node 1.
func (s *service) makeFirstCalls() {
	ctx, cancel := context.WithTimeout(s.Ctx, 2*time.Minute)
	defer cancel()
	var calls sync.WaitGroup
	for name, call := range firstCalls {
		calls.Go(func() {
			client, err := s.Nodes[1].Connect(ctx)
			if !assert.NoError(s, err, name) {
				return
			}
			defer client.Close()
			jobs := harness.Must(client.NewQueue(mq.JobQueue("jobs")))
			assert.NoError(s, errors.Join(call(firstCaller{client, ctx, s.Nodes[1], s.Network, jobs}), ctx.Err()), name)
		})
	}
	calls.Wait()
}

func errorOf[T any](_ T, err error) error { return err }

func closed[T io.Closer](opened T, err error) error {
	if err != nil {
		return err
	}
	return opened.Close()
}

// firstError returns the error of a sequence's first element.
func firstError[T any](all iter.Seq2[T, error]) error {
	for _, err := range all {
		return err
	}
	return nil
}

// withQueue declares a queue first. The calls that manage it refuse an unknown one.
func withQueue(name string, call func(firstCaller) error) func(firstCaller) error {
	return func(c firstCaller) error {
		c.jobs = harness.Must(c.NewQueue(mq.JobQueue(name)))
		if _, err := c.DescribeTopic(c.ctx, name); err != nil { // only in the first life
			if err := errors.Join(c.jobs.Declare(c.ctx), c.jobs.Send(c.ctx, &mq.Message{ID: "7", Delay: time.Hour})); err != nil {
				return err
			}
		}
		return call(c)
	}
}

var eventsPartition = mq.TopicPartition{Topic: "events"}

var firstCalls = map[string]func(firstCaller) error{
	"results.Open": func(c firstCaller) error { return closed(results.Open[int, int](c.ctx, c.Client, c.jobs, time.Hour)) },
	"table.Open": func(c firstCaller) error {
		rows, err := table.Open(c.ctx, c.Client, table.Config[int]{Topic: "rows"})
		if err != nil {
			return err
		}
		return errors.Join(rows.Put(c.ctx, "a", 1), rows.Close())
	},
	"periodic.Run": func(c firstCaller) error {
		ticks := harness.Must(c.NewQueue(mq.JobQueue("ticks")))
		ctx, cancel := context.WithTimeout(c.ctx, 40*time.Second)
		defer cancel()
		return periodic.Run(ctx, c.Client, ticks, periodic.Config{Name: "report", Every: 10 * time.Second})
	},

	"Declare":      func(c firstCaller) error { return c.jobs.Declare(c.ctx) },
	"Send":         func(c firstCaller) error { return c.jobs.Send(c.ctx, &mq.Message{}) },
	"Send delayed": func(c firstCaller) error { return c.jobs.Send(c.ctx, &mq.Message{Delay: time.Second}) },
	"Send to a new queue": func(c firstCaller) error {
		return harness.Must(c.NewQueue(mq.JobQueue(fmt.Sprint("new-", time.Now().Unix())))).Send(c.ctx, &mq.Message{})
	},
	"Messages": func(c firstCaller) error { return firstError(c.jobs.Messages(c.ctx)) },
	"Queues":   func(c firstCaller) error { return errorOf(c.Queues(c.ctx)) },
	"Info":     withQueue("counted", func(c firstCaller) error { return errorOf(c.jobs.Info(c.ctx)) }),
	"Find":     withQueue("found", func(c firstCaller) error { return firstError(c.jobs.Find(c.ctx, "7")) }),
	"Delayed":  withQueue("listed", func(c firstCaller) error { return firstError(c.jobs.Delayed(c.ctx)) }),
	"Cancel": withQueue("cancelled", func(c firstCaller) error {
		return errors.Join(errorOf(c.jobs.Cancel(c.ctx, "7")), c.jobs.Send(c.ctx, &mq.Message{ID: "7", Delay: time.Hour}))
	}),
	"CancelKey":   withQueue("erased", func(c firstCaller) error { return errorOf(c.jobs.CancelKey(c.ctx, "ann")) }),
	"Pause":       withQueue("paused", func(c firstCaller) error { return c.jobs.Pause(c.ctx) }),
	"Purge":       withQueue("purged", func(c firstCaller) error { return errorOf(c.jobs.Purge(c.ctx)) }),
	"Redrive":     withQueue("redriven", func(c firstCaller) error { return errorOf(c.jobs.Redrive(c.ctx)) }),
	"DeadLetters": withQueue("dead", func(c firstCaller) error { return firstError(c.jobs.DeadLetters(c.ctx)) }),
	"WaitIdle":    withQueue("idle", func(c firstCaller) error { return c.WaitIdle(c.ctx) }),
	"OpenRelay":   func(c firstCaller) error { return closed(c.OpenRelay(c.ctx, "relayed")) },

	"SendSync": func(c firstCaller) error {
		return harness.Must(c.NewProducer(mq.ProducerConfig{})).SendSync(c.ctx, &mq.Record{Topic: "events"})
	},
	"Transact": func(c firstCaller) error {
		p := harness.Must(c.NewProducer(mq.ProducerConfig{TransactionalID: "billing"}))
		return p.Transact(c.ctx, func(tx *mq.Transaction) error { return tx.Send(&mq.Record{Topic: "events"}) })
	},
	"Records of a group": func(c firstCaller) error {
		return firstError(harness.Must(c.NewConsumer(mq.ConsumerConfig{Group: "audit", Topics: []string{"events"}})).Records(c.ctx))
	},
	"NewConsumer at the end": func(c firstCaller) error {
		return closed(c.NewConsumer(mq.ConsumerConfig{Partitions: map[mq.TopicPartition]int64{eventsPartition: mq.OffsetLatest}}))
	},
	"Read":        func(c firstCaller) error { return firstError(c.Read(c.ctx, "events", mq.AtStart(), mq.AtEnd())) },
	"ListOffsets": func(c firstCaller) error { return errorOf(c.ListOffsets(c.ctx, "events", mq.OffsetLatest)) },
	"ListGroups":  func(c firstCaller) error { return errorOf(c.ListGroups(c.ctx)) },
	"CommitOffsets": func(c firstCaller) error {
		return c.CommitOffsets(c.ctx, "committed", map[mq.TopicPartition]mq.CommittedOffset{eventsPartition: {}})
	},
	"GroupLag":   func(c firstCaller) error { return errorOf(c.GroupLag(c.ctx, "lagging", "events")) },
	"ResetGroup": func(c firstCaller) error { return c.ResetGroup(c.ctx, "reset", "events", mq.AtStart()) },

	"backup.Write": func(c firstCaller) error { return errorOf(backup.Write(c.ctx, c.Client, io.Discard, backup.Config{})) },
	"mqtt.Start": func(c firstCaller) error {
		return closed(mqtt.Start(c.ctx, mqtt.Config{Node: c.node, Network: c.network, Address: "a:1883"}))
	},
	"amqp.Start": func(c firstCaller) error {
		return closed(amqp.Start(c.ctx, amqp.Config{Node: c.node, Network: c.network, Address: "a:5672"}))
	},
	"stomp.Start": func(c firstCaller) error {
		return closed(stomp.Start(c.ctx, stomp.Config{Node: c.node, Network: c.network, Address: "a:61613"}))
	},
}

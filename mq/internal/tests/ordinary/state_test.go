//go:build integration

package ordinary_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/table"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

// Table.Process counts the deposits of each account, and commits a receipt with each. A unit is done when a group has
// read its receipt.
func deposits() load {
	const accounts = 100
	return load{
		name: "Table.Process",
		prepare: func(d *day, client *mq.Client) {
			topics := []mq.TopicSpec{{Name: "deposits", Partitions: 6}, {Name: "receipts", Partitions: 3}, {Name: "dead", Partitions: 1}}
			require.NoError(d, client.CreateTopics(d.Context(), topics...))
		},
		serve: func(d *day, p *process) func(unit) error {
			counts := must(table.Open(d.Context(), p.client, table.Config[int]{Topic: "counts"}))(d)
			cfg := table.ProcessConfig{Input: "deposits", DeadLetters: "dead"}
			d.run(func() error {
				return counts.Process(d.Context(), cfg, func(tx *mq.Transaction, r *mq.Record, count *int) error {
					*count++
					return tx.Send(&mq.Record{Topic: "receipts", Key: r.Key, Value: r.Value})
				})
			})

			receipts := must(p.client.NewConsumer(mq.ConsumerConfig{Group: "mail", Topics: []string{"receipts"}, Isolation: mq.ReadCommitted}))(d)
			d.run(func() error {
				return receipts.Handle(d.Context(), mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error {
					d.done(r.Value)
					return nil
				})
			})

			producer := must(p.client.NewProducer(mq.ProducerConfig{}))(d)
			return func(u unit) error {
				return producer.SendSync(d.Context(), &mq.Record{Topic: "deposits", Key: fmt.Append(nil, u.number()%accounts), Value: u})
			}
		},
		offer: func(d *day) { d.offerSteadily(20, 20*time.Second, jobBytes) },
	}
}

// One process leads, and writes a price each second. A request passes a rate limiter that has slots to spare, and reads
// the price from its process's cache.
func leaderCacheAndLimiter() load {
	var leaders, terms atomic.Int32
	lead := func(leading context.Context, client *zk.Client, _ *recipes.Grant) error {
		terms.Add(1)
		leaders.Add(1)
		defer leaders.Add(-1)
		for leading.Err() == nil {
			_, _ = client.Set(leading, "/prices/tea", []byte(time.Now().Format(time.RFC3339)), zk.AnyVersion) // the next one may work
			testwait.Sleep(time.Second)
		}
		return nil
	}

	return load{
		name: "a leader, a cache and a limiter",
		serve: func(d *day, p *process) func(unit) error {
			session := recipes.NewSharedSession(p.connectZookeeper)
			require.NoError(d, must(session.Client(d.Context()))(d).EnsurePath(d.Context(), "/prices/tea"))
			prices := recipes.NewLastingCache(session, "/prices")
			require.NoError(d, prices.Start(d.Context()))

			campaign, resign := context.WithCancel(d.Context())
			resigned := make(chan struct{})
			d.background.Go(func() {
				defer close(resigned)
				_ = recipes.NewLeaderSelector(p.connectZookeeper, "/pricer").Run(campaign, lead) // ends with its context
			})
			p.beforeStop = append(p.beforeStop, func() {
				resign()
				<-resigned
				prices.Close()
				session.Close()
			})

			limit := recipes.NewRateLimiter(session, "/limit", time.Second/50)
			return func(u unit) error {
				if err := limit.Wait(d.Context()); err != nil {
					return err
				}
				tea, _ := prices.Node("/prices/tea")
				written, err := time.Parse(time.RFC3339, string(tea.Data))
				if err == nil && time.Since(written) < 10*time.Second {
					d.done(u)
				}
				return err
			}
		},
		offer: func(d *day) { d.offerSteadily(10, 30*time.Second, 0) },
		check: func(d *day) {
			require.EqualValues(d, 1, leaders.Load())
			require.LessOrEqual(d, int(terms.Load()), 1+len(d.processes), "a leader stays until its process stops")
		},
	}
}

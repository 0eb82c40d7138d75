//go:build integration

package open_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// This file tests consumers that feed a database: outages, batches, and what a run reports of a group's own loop.

var (
	errDatabaseAway = errors.New("the database refuses connections")
	errFenced       = errors.New("the database holds another position")
)

// database counts how often each value was stored, and keeps positions beside the counts.
type database struct {
	away atomic.Bool

	mu        sync.Mutex
	counts    map[string]int
	positions map[string]string
	batches   []int // their sizes
}

func newDatabase() *database {
	return &database{counts: map[string]int{}, positions: map[string]string{}}
}

// add is a transaction without a position.
func (db *database) add(_ context.Context, batch []*mq.Record) error {
	return db.transact(mq.PositionUpdate{}, batch)
}

// addOnce is a transaction with a position.
func (db *database) addOnce(ctx context.Context, batch []*mq.Record) error {
	update, err := mq.Checkpoint(ctx)
	if err != nil {
		return err
	}
	return db.transact(update, batch)
}

func (db *database) transact(update mq.PositionUpdate, batch []*mq.Record) error {
	if db.away.Load() {
		return errDatabaseAway
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	if db.positions[update.Key] != update.Old {
		return errFenced
	}
	db.positions[update.Key] = update.New
	db.batches = append(db.batches, len(batch))
	for _, r := range batch {
		db.counts[string(r.Value)]++
	}
	return nil
}

func (db *database) position(_ context.Context, key string) (string, error) {
	if db.away.Load() {
		return "", errDatabaseAway
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	return db.positions[key], nil
}

func (db *database) edit(fn func()) {
	db.mu.Lock()
	defer db.mu.Unlock()
	fn()
}

// requireOnce checks that the database has the values 0 to n-1, once each.
func (db *database) requireOnce(t testing.TB, n int) {
	t.Helper()
	db.requireRange(t, 0, n)
}

func (db *database) requireRange(t testing.TB, from, to int) {
	t.Helper()
	want := map[string]int{}
	for i := from; i < to; i++ {
		want[fmt.Sprint(i)] = 1
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	require.Equal(t, want, db.counts)
}

// numbers sends the values from..to-1 to the topic orders.
func (t *idleTest) numbers(from, to int) {
	p := harness.Must(t.client.NewProducer(mq.ProducerConfig{Linger: time.Second})) // so that they form one record batch
	defer p.Close()
	for i := from; i < to; i++ {
		r := &mq.Record{Topic: "orders", Key: fmt.Append(nil, i), Value: fmt.Append(nil, i)}
		require.NoError(t, p.Send(t.ctx, r, nil))
	}
	require.NoError(t, p.Flush(t.ctx))
}

func (t *idleTest) sink(consumer *mq.Consumer, cfg mq.HandleConfig, store func(context.Context, []*mq.Record) error) *mq.Consumer {
	t.client.Go(func(ctx context.Context) error { return consumer.HandleBatch(ctx, cfg, store) })
	return consumer
}

func singly(store func(context.Context, []*mq.Record) error) func(context.Context, *mq.Record) error {
	return func(ctx context.Context, r *mq.Record) error { return store(ctx, []*mq.Record{r}) }
}

func TestServiceOutlastsAnOutageOfItsDatabase(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("orders", 2)
		one, many := newDatabase(), newDatabase()
		one.away.Store(true)
		many.away.Store(true)
		consumer := t.consumer("one", "orders")
		t.client.Go(func(ctx context.Context) error { return consumer.Handle(ctx, mq.HandleConfig{}, singly(one.add)) })
		t.sink(t.consumer("many", "orders"), mq.HandleConfig{}, many.add)

		require.NoError(t, t.client.Run(t.ctx, func(ctx context.Context) error {
			t.numbers(0, 100)
			began := time.Now()
			require.ErrorIs(t, consumer.Sync(ctx), errDatabaseAway)
			require.Equal(t, 15*time.Second, time.Since(began).Truncate(time.Second), "the fifth failure")
			testwait.Sleep(10 * time.Minute)
			require.Regexp(t, `blocks its partition" group=one partition=orders/0 offset=0 since=2000-01-01T00:00:00.* err="the database refuses`, t.log.String())

			one.away.Store(false)
			many.away.Store(false)
			testwait.Sleep(31 * time.Second)
			one.requireOnce(t, 100)
			many.requireOnce(t, 100)
			return consumer.Sync(ctx)
		}))
	})
}

// The caller repairs the database during an attempt that is going to fail.
func TestSyncOutlastsAnAttemptFromBeforeItsCall(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("orders", 1)
		t.numbers(0, 1)
		running := make(chan struct{})
		calls := 0
		consumer := t.sink(t.consumer("billing", "orders"), mq.HandleConfig{}, func(context.Context, []*mq.Record) error {
			calls++
			if calls > 1 {
				return nil
			}
			close(running)
			testwait.Sleep(time.Second)
			return mq.Reject(nil)
		})
		<-running
		require.NoError(t, consumer.Sync(t.ctx))
	})
}

func TestRejectedRecordBlocksItsPartition(t *testing.T) {
	errInvalid := errors.New("no address")
	for name, c := range map[string]struct {
		skips bool
		want  error
	}{"to the end": {false, errInvalid}, "until a Seek": {true, nil}} {
		t.Run(name, func(t *testing.T) {
			inMemory(t, "file:"+t.TempDir(), func(t *idleTest) {
				t.topic("orders", 1)
				t.numbers(0, 3)
				consumer := t.consumer("billing", "orders")
				t.client.Go(func(ctx context.Context) error {
					return consumer.Handle(ctx, mq.HandleConfig{}, func(ctx context.Context, r *mq.Record) error {
						if r.Offset == 1 {
							return mq.Reject(errInvalid)
						}
						return t.work(ctx)
					})
				})
				require.ErrorIs(t, t.client.Run(t.ctx, func(ctx context.Context) error {
					require.ErrorIs(t, consumer.Sync(ctx), errInvalid)
					require.Equal(t, 1, t.log.Count("blocks its partition"))
					testwait.Sleep(2 * time.Minute)
					require.NoError(t, ctx.Err())
					require.EqualValues(t, 1, t.handled.Load())
					if c.skips {
						return consumer.Seek(orders0, 2)
					}
					return nil
				}), c.want)
			})
		})
	}
}

func TestFailingHandlerFailsACommandQuickly(t *testing.T) {
	bug := errors.New("no such column")
	for name, c := range map[string]struct {
		result error
		load   func(context.Context, string) (string, error)
		after  time.Duration
	}{
		"an error":     {result: bug, after: 16 * time.Second},
		"Reject":       {result: mq.Reject(bug), after: 2 * time.Second},
		"LoadPosition": {load: func(context.Context, string) (string, error) { return "", bug }, after: 35 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inMemory(t, "mem:", func(t *idleTest) {
				t.topic("orders", 2)
				t.numbers(0, 100)
				consumer := harness.Must(t.client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"orders"}, LoadPosition: c.load}))
				t.sink(consumer, mq.HandleConfig{}, func(context.Context, []*mq.Record) error { return c.result })
				began := time.Now()
				require.ErrorContains(t, t.client.RunUntilIdle(t.ctx, nil), bug.Error())
				require.Less(t, time.Since(began), c.after)
			})
		})
	}
}

func TestBadRecordOfABatchDiesAlone(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("orders", 1)
		t.numbers(0, 1200)
		db := newDatabase()
		var fixed atomic.Bool
		calls := 0
		isBad := func(r *mq.Record) bool { return string(r.Value) == "321" && !fixed.Load() }
		consumer := t.sink(t.consumer("billing", "orders"), mq.HandleConfig{DeadLetters: "dead"}, func(ctx context.Context, batch []*mq.Record) error {
			calls++
			if slices.ContainsFunc(batch, isBad) {
				return mq.Reject(nil)
			}
			return db.add(ctx, batch)
		})
		other := newDatabase()
		bystander := t.sink(t.consumer("audit", "orders"), mq.HandleConfig{}, other.add)

		began := time.Now()
		require.NoError(t, consumer.Sync(t.ctx))
		require.Less(t, time.Since(began), time.Second, "no backoff")
		require.Less(t, calls, 30)
		db.edit(func() {
			require.Len(t, db.counts, 1199)
			require.NotContains(t, db.counts, "321")
		})

		fixed.Store(true)
		letters := harness.Must(t.client.NewQueue(mq.QueueConfig{Name: "billing", Topic: "orders", DeadLetters: "dead"}))
		require.EqualValues(t, 1, harness.Must(letters.Redrive(t.ctx)))
		require.NoError(t, errors.Join(consumer.Sync(t.ctx), bystander.Sync(t.ctx)))
		db.requireOnce(t, 1200)
		other.requireOnce(t, 1200)
		require.Equal(t, []int{500, 500, 200}, other.batches)
	})
}

func TestVerdictsOfABatch(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("orders", 1)
		t.numbers(0, 8)
		consumer := t.consumer("billing", "orders")
		require.ErrorContains(t, consumer.Handle(t.ctx, mq.HandleConfig{BatchRecordsMax: 4}, t.event), "only for Consumer.HandleBatch")

		var calls []string
		began := time.Now()
		t.sink(consumer, mq.HandleConfig{BatchRecordsMax: 4, DeliveriesMax: 1}, func(_ context.Context, batch []*mq.Record) error {
			calls = append(calls, fmt.Sprintf("%d+%d at %v", batch[0].Offset, len(batch), time.Since(began).Round(time.Minute)))
			switch len(calls) {
			case 1:
				return mq.Postpone(time.Minute)
			case 2:
				return consumer.Rewind(batch[2])
			case 3:
				return mq.RetryAfter(time.Minute, nil)
			}
			return nil
		})
		require.NoError(t, consumer.Sync(t.ctx))
		require.Equal(t, 1, t.log.Count("a batch has failed"))
		require.Equal(t, []string{"0+4 at 0s", "0+4 at 1m0s", "0+4 at 1m0s", "0+2 at 2m0s", "2+4 at 2m0s", "6+2 at 2m0s"}, calls)
	})
}

// While one call runs, records arrive one by one, some of them in aborted transactions.
func TestWaitingRecordsFormOneBatch(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("orders", 1)
		db := newDatabase()
		release := make(chan struct{})
		consumer := t.sink(t.consumer("billing", "orders"), mq.HandleConfig{}, func(ctx context.Context, batch []*mq.Record) error {
			<-release
			return db.add(ctx, batch)
		})
		aborting := harness.TxnProducer(t.T, t.client)
		for i := range 21 {
			t.numbers(i, i+1)
			require.ErrorIs(t, aborting.Transact(t.ctx, func(tx *mq.Transaction) error {
				return errors.Join(tx.Send(&mq.Record{Topic: "orders", Value: []byte("aborted")}), aborting.Flush(t.ctx), errFenced)
			}), errFenced)
			testwait.Sleep(time.Second)
		}
		close(release)
		require.NoError(t, t.client.AwaitGroup(t.ctx, "billing", "orders"))
		require.NoError(t, consumer.Sync(t.ctx))
		db.requireOnce(t, 21)
		require.Len(t, db.batches, 2)
	})
}

func TestRunReportsWhatTheNextStartWouldRepeat(t *testing.T) {
	// A loop leaves at an offset, or else reads for a while.
	read := func(t *idleTest, leaveAt int64, then func(*mq.Consumer, *mq.Record) error) {
		consumer := t.consumer("billing", "orders")
		defer consumer.Close()
		ctx, cancel := context.WithTimeout(t.ctx, 5*time.Second)
		defer cancel()
		var last *mq.Record
		for r, err := range consumer.Records(ctx) {
			require.NoError(t, err)
			last = r
			if r.Offset == leaveAt {
				break
			}
		}
		require.NoError(t, then(consumer, last))
	}
	nothing := func(*mq.Consumer, *mq.Record) error { return nil }
	commit := func(c *mq.Consumer, r *mq.Record) error { return c.CommitRecords(context.Background(), r) }
	seek := func(c *mq.Consumer, _ *mq.Record) error { return c.Seek(orders0, 0) }
	const toTheEnd = -1

	for name, c := range map[string]struct {
		program func(*idleTest)
		want    string
	}{
		"a left record":            {func(t *idleTest) { read(t, 0, nothing) }, "orders/0 at offset 0 in group billing: the loop was left"},
		"that is committed":        {func(t *idleTest) { read(t, 0, commit) }, ""},
		"that a successor commits": {func(t *idleTest) { read(t, 1, nothing); read(t, toTheEnd, commit) }, ""},
		"no commit":                {func(t *idleTest) { read(t, toTheEnd, nothing) }, "group billing has finished records and never committed"},
		"but a Seek":               {func(t *idleTest) { read(t, toTheEnd, seek) }, ""},
		"but an earlier one":       {func(t *idleTest) { read(t, 0, commit); read(t, toTheEnd, nothing) }, ""},
	} {
		t.Run(name, func(t *testing.T) {
			inMemory(t, "file:"+t.TempDir(), func(t *idleTest) {
				t.topic("orders", 1)
				t.numbers(0, 3)
				err := t.client.Run(t.ctx, func(context.Context) error {
					c.program(t)
					return nil
				})
				if c.want == "" {
					require.NoError(t, err)
				} else {
					require.ErrorContains(t, err, c.want)
				}
			})
		})
	}
}

func TestLeftRecordIsReportedAfterARebalanceAndWithoutARun(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("orders", 1)
		t.numbers(0, 3)
		cfg := mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}, GroupProtocol: mq.GroupProtocolClassic}
		consumer := harness.Must(t.client.NewConsumer(cfg))
		for range consumer.Records(t.ctx) {
			break
		}
		harness.Must(t.client.NewConsumer(cfg))
		testwait.Sleep(5 * time.Second)
		require.NoError(t, errors.Join(consumer.Close(), consumer.Close()))
		require.Equal(t, 1, t.log.Count("closed with an unfinished record"))
	})
}

// A worker holds a record through a reset, and names it while the replay's records still wait for the workers.
func TestRecordFromBeforeAResetCommitsNothing(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("orders", 1)
		t.numbers(0, 10)
		consumer := t.consumer("billing", "orders")
		readTo := func(offset int64) (last *mq.Record) {
			ctx, stop := context.WithCancel(t.ctx)
			defer stop()
			for r, err := range consumer.Records(ctx) {
				require.NoError(t, err)
				last = r
				if r.Offset == offset {
					stop()
				}
			}
			return last
		}
		held := readTo(9)
		require.NoError(t, t.client.ResetGroup(t.ctx, "billing", "orders", mq.AtStart()))
		readTo(3)
		require.NoError(t, consumer.CommitRecords(t.ctx, held))
		require.EqualValues(t, 10, harness.Must(t.client.GroupLag(t.ctx, "billing", "orders"))[0])
	})
}

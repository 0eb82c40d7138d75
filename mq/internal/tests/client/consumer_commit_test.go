//go:build integration

package client_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// groupTest has the records 0 to 9 in the one partition of the topic "t", for the group "g".
type groupTest struct {
	*testing.T
	ctx     context.Context
	cluster *mqtest.Cluster
	client  *mq.Client
}

var onlyPartition = mq.TopicPartition{Topic: "t"}

func withGroupTest(t *testing.T, brokers int, fn func(t *groupTest)) {
	harness.InBubble(t, 2*time.Hour, func(ctx context.Context, t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: brokers, Servers: 1, Logger: slog.New(slog.DiscardHandler)})
		cluster.CreateTopic("t", 1)
		cluster.CreateTopic("out", 1)
		cluster.Produce("t", strings.Split("0123456789", "")...)
		fn(&groupTest{t, ctx, cluster, cluster.Connect()})
	})
}

func (t *groupTest) open(cfg mq.ConsumerConfig) *mq.Consumer {
	c, err := t.client.NewConsumer(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func (t *groupTest) member() *mq.Consumer {
	return t.open(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}})
}

func (t *groupTest) committed() int64 {
	offsets, err := t.cluster.Connect().CommittedOffsets(t.ctx, "g")
	require.NoError(t, err)
	return offsets[onlyPartition].Offset
}

// leaveAt ranges over the records, and leaves the loop at an offset, after it has called fn there.
func (t *groupTest) leaveAt(ctx context.Context, c *mq.Consumer, offset int64, fn func(r *mq.Record)) (got []*mq.Record) {
	for r, err := range c.Records(ctx) {
		require.NoError(t, err)
		got = append(got, r)
		if r.Offset == offset {
			fn(r)
			return got
		}
	}
	require.FailNow(t, "the loop has ended early")
	return nil
}

// firstError returns the error with which a loop begins.
func (t *groupTest) firstError(c *mq.Consumer) error {
	for _, err := range c.Records(t.ctx) {
		return err
	}
	return nil
}

// unannounced has a deadline, and does not end at it.
type unannounced struct {
	context.Context
	deadline time.Time
}

func (c unannounced) Deadline() (time.Time, bool) { return c.deadline, true }

// lateToPropagate ends before the contexts that derive from it do, as any context does for a moment.
type lateToPropagate struct {
	context.Context
	ended atomic.Bool
}

func (c *lateToPropagate) Err() error {
	if c.ended.Load() {
		return context.Canceled
	}
	return c.Context.Err()
}

func TestRecordThatAStopCutsShortIsRedelivered(t *testing.T) {
	// A way returns the loop's context, and what happens during the last body.
	type way func(t *groupTest) (context.Context, func())
	cancelled := func(t *groupTest) (context.Context, func()) { return context.WithCancel(t.ctx) }
	timedOut := func(t *groupTest) (context.Context, func()) {
		ctx, cancel := context.WithTimeout(t.ctx, time.Minute)
		t.Cleanup(cancel)
		return ctx, func() { <-ctx.Done() }
	}
	for name, c := range map[string]struct {
		way  way
		last int64
		want error
	}{
		"a plain break":                    {func(t *groupTest) (context.Context, func()) { return t.ctx, func() {} }, 3, mq.ErrRecordLeft},
		"a cancellation":                   {cancelled, 3, nil},
		"a cancellation in the first body": {cancelled, 0, nil},
		"a deadline":                       {timedOut, 3, nil},
		"a deadline in the first body":     {timedOut, 0, mq.ErrRecordLeft},
		"a deadline that has just passed": {func(t *groupTest) (context.Context, func()) {
			return unannounced{t.ctx, time.Now().Add(time.Minute)}, func() { testwait.Sleep(time.Minute) }
		}, 3, nil},
		"a cancellation that has just begun": {func(t *groupTest) (context.Context, func()) {
			ctx := &lateToPropagate{Context: t.ctx}
			return ctx, func() { ctx.ended.Store(true) }
		}, 3, nil},
	} {
		t.Run(name, func(t *testing.T) {
			withGroupTest(t, 1, func(t *groupTest) {
				member := t.member()
				ctx, stop := c.way(t)
				t.leaveAt(ctx, member, c.last, func(*mq.Record) { stop() })
				require.ErrorIs(t, member.Commit(t.ctx), c.want)
				require.Equal(t, c.last, t.committed())
				if c.want != nil {
					require.ErrorIs(t, t.firstError(member), c.want)
				}
				require.Equal(t, []string{fmt.Sprint(c.last)}, harness.Take(t, member, 1))
			})
		})
	}
}

func TestRecordThatShutdownCutsShortIsRedelivered(t *testing.T) {
	withGroupTest(t, 1, func(t *groupTest) {
		member := t.member()
		reached := make(chan struct{})
		t.client.Go(func(ctx context.Context) error {
			t.leaveAt(ctx, member, 3, func(*mq.Record) {
				close(reached)
				<-t.client.Stopping()
			})
			return member.Commit(ctx)
		})
		<-reached
		require.NoError(t, t.client.Shutdown(t.ctx))
		require.EqualValues(t, 3, t.committed())
	})
}

func TestSeekInABodyOutranksTheStop(t *testing.T) {
	for _, to := range []int64{1, 7} {
		withGroupTest(t, 1, func(t *groupTest) {
			member := t.member()
			ctx, cancel := context.WithCancel(t.ctx)
			defer cancel()
			t.leaveAt(ctx, member, 3, func(*mq.Record) {
				require.NoError(t, member.Seek(onlyPartition, to))
				cancel()
			})
			require.NoError(t, member.Commit(t.ctx))
			require.Equal(t, to, t.committed())
		})
	}
}

func TestCommitRecords(t *testing.T) {
	withGroupTest(t, 1, func(t *groupTest) {
		member := t.member()
		commit := func(want int64, why string, records ...*mq.Record) {
			t.Helper()
			require.NoError(t, member.CommitRecords(t.ctx, records...), why)
			require.Equal(t, want, t.committed(), why)
		}

		t.leaveAt(t.ctx, member, 1, func(r *mq.Record) { commit(2, "in the body", r) })
		batch := t.leaveAt(t.ctx, member, 5, func(*mq.Record) {})
		commit(2, "no record")
		commit(4, "a part of a batch", batch[1], batch[0])
		commit(4, "backwards", batch[0])
		commit(6, "the record that has left the loop", batch...)

		ctx, cancel := context.WithCancel(t.ctx)
		defer cancel()
		batch = t.leaveAt(ctx, member, 7, func(*mq.Record) { cancel() })
		commit(8, "a record that has left the loop in a stop", batch...)

		batch = t.leaveAt(t.ctx, member, 9, func(r *mq.Record) { require.NoError(t, member.Rewind(r)) })
		require.Len(t, batch, 2, "a committed record is not repeated")
		commit(9, "a rewound record", batch...)
	})
}

func TestCommitRecordsRefuses(t *testing.T) {
	withGroupTest(t, 1, func(t *groupTest) {
		member := t.member()
		good := t.leaveAt(t.ctx, member, 2, func(*mq.Record) {})[0]
		require.ErrorIs(t, member.CommitRecords(t.ctx, good, nil), mq.ErrInvalidRecord)
		require.ErrorIs(t, member.CommitRecords(t.ctx, good, &mq.Record{Topic: "t", Offset: -1}), mq.ErrInvalidRecord)
		require.ErrorIs(t, member.CommitRecords(t.ctx, good, &mq.Record{Topic: "out"}), mq.ErrNotAssigned)
		require.Zero(t, t.committed())

		require.ErrorContains(t, t.open(mq.ConsumerConfig{Topics: []string{"t"}}).CommitRecords(t.ctx, good), "no Group")
		err := member.Handle(t.ctx, mq.HandleConfig{DeliveriesMax: 1}, func(ctx context.Context, r *mq.Record) error {
			return mq.Reject(member.CommitRecords(ctx, r))
		})
		require.ErrorContains(t, err, "Handle runs")
		require.NoError(t, member.Close())
		require.ErrorIs(t, member.CommitRecords(t.ctx, good), mq.ErrClosed)
	})
}

// The body sends its own record on, which overwrites the record's position. Another goroutine has to name a copy.
func TestCommitRecordsWaitsForTheOutputsOfARunningBody(t *testing.T) {
	for _, elsewhere := range []bool{false, true} {
		for _, fails := range []bool{false, true} {
			t.Run(fmt.Sprintf("elsewhere=%v,fails=%v", elsewhere, fails), func(t *testing.T) {
				withGroupTest(t, 1, func(t *groupTest) { commitBesideOutput(t, elsewhere, fails) })
			})
		}
	}
}

func commitBesideOutput(t *groupTest, elsewhere, fails bool) {
	fault := mqtest.Fault{Topic: "out", Delay: 3 * time.Second}
	want := int64(3)
	if fails {
		fault.Err = mq.ErrTopicAuthorizationFailed
		want = 2
	}
	t.cluster.Inject(kmsg.Produce, fault)
	producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{}))
	defer producer.Close() // it reports the failure
	member := t.member()

	t.leaveAt(t.ctx, member, 2, func(r *mq.Record) {
		position := *r
		began := time.Now()
		r.Topic = "out"
		require.NoError(t, producer.Send(t.ctx, r, nil))
		if elsewhere {
			var other sync.WaitGroup
			other.Go(func() { assert.NoError(t, member.CommitRecords(t.ctx, &position)) })
			other.Wait()
		} else {
			require.NoError(t, member.CommitRecords(t.ctx, r))
		}
		require.GreaterOrEqual(t, time.Since(began), fault.Delay)
		require.Equal(t, want, t.committed())
	})
	require.Equal(t, []string{fmt.Sprint(want)}, harness.Take(t, member, 1))
}

func TestCommitRecordsWaitsForNoLaterOutput(t *testing.T) {
	withGroupTest(t, 1, func(t *groupTest) {
		held := t.cluster.Inject(kmsg.Produce, mqtest.Fault{Topic: "out", Hold: true})
		producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{}))
		member := t.member()
		batch := t.leaveAt(t.ctx, member, 2, func(*mq.Record) {
			require.NoError(t, producer.Send(t.ctx, &mq.Record{Topic: "out"}, nil))
		})

		ctx, cancel := context.WithTimeout(t.ctx, time.Second)
		defer cancel()
		require.NoError(t, member.CommitRecords(ctx, batch[1]))
		require.ErrorIs(t, member.CommitRecords(ctx, batch[2]), context.DeadlineExceeded)
		require.EqualValues(t, 2, t.committed())
		held.Remove()
		require.NoError(t, producer.Close())
	})
}

// A loop commits its batch at the start of the next body. If the output of the batch's last record has failed, that
// body is the record's own second delivery, which has not sent anything yet.
func TestCommitRecordsPassesNoRecordWhoseOutputHasFailed(t *testing.T) {
	withGroupTest(t, 1, func(t *groupTest) {
		t.cluster.Inject(kmsg.Produce, mqtest.Fault{Topic: "out", Delay: time.Second, Err: mq.ErrTopicAuthorizationFailed})
		producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{}))
		defer producer.Close() // it reports the failure
		member := t.member()
		send := func(*mq.Record) { require.NoError(t, producer.Send(t.ctx, &mq.Record{Topic: "out"}, nil)) }
		var batch []*mq.Record
		reading, stop := context.WithCancel(t.ctx)
		defer stop()
		for r, err := range member.Records(reading) {
			require.NoError(t, err)
			batch = append(batch, r)
			if r.Offset == 9 {
				send(r)
				stop()
			}
		}

		t.leaveAt(t.ctx, member, 9, func(again *mq.Record) {
			require.NoError(t, member.CommitRecords(t.ctx, batch...))
			require.EqualValues(t, 9, t.committed())
			send(again)
			require.NoError(t, member.CommitRecords(t.ctx, again))
			require.EqualValues(t, 10, t.committed())
		})
	})
}

func TestLeftRecordIsRedelivered(t *testing.T) {
	for _, interval := range []time.Duration{0, time.Second} {
		withGroupTest(t, 1, func(t *groupTest) {
			member := t.open(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}, AutoCommitInterval: interval})
			t.leaveAt(t.ctx, member, 2, func(*mq.Record) {})
			require.EqualValues(t, 2, harness.Must(member.Position(onlyPartition)))
			var got []string
			for r, err := range member.Records(t.ctx) { // a loop that only notes errors
				if err != nil {
					require.ErrorIs(t, err, mq.ErrRecordLeft)
					got = append(got, "error")
					continue
				}
				got = append(got, string(r.Value))
				if r.Offset == 3 {
					break
				}
			}
			require.Equal(t, []string{"error", "2", "3"}, got)

			require.ErrorIs(t, t.firstError(member), mq.ErrRecordLeft)
			require.Panics(t, func() { t.leaveAt(t.ctx, member, 4, func(*mq.Record) { panic("a bug") }) })
			testwait.Sleep(5 * time.Second)
			require.ErrorIs(t, member.Commit(t.ctx), mq.ErrRecordLeft)
			require.EqualValues(t, 4, t.committed())

			handling, stop := context.WithCancel(t.ctx)
			require.NoError(t, member.Handle(handling, mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error {
				require.EqualValues(t, 4, r.Offset)
				stop()
				return nil
			}))
			require.EqualValues(t, 5, t.committed())
		})
	}
}

func TestProgramSettlesALeftRecord(t *testing.T) {
	withGroupTest(t, 1, func(t *groupTest) {
		member := t.member()
		got := t.leaveAt(t.ctx, member, 2, func(*mq.Record) {})
		require.ErrorIs(t, t.firstError(member), mq.ErrRecordLeft)
		require.NoError(t, member.CommitRecords(t.ctx, got...))
		require.NoError(t, member.Commit(t.ctx))
		require.EqualValues(t, 3, t.committed())

		got = t.leaveAt(t.ctx, member, 3, func(*mq.Record) {})
		require.Len(t, got, 1)
		require.NoError(t, member.Rewind(got[0]))
		require.NoError(t, member.Commit(t.ctx))
		require.Equal(t, []string{"3"}, harness.Take(t, member, 1))
	})
}

func TestCommitBesideTheLoop(t *testing.T) {
	for interval, refused := range map[time.Duration]bool{0: true, time.Hour: false} {
		withGroupTest(t, 1, func(t *groupTest) {
			member := t.open(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}, AutoCommitInterval: interval})
			t.leaveAt(t.ctx, member, 5, func(*mq.Record) {
				result := make(chan error)
				go func() { result <- member.Commit(t.ctx) }()
				if refused {
					require.ErrorContains(t, <-result, "name the finished records in CommitRecords")
					require.Zero(t, t.committed())
				} else {
					require.NoError(t, <-result)
					require.EqualValues(t, 5, t.committed())
				}
			})
		})
	}
}

func TestCommitRecordsFollowsAReplay(t *testing.T) {
	withGroupTest(t, 1, func(t *groupTest) {
		member := t.member()
		first := t.leaveAt(t.ctx, member, 5, func(*mq.Record) {})
		require.NoError(t, member.CommitRecords(t.ctx, first...))
		require.NoError(t, member.Seek(onlyPartition, 8))
		require.NoError(t, member.CommitRecords(t.ctx, first[1]))
		require.EqualValues(t, 6, t.committed(), "a Seek forward is no replay")

		require.NoError(t, member.Seek(onlyPartition, mq.OffsetEarliest))
		replay := t.leaveAt(t.ctx, member, 6, func(*mq.Record) {}) // so the finished records end at the old commit
		require.NoError(t, member.CommitRecords(t.ctx, replay[2]))
		require.EqualValues(t, 3, t.committed())
		require.NoError(t, member.CommitRecords(t.ctx, replay[0]))
		require.EqualValues(t, 3, t.committed(), "only the replay's first commit goes back")
	})
}

//go:build integration

package open_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

// lead starts a LeaderSelector under Go. The channel gets its result.
func (t *idleTest) lead(lead func(context.Context, *zk.Client, *recipes.Grant) error) <-chan error {
	selector := recipes.NewLeaderSelector(t.client.ConnectZookeeper, "/leader")
	return t.start(func(ctx context.Context) error { return selector.Run(ctx, lead) })
}

// start calls Go. The channel gets the loop's result.
func (t *idleTest) start(loop func(context.Context) error) <-chan error {
	result := make(chan error, 1)
	t.client.Go(func(ctx context.Context) error {
		err := loop(ctx)
		result <- err
		return err
	})
	return result
}

type sessionFunc = func(context.Context, *zk.Client) error

// eachKindOfLeader runs a test whose function start returns once the leader leads.
func eachKindOfLeader(t *testing.T, test func(t *idleTest, start func(sessionFunc) <-chan error)) {
	for _, kind := range []string{"LeaderSelector", "RunSessions"} {
		t.Run(kind, func(t *testing.T) {
			inMemory(t, "mem:", func(t *idleTest) {
				test(t, func(fn sessionFunc) <-chan error {
					defer testwait.Sleep(time.Second)
					if kind == "RunSessions" {
						return t.start(func(ctx context.Context) error { return recipes.RunSessions(ctx, t.client.ConnectZookeeper, fn) })
					}
					return t.lead(func(ctx context.Context, session *zk.Client, _ *recipes.Grant) error { return fn(ctx, session) })
				})
			})
		})
	}
}

func TestLeaderWritesAfterTheHandlersHaveFinished(t *testing.T) {
	eachKindOfLeader(t, func(t *idleTest, start func(sessionFunc) <-chan error) {
		t.topic("cursors", 1)
		producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{}))
		t.worker(func(ctx context.Context, _ *mq.Message) error {
			testwait.Sleep(2 * time.Second)
			return t.work(ctx)
		}, &mq.Message{})
		lastWrites := errors.New("the leader has not returned")
		result := start(func(ctx context.Context, session *zk.Client) error {
			<-ctx.Done()
			if t.handled.Load() == 0 {
				return errors.New("the handler still runs")
			}
			testwait.Sleep(10 * time.Second)
			_, err := session.Create(t.ctx, "/cursor", nil, zk.Persistent)
			lastWrites = errors.Join(err, producer.SendSync(t.ctx, &mq.Record{Topic: "cursors"}))
			return ctx.Err()
		})
		require.NoError(t, t.client.Shutdown(context.Background()))
		require.NoError(t, lastWrites)
		require.ErrorIs(t, <-result, zk.ErrClosed)
		require.Equal(t, t.log.Count("Shutdown waits for unfinished work"), t.log.Count("level=WARN"))
	})
}

func TestLeadersFailureDuringTheStopIsLogged(t *testing.T) {
	eachKindOfLeader(t, func(t *idleTest, start func(sessionFunc) <-chan error) {
		start(func(ctx context.Context, _ *zk.Client) error {
			return errors.Join(awaitEnd(ctx), errors.New("the cursor is not saved"))
		})
		require.NoError(t, t.client.Shutdown(t.ctx))
		require.Equal(t, 1, t.log.Count("the cursor is not saved"))
	})
}

func TestHungLeaderGetsHalfOfTheTime(t *testing.T) {
	eachKindOfLeader(t, func(t *idleTest, start func(sessionFunc) <-chan error) {
		result := start(func(_ context.Context, session *zk.Client) error {
			<-session.Done()
			return nil
		})
		began := time.Now()
		require.Regexp(t, `the function of Client.Go at leaders_test.go:\d+ was cut short`, t.client.Shutdown(context.Background()))
		require.InDelta(t, 12.5, time.Since(began).Seconds(), 0.5)
		require.ErrorIs(t, <-result, zk.ErrClosed)
	})
}

func TestCloseDuringTheStopWritesALeadersRecord(t *testing.T) {
	eachKindOfLeader(t, func(t *idleTest, start func(sessionFunc) <-chan error) {
		t.topic("cursors", 1)
		start(func(ctx context.Context, _ *zk.Client) error {
			producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{Linger: 10 * time.Second}))
			defer producer.Close()
			<-ctx.Done()
			return producer.Send(t.ctx, &mq.Record{Topic: "cursors"}, nil)
		})
		require.NoError(t, t.client.Shutdown(t.ctx)) // a discarded record would fail it
	})
}

func TestRecordThatALeaderDiscardsFailsTheStop(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, _ *mqtest.Cluster) {
		t.topic("cursors", 1)
		t.lead(func(ctx context.Context, _ *zk.Client, _ *recipes.Grant) error {
			producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{}))
			defer producer.Shutdown(ctx) // ctx has ended by then
			<-ctx.Done()
			return producer.Send(t.ctx, &mq.Record{Topic: "cursors"}, nil)
		})
		testwait.Sleep(time.Second)
		require.ErrorContains(t, t.client.Shutdown(t.ctx), "has failed for 1 record")
	})
}

func TestLockUnderGoReportsOnlyItsFunctionsFailure(t *testing.T) {
	for name, tc := range map[string]struct {
		result func(context.Context) error
		want   error
	}{
		"nil":     {func(context.Context) error { return nil }, nil},
		"Err":     {context.Context.Err, nil},
		"Cause":   {context.Cause, nil},
		"failure": {func(context.Context) error { return errFailed }, errFailed},
	} {
		for _, cleanUp := range []time.Duration{0, 100 * time.Millisecond} {
			inMemory(t, "mem:", func(t *idleTest) {
				session := recipes.NewSharedSession(t.client.ConnectZookeeper)
				ctx, signal := context.WithCancel(t.ctx)
				defer signal()
				t.client.Go(func(ctx context.Context) error {
					return session.WithLock(ctx, "/only", func(held context.Context, _ *zk.Client, _ *recipes.Grant) error {
						signal()
						<-held.Done()
						testwait.Sleep(cleanUp)
						return tc.result(held)
					})
				})
				require.ErrorIs(t, t.client.Run(ctx, nil), tc.want, "%s after %v", name, cleanUp)
			})
		}
	}
}

func TestNestedLockUnderGoReportsOnlyAFailure(t *testing.T) {
	for _, result := range []error{nil, errFailed} {
		inMemory(t, "mem:", func(t *idleTest) {
			session := recipes.NewSharedSession(t.client.ConnectZookeeper)
			ctx, signal := context.WithCancel(t.ctx)
			defer signal()
			t.client.Go(func(ctx context.Context) error {
				return session.WithLock(ctx, "/from", func(outer context.Context, _ *zk.Client, _ *recipes.Grant) error {
					return session.WithLock(outer, "/to", func(held context.Context, _ *zk.Client, _ *recipes.Grant) error {
						signal()
						<-held.Done()
						return result
					})
				})
			})
			require.ErrorIs(t, t.client.Run(ctx, nil), result)
		})
	}
}

func TestLeaderCallsShutdown(t *testing.T) {
	for _, withOwnContext := range []bool{true, false} {
		eachKindOfLeader(t, func(t *idleTest, start func(sessionFunc) <-chan error) {
			stopped := make(chan error, 1)
			start(func(ctx context.Context, _ *zk.Client) error {
				if !withOwnContext {
					ctx = t.ctx
				}
				stopped <- t.client.Shutdown(ctx)
				return nil
			})
			require.Len(t, stopped, 1, "the leader has not waited for itself")
			require.NoError(t, <-stopped)
			require.NotContains(t, t.log.String(), "level=WARN")
		})
	}
}

func TestLeaderThatStartsShutdownInTheBackgroundStillSends(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		cursors := t.queue(mq.JobQueue("cursors"))
		results := make(chan error, 2)
		t.lead(func(ctx context.Context, _ *zk.Client, _ *recipes.Grant) error {
			go func() { results <- t.client.Shutdown(ctx) }()
			<-ctx.Done()
			testwait.Sleep(time.Second)
			results <- cursors.Send(t.ctx, &mq.Message{})
			return nil
		})
		require.NoError(t, <-results)
		require.NoError(t, <-results)
	})
}

func TestLeaderThatReceivesCampaignsNoMoreDuringTheStop(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		t.worker(func(context.Context, *mq.Message) error {
			testwait.Sleep(10 * time.Second)
			return nil
		}, &mq.Message{})
		reports := t.queue(mq.JobQueue("reports"))
		terms := 0
		result := t.lead(func(ctx context.Context, _ *zk.Client, _ *recipes.Grant) error {
			terms++
			return reports.Receive(ctx, t.job)
		})
		testwait.Sleep(time.Second)
		require.NoError(t, t.client.Shutdown(t.ctx))
		require.ErrorIs(t, <-result, zk.ErrClosed)
		require.Equal(t, 1, terms)
	})
}

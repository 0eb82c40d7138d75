//go:build integration

package queue_test

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// A request's dead letter stays unless the caller has got an error for it.
func TestDeadLettersOfRequests(t *testing.T) {
	failure := errors.New("the database is down")
	type handler func(context.Context, *mq.Message) error
	returning := func(err error) handler { return func(context.Context, *mq.Message) error { return err } }
	afterReply := func(err error) handler {
		return func(ctx context.Context, m *mq.Message) error { return errors.Join(m.Reply(ctx, &mq.Message{}), err) }
	}
	for name, c := range map[string]struct {
		queue                string
		handle               handler
		noDeadline, restarts bool
		letters              int
	}{
		"rejected":                       {handle: returning(mq.Reject(failure))},
		"fails until the deadline":       {handle: returning(failure)},
		"postponed beyond the deadline":  {handle: returning(mq.Postpone(time.Minute))},
		"rejected without a deadline":    {handle: returning(mq.Reject(failure)), noDeadline: true, letters: 1},
		"rejected by another queue":      {queue: "audit", handle: returning(mq.Reject(failure)), letters: 1},
		"rejected after a reply":         {handle: afterReply(mq.Reject(failure)), letters: 1},
		"fails after a reply":            {handle: afterReply(failure), letters: 1},
		"postponed after a reply":        {handle: afterReply(mq.Postpone(time.Minute)), letters: 1},
		"waits for a retry in a restart": {handle: afterReply(mq.RetryAfter(time.Minute, failure)), restarts: true, letters: 1},
	} {
		t.Run(name, func(t *testing.T) {
			harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, log *harness.Lines) {
				cfg := mq.JobQueue(cmp.Or(c.queue, "prices"))
				cfg.Topic = "prices"
				q := t.Queue(cfg)
				require.NoError(t, q.Declare(t.Ctx))
				t.Client.Go(func(ctx context.Context) error { return q.Receive(ctx, c.handle) })

				ctx, cancel := context.WithTimeout(t.Ctx, 10*time.Second)
				defer cancel()
				if c.noDeadline {
					ctx = context.Background()
				}
				_, _ = t.Client.Request(ctx, "prices", &mq.Message{})
				if c.restarts {
					t.Elapse(time.Second)
					t.RestartBroker()
				}
				t.Elapse(2 * time.Minute)
				require.Zero(t, t.InfoOf(q).Unfinished())
				require.EqualValues(t, c.letters, t.InfoOf(q).Dead)
				if strings.HasPrefix(name, "rejected") {
					logged := strings.Join(log.Take(), "\n")
					require.Equal(t, c.letters, strings.Count(logged, "a message is dead-lettered"))
					require.Equal(t, 1-c.letters, strings.Count(logged, "a message is dropped"))
				}
			})
		})
	}
}

func TestRequestOfACrashedResponderKeepsItsDeadLetter(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		cfg := mq.JobQueue("prices")
		q := t.Queue(cfg)
		require.NoError(t, q.Declare(t.Ctx))
		responder, network := t.Watched(mq.ClientConfig{})
		responder.Client.Go(func(ctx context.Context) error {
			return responder.Queue(cfg).Receive(ctx, func(ctx context.Context, m *mq.Message) error {
				assert.NoError(t, m.Reply(ctx, &mq.Message{}))
				network.Frozen.Store(true)
				<-ctx.Done()
				return ctx.Err()
			})
		})

		ctx, cancel := context.WithTimeout(t.Ctx, time.Second)
		defer cancel()
		_, err := t.Client.Request(ctx, "prices", &mq.Message{})
		require.NoError(t, err)
		t.Elapse(30 * time.Second)
		require.Empty(t, t.Receive(q, 30*time.Second, nil))
		require.EqualValues(t, 1, t.InfoOf(q).Dead)
	})
}

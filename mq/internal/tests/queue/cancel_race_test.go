//go:build integration

package queue_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// raceCancel starts one job after another, and cancels each as it starts. The handlers work for ever longer times, and
// then call finish unless they are cancelled. So one of them finishes in each step of Cancel. check gets the count that
// Cancel has returned, and whether the handler has called finish.
func raceCancel(t *testing.T, finish func(context.Context, *mq.Queue, *mq.Message) error, check func(q *mq.Queue, count int, finished bool)) {
	const latency, longest = 10 * time.Millisecond, 300 * time.Millisecond
	cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
	open := func(host string) (*mq.Client, *mq.Queue) {
		cluster.Network.Delay(host, mqtest.Host(1), latency)
		cluster.Network.Delay(mqtest.Host(1), host, latency)
		client := harness.Must(cluster.ConnectWith(t.Context(), mq.ClientConfig{Network: cluster.Network.Host(host)}))
		t.Cleanup(func() { _ = client.Close() })
		return client, harness.Must(client.NewQueue(mq.JobQueue("charges")))
	}
	_, admin := open("admin")
	client, worker := open("worker")

	works, finished := make(chan time.Duration), make(chan bool, 1)
	client.Go(func(ctx context.Context) error {
		return worker.Receive(ctx, func(ctx context.Context, m *mq.Message) error {
			err := retry.Sleep(ctx, <-works)
			finished <- err == nil
			if err != nil {
				return err
			}
			return finish(ctx, worker, m)
		})
	})

	outcomes := map[bool]int{}
	for work := time.Millisecond; work < longest; work += latency / 2 {
		id := fmt.Sprint(work)
		require.NoError(t, admin.Send(t.Context(), namedJob(id, "", 0)))
		works <- work
		count, err := admin.Cancel(t.Context(), id)
		if !errors.Is(err, mq.ErrNoMessage) {
			require.NoError(t, err)
		}
		testwait.Sleep(time.Second)
		hasFinished := <-finished
		outcomes[hasFinished]++
		check(admin, count, hasFinished)
	}
	require.Len(t, outcomes, 2, "Cancel wins some races, and loses some")
}

func TestCancelEndsTheSuccessorThatAJobHasJustSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		renew := func(ctx context.Context, q *mq.Queue, m *mq.Message) error {
			return q.Send(ctx, namedJob(m.ID, "", time.Hour))
		}
		raceCancel(t, renew, func(q *mq.Queue, _ int, _ bool) {
			require.Zero(t, harness.Must(q.Info(t.Context())).Unfinished())
		})
	})
}

func TestCancelDoesNotCountAJobThatHasSucceeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		succeed := func(context.Context, *mq.Queue, *mq.Message) error { return nil }
		raceCancel(t, succeed, func(_ *mq.Queue, count int, succeeded bool) {
			require.Equal(t, map[bool]int{false: 1, true: 0}[succeeded], count)
		})
	})
}

package faults

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// markedQueue is a job queue whose worker asks for nothing, and whose sender asks for a window and for order.
type markedQueue struct {
	sender, plain *mq.Queue

	mu   sync.Mutex
	runs map[string][]string // the values of the jobs that have succeeded, by key
}

const markedKeys = 12 // enough for every leader

func startMarkedQueue(ctx context.Context, t *testing.T, client *mq.Client, name string) *markedQueue {
	require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: name, Partitions: 6}))
	cfg := mq.JobQueue(name)
	cfg.Concurrency = 8
	cfg.RetryBackoff = 100 * time.Millisecond
	plain, err := client.NewQueue(cfg)
	require.NoError(t, err)
	cfg.DuplicateWindow = time.Hour
	cfg.OrderByKey = true
	sender, err := client.NewQueue(cfg)
	require.NoError(t, err)

	q := &markedQueue{sender: sender, plain: plain, runs: map[string][]string{}}
	client.Go(func(ctx context.Context) error { return plain.Receive(ctx, q.handle) })
	return q
}

// handle fails a key's first job once, so that only the order keeps the second one behind it.
func (q *markedQueue) handle(_ context.Context, m *mq.Message) error {
	if string(m.Value) == "first" && m.Deliveries == 1 {
		return errors.New("not yet")
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.runs[string(m.Key)] = append(q.runs[string(m.Key)], string(m.Value))
	return nil
}

// requireRuns sends jobs for each of some new keys, and checks what runs of each. A job's value is part of its ID.
func (q *markedQueue) requireRuns(ctx context.Context, t *testing.T, by *mq.Queue, stage string, sent, want []string) {
	for i := range markedKeys {
		key := fmt.Sprint(stage, "/", i)
		for _, value := range sent {
			require.NoError(t, by.Send(ctx, &mq.Message{ID: key + value, Key: []byte(key), Value: []byte(value)}))
		}
	}
	harness.Eventually(t, "the jobs have run", func() bool {
		info, err := q.plain.Info(ctx)
		return err == nil && info.Unfinished() == info.Delayed
	})

	q.mu.Lock()
	defer q.mu.Unlock()
	for i := range markedKeys {
		require.Equal(t, want, q.runs[fmt.Sprint(stage, "/", i)], stage)
	}
}

// atEachStage replaces the brokers one by one. It calls check before the first replacement, and after each.
func (c *brokerCluster) atEachStage(b build, check func(stage string)) {
	check("stage0")
	for i, member := range c.members {
		member.Stop(c.t)
		c.start(b, member)
		check(fmt.Sprint("stage", i+1))
	}
}

// A sender's window and order hold at each stage of an upgrade, and only for its own messages. So does Replace.
func TestUpgradeWithASendersWindowAndOrder(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a release")
	}
	old, now := buildPrograms(t, latestRelease(t)), buildPrograms(t, harness.Root)
	c := startBrokers(t, old)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	client := c.Connect(t)
	repeated, inOrder := []string{"first", "first", "second", "second"}, []string{"first", "second"}

	charges, err := client.NewQueue(mq.JobQueue("charges"))
	require.NoError(t, err)
	requireReplaced := func(stage string) {
		before, err := charges.Info(ctx)
		require.NoError(t, err)
		for _, replace := range []bool{false, true} {
			for i := range markedKeys {
				charge := &mq.Message{ID: fmt.Sprint(stage, "/", i), Key: fmt.Append(nil, "tenant ", i), Replace: replace, Delay: time.Hour}
				require.NoError(t, charges.Send(ctx, charge))
			}
		}
		harness.Eventually(t, "Replace ends the jobs that were sent without it", func() bool {
			info, err := charges.Info(ctx)
			return err == nil && info.Delayed == before.Delayed+markedKeys
		})
	}
	require.NoError(t, charges.Declare(ctx))

	before := startMarkedQueue(ctx, t, client, "before")
	c.atEachStage(now, func(stage string) {
		for _, q := range []*markedQueue{before, startMarkedQueue(ctx, t, client, stage)} {
			q.requireRuns(ctx, t, q.sender, stage, repeated, inOrder)
			q.requireRuns(ctx, t, q.plain, stage+"/plain", []string{"again", "again"}, []string{"again", "again"})
		}
		requireReplaced(stage)
	})
}

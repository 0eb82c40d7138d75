package faults

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/results"
)

// The calls by key work at each stage of an upgrade, on jobs that the earlier release has stored.
func TestUpgradeWithCallsByKey(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a release")
	}
	old, now := buildPrograms(t, latestRelease(t)), buildPrograms(t, harness.Root)
	c := startBrokers(t, old)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	client := c.Connect(t)
	jobs, err := client.NewQueue(mq.JobQueue("exports"))
	require.NoError(t, err)
	store, err := results.Open[int, string](ctx, client, jobs, time.Hour)
	require.NoError(t, err)

	const keys = 5 // one for each of the four stages, and one that stays
	send := func(name string, delay time.Duration) {
		for i := range keys {
			key := fmt.Sprint("stage", i)
			require.NoError(t, jobs.Send(ctx, &mq.Message{ID: fmt.Sprint(key, "/", name), Key: []byte(key), Value: []byte(name), Delay: delay}))
		}
	}
	send("done", 0)
	send("dead", 0)
	receiving, stop := context.WithCancel(ctx)
	defer stop()
	ended := make(chan error, 1)
	go func() {
		ended <- jobs.Receive(receiving, store.Handler(func(_ context.Context, job *results.Job[int]) (string, error) {
			if string(job.Message.Value) == "dead" {
				return "", mq.Reject(nil)
			}
			return "pdf", nil
		}))
	}()
	requireCounts := func(unfinished, dead int64) {
		harness.Eventually(t, "the queue has its counts", func() bool {
			info, err := jobs.Info(ctx)
			return err == nil && info.Unfinished() == unfinished && info.Dead == dead
		})
	}
	requireCounts(0, keys)
	stop()
	require.NoError(t, <-ended)
	send("ready", 0)
	send("delayed", time.Hour)

	left := int64(keys)
	c.atEachStage(now, func(key string) {
		requireCounts(2*left, left)
		records, err := store.FindKey(ctx, key)
		require.NoError(t, err)
		require.Len(t, records, 4)

		cancelled, err := jobs.CancelKey(ctx, key)
		require.NoError(t, err)
		deleted, err := store.DeleteKey(ctx, key)
		require.NoError(t, err)
		require.Equal(t, []int{3, 1}, []int{cancelled, deleted})
		left--
	})
	requireCounts(2, 1)
}

// The earlier release has dropped some dead letters. Marks beyond its format are refused until the last broker is
// upgraded. Its command then refuses to redrive, and no dropped letter returns.
func TestUpgradeWithDroppedDeadLetters(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a release")
	}
	old, now := buildPrograms(t, latestRelease(t)), buildPrograms(t, harness.Root)
	c := startBrokers(t, old)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	client := c.Connect(t)
	jobs, err := client.NewQueue(mq.JobQueue("exports"))
	require.NoError(t, err)
	require.NoError(t, jobs.Declare(ctx))
	oldCommand := func(args ...string) (string, error) {
		args = slices.Concat([]string{"queues"}, args, []string{"-server", c.Seeds[0]})
		out, err := harness.Command("", old.vivarium, args...).CombinedOutput()
		return string(out), err
	}

	const few, many = 10, 9000
	keys := slices.Concat(
		slices.Repeat([]string{"kept", "early", "stage0", "stage1", "stage2", "stage3"}, few),
		slices.Repeat([]string{"kept", "scattered"}, many))
	writeDeadLetters(ctx, t, client, "exports", keys)
	out, err := oldCommand("cancel", "exports", "-key", "early")
	require.NoError(t, err, out)

	dead := int64(len(keys) - few)
	requireDead := func() {
		harness.Eventually(t, "the queue counts its dead letters", func() bool {
			info, err := jobs.Info(ctx)
			return err == nil && info.Dead == dead
		})
	}
	c.atEachStage(now, func(stage string) {
		requireDead()
		cancelled, err := jobs.CancelKey(ctx, stage)
		require.NoError(t, err)
		require.Equal(t, few, cancelled)
		dead -= few
		if stage != "stage3" {
			_, err = jobs.CancelKey(ctx, "scattered")
			require.ErrorIs(t, err, mq.ErrOffsetMetadataTooLarge)
		}
	})
	harness.Eventually(t, "the coordinator knows that all brokers are upgraded", func() bool {
		_, err := jobs.CancelKey(ctx, "scattered")
		return err == nil
	})
	dead -= many

	out, err = oldCommand("redrive", "exports", "-all")
	require.Error(t, err, out)
	require.Contains(t, out, "of a later release")
	c.restart(now)
	requireDead()
	redriven, err := jobs.Redrive(ctx)
	require.NoError(t, err)
	require.Equal(t, few+many, redriven)
	for m, err := range jobs.Waiting(ctx) {
		require.NoError(t, err)
		require.Equal(t, "kept", string(m.Key))
	}
}

// writeDeadLetters writes a dead letter of a job queue for each key.
func writeDeadLetters(ctx context.Context, t *testing.T, client *mq.Client, queue string, keys []string) {
	producer, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	headers := []mq.Header{{Key: "__dlq.errors.topic", Value: []byte(queue)}, {Key: "__dlq.errors.group", Value: []byte(queue)}}
	var letters []*mq.Record
	for _, key := range keys {
		letters = append(letters, &mq.Record{Topic: "dlq." + queue, Key: []byte(key), Headers: headers})
	}
	require.NoError(t, producer.SendSync(ctx, letters...))
}

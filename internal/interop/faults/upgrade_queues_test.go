package faults

import (
	"context"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// TestUpgradeOfQueues replaces the brokers of the first release with queues all at once, while the delayed messages of
// that release's client fall due. Today's client then rejects each, and finds its dead letter.
func TestUpgradeOfQueues(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a release")
	}
	released := harness.CheckOut(t, "93ff1dd")
	old, now := buildPrograms(t, released), buildPrograms(t, harness.Root)
	delayer := buildClient(t, released, "delayer")
	c := startBrokers(t, old)
	var receivers sync.WaitGroup
	defer receivers.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	cl := c.Connect(t)
	require.NoError(t, cl.CreateTopics(ctx, mq.TopicSpec{Name: "jobs", Partitions: 3, Replicas: 3}, mq.TopicSpec{Name: "dead", Replicas: 3}))
	out, err := exec.CommandContext(ctx, delayer, strings.Join(c.Seeds, ",")).CombinedOutput()
	require.NoError(t, err, "%s", out)
	c.restart(now)

	upgraded := c.Connect(t)
	receive := func(cfg mq.QueueConfig, handle func(context.Context, *mq.Message) error) {
		q, err := upgraded.NewQueue(cfg)
		require.NoError(t, err)
		receivers.Go(func() { require.NoError(t, q.Receive(ctx, handle)) })
	}
	var letters sync.Map
	receive(mq.QueueConfig{Name: "mail", Topic: "jobs", DeadLetters: "dead"}, func(context.Context, *mq.Message) error { return mq.Reject(nil) })
	receive(mq.QueueConfig{Name: "desk", Topic: "dead"}, func(_ context.Context, m *mq.Message) error {
		letters.Store(m.Subject, true)
		return nil
	})
	for i := range 300 {
		subject := strconv.Itoa(i)
		harness.Eventually(t, "message "+subject+" has its letter", func() bool {
			_, ok := letters.Load(subject)
			return ok
		})
	}
}

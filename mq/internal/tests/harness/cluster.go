package harness

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
)

// InBubble runs a test in a testing/synctest bubble, with a context that ends after limit of virtual time.
func InBubble(t *testing.T, limit time.Duration, fn func(ctx context.Context, t *testing.T)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()
		fn(ctx, t)
	})
}

// StartCluster starts a cluster that ends with the test's bubble.
func StartCluster(ctx context.Context, t *testing.T, cfg mq.ClusterConfig) *mq.Cluster {
	t.Helper()
	c, err := mq.StartCluster(ctx, cfg)
	require.NoError(t, err)
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Errorf("closing the cluster: %v", err)
		}
	})
	return c
}

// WithClient runs fn in a bubble with a cluster and a client of it.
func WithClient(t *testing.T, cfg mq.ClusterConfig, fn func(ctx context.Context, t *testing.T, c *mq.Cluster, client *mq.Client)) {
	InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := StartCluster(ctx, t, cfg)
		client, err := c.Connect(ctx)
		require.NoError(t, err)
		defer client.Close()
		fn(ctx, t, c, client)
	})
}

// OpenBus opens an address for the rest of the test, and returns the client with its log.
func OpenBus(ctx context.Context, t *testing.T, address string) (*mq.Client, *testlog.Buffer) {
	t.Helper()
	log := new(testlog.Buffer)
	client, err := mq.OpenWith(ctx, address, mq.ClientConfig{Logger: log.Logger()})
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client, log
}

// JobQueueWith returns a job queue to which it has sent some jobs.
func JobQueueWith(ctx context.Context, t *testing.T, client *mq.Client, name string, jobs ...string) *mq.Queue {
	t.Helper()
	q, err := client.NewQueue(mq.JobQueue(name))
	require.NoError(t, err)
	for _, job := range jobs {
		require.NoError(t, q.Send(ctx, &mq.Message{Value: []byte(job)}))
	}
	return q
}

// TakeJobs handles a job queue for some seconds of a bubble's time, and returns the jobs.
func TakeJobs(ctx context.Context, t *testing.T, client *mq.Client, name string) (jobs []string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	require.NoError(t, JobQueueWith(ctx, t, client, name).Receive(ctx, func(_ context.Context, m *mq.Message) error {
		jobs = append(jobs, string(m.Value))
		return nil
	}))
	return jobs
}

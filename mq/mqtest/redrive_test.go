package mqtest_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// The dead-letter topic is created again during a redrive, and gets a letter at the offset of the redriven one.
func TestRedriveSparesTheLettersOfARecreatedTopic(t *testing.T) {
	for name, c := range map[string]struct {
		held kmsg.Key
		err  error
	}{
		"before the progress is saved":   {kmsg.Produce, mq.ErrUnstableOffsetCommit},
		"before the letters are deleted": {kmsg.DescribeConfigs, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cfg := t.Context(), mq.JobQueue("mail")
				cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
				rejectJob(t, cluster, cfg, "old")
				jobs, err := cluster.Connect().NewQueue(cfg)
				require.NoError(t, err)

				// The first such request from the resending on is held.
				var resending atomic.Bool
				cluster.Inject(kmsg.Produce, mqtest.Fault{Optional: true, When: func(*mqtest.Request) bool {
					resending.Store(true)
					return false
				}})
				reached, recreated := make(chan struct{}), make(chan struct{})
				cluster.Inject(c.held, mqtest.Fault{
					When: func(*mqtest.Request) bool { return resending.Load() },
					Handle: func(r *mqtest.Request) kmsg.Response {
						close(reached)
						<-recreated
						return r.Serve()
					},
				})
				redriven := make(chan error, 1)
				go func() {
					_, err := jobs.Redrive(ctx)
					redriven <- err
				}()

				<-reached
				require.NoError(t, cluster.Connect().DeleteTopics(ctx, cfg.DeadLetters))
				rejectJob(t, cluster, cfg, "new")
				close(recreated)
				redriveErr := <-redriven

				var letters []string
				for letter, err := range jobs.DeadLetters(ctx) {
					require.NoError(t, err)
					letters = append(letters, string(letter.Value))
				}
				require.Equal(t, []string{"new"}, letters)
				require.ErrorIs(t, redriveErr, c.err)
			})
		})
	}
}

// rejectJob has a new client send a job and reject it. Other jobs succeed.
func rejectJob(t *testing.T, cluster *mqtest.Cluster, cfg mq.QueueConfig, value string) {
	client := cluster.Connect()
	jobs, err := client.NewQueue(cfg)
	require.NoError(t, err)
	require.NoError(t, jobs.Send(t.Context(), &mq.Message{Value: []byte(value)}))
	client.Go(func(ctx context.Context) error {
		return jobs.Receive(ctx, func(_ context.Context, job *mq.Message) error {
			if string(job.Value) == value {
				return mq.Reject(nil)
			}
			return nil
		})
	})
	require.NoError(t, client.ShutdownWhenIdle(t.Context()))
}

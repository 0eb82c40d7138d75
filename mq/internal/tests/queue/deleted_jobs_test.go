//go:build integration

package queue_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// An operator deletes five jobs of a key while the first runs, and then its worker dies.
func TestDeletedJobsCountOnceAndFreeTheirKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1})
		qt := &harness.QueueTest{T: t, Ctx: t.Context(), Cluster: cluster.Cluster, Client: cluster.Connect()}
		cfg := mq.JobQueue("mail")
		cfg.OrderByKey = true
		cfg.Concurrency = 4
		q := qt.Queue(cfg)
		send := func(value string) {
			require.NoError(t, q.Send(t.Context(), &mq.Message{Key: []byte("k"), Value: []byte(value)}))
			qt.Pass(time.Second)
		}
		for range 5 {
			send("deleted")
		}

		worker := harness.Must(cluster.ConnectWith(t.Context(), mq.ClientConfig{Network: cluster.Network.Host("worker")}))
		ended := qt.BeginHandling(harness.Must(worker.NewQueue(cfg)), func(ctx context.Context, _ *mq.Message) error {
			<-ctx.Done()
			return ctx.Err()
		})
		qt.Pass(5 * time.Second)
		harness.Must(qt.Client.DeleteRecords(t.Context(), "mail", map[int32]int64{0: mq.OffsetLatest}))
		qt.Pass(5 * time.Second)
		send("new")
		cluster.Network.Isolate("worker")
		_ = worker.Close() // its verdict reaches no broker
		<-ended
		qt.Pass(time.Hour)

		info := qt.InfoOf(q)
		require.EqualValues(t, 1, info.Ready)
		require.Zero(t, info.Blocked)
		require.Equal(t, []string{"new/1"}, qt.Receive(q, time.Second, nil))
		require.EqualValues(t, 5, qt.InfoOf(q).Dropped)
	})
}

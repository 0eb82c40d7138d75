//go:build integration

package queue_test

import (
	"context"
	"log/slog"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// requireLimit demands that a limit shows in the health, the metrics, and the counts that the console reads.
func requireLimit(t *harness.QueueTest, queue, text string, limit queueadmin.Limits) {
	t.Helper()
	require.Regexp(t, queue+".*"+text, strings.Join(t.Cluster.HealthDetails(), "\n"))

	page := httptest.NewRecorder()
	t.Cluster.Broker(1).MetricsHandler().ServeHTTP(page, httptest.NewRequest("GET", "/", nil))
	require.Contains(t, page.Body.String(), "vivarium_queues_at_limit 1")
	if limit != queueadmin.LimitGroups { // such a queue does not exist
		require.Contains(t, page.Body.String(), `vivarium_queue_at_limit{queue="`+queue+`"} 1`)
	}

	cluster := &queueadmin.Cluster{Brokers: []int32{1}, Send: t.Client.RoundTrip}
	infos, err := cluster.Count(t.Ctx, queueadmin.Queue{Name: queueadmin.Name(queue)})
	require.NoError(t, err)
	require.Equal(t, limit, infos[0].Limits())
}

func TestLimitsThatHoldAQueueUpAreShown(t *testing.T) {
	for _, c := range []struct {
		limit      queueadmin.Limits
		text       string
		queue      string // of the second receiver
		groupsMax  int
		properties map[string]string
	}{
		{queueadmin.LimitSessions, "group.share.max.share.sessions", "second", 0, map[string]string{"group.share.max.share.sessions": "1"}},
		{queueadmin.LimitMembers, "group.share.max.size", "first", 0, map[string]string{"group.share.max.size": "1"}},
		{queueadmin.LimitGroups, "max.groups", "second", 1, nil},
		{queueadmin.LimitLocks, "queue.locks.max", "first", 0, map[string]string{
			"group.share.partition.max.record.locks": "1", "group.share.min.partition.max.record.locks": "1",
		}},
	} {
		t.Run(c.text, func(t *testing.T) {
			var log testlog.Buffer
			defer slog.SetDefault(slog.Default())
			slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))

			harness.InBubble(t, time.Hour, func(ctx context.Context, tt *testing.T) {
				cluster := harness.StartCluster(ctx, tt, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: mq.Config{GroupsMax: c.groupsMax, Properties: c.properties}})
				client, err := cluster.Connect(ctx)
				require.NoError(tt, err)
				t := &harness.QueueTest{T: tt, Ctx: ctx, Cluster: cluster, Client: client}

				first, second := t.Queue(mq.QueueConfig{Name: "first"}), t.Queue(mq.QueueConfig{Name: c.queue})
				require.NoError(t, first.Send(ctx, harness.Numbered(2)...))
				t.BeginHandling(first, hang)
				require.Empty(t, cluster.HealthDetails())

				go func() { _ = second.Receive(ctx, func(context.Context, *mq.Message) error { return nil }) }()
				testwait.Sleep(40 * time.Second)
				requireLimit(t, c.queue, c.text, c.limit)
				require.Contains(t, log.Take(), c.text)

				require.NoError(t, client.Close())
				testwait.Sleep(61 * time.Second)
				require.Empty(t, cluster.HealthDetails())
			})
		})
	}
}

//go:build integration

package server_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Values that were compacted away, expired, cut off or deleted with their topic leave the files of all replicas,
// without a later write.
func TestErasure(t *testing.T) {
	for _, packFrom := range []string{"200", "0"} {
		for _, restart := range []string{"none", "stop", "kill"} {
			t.Run(fmt.Sprintf("packed from %s replicas, restart %s", packFrom, restart), func(t *testing.T) {
				harness.InBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) { testErasure(ctx, t, packFrom, restart) })
			})
		}
	}
}

func testErasure(ctx context.Context, t *testing.T, packFrom, restart string) {
	disk := struct{ vfs.FS }{vfs.NewMem()} // hides that it is memory, where logs keep no spare files
	c := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 2, Servers: 1, DataDir: "data", FS: disk, Broker: mq.Config{
		LogRetentionCheckInterval: time.Second,
		Properties:                map[string]string{"log.pack.min.replicas": packFrom, "log.segment.delete.delay.ms": "15000"},
	}})
	client, err := c.Connect(ctx)
	require.NoError(t, err)
	defer client.Close()
	p, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	for topic, configs := range map[string]map[string]string{
		"compacted": {"cleanup.policy": "compact", "max.compaction.lag.ms": "1000"}, "expired": {"retention.ms": "5000"}, "cut": nil, "deleted": nil,
	} {
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: topic, Partitions: 1, Replicas: 2, Configs: configs}))
		require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: topic, Key: []byte("a"), Value: []byte("confidential")}, &mq.Record{Topic: topic, Key: []byte("b"), Value: []byte("public " + topic)}))
	}
	require.NoError(t, p.SendSync(ctx, &mq.Record{Topic: "compacted", Key: []byte("a")}))
	require.NotEmpty(t, harness.FilesWith(disk, "data", "confidential"))
	testwait.Sleep(12 * time.Second)
	require.NoError(t, client.DeleteTopics(ctx, "deleted"))
	_, err = client.DeleteRecords(ctx, "cut", map[int32]int64{0: 1})
	require.NoError(t, err)
	for _, id := range c.IDs() {
		switch restart {
		case "none":
			continue
		case "stop":
			require.NoError(t, c.Stop(ctx, id))
		case "kill":
			require.NoError(t, c.Kill(id))
		}
		require.NoError(t, c.Restart(ctx, id))
		require.NoError(t, c.Settle(ctx))
	}
	testwait.Sleep(15 * time.Second)
	for _, gone := range []string{"confidential", "public expired", "public deleted"} {
		require.Empty(t, harness.FilesWith(disk, "data", gone), gone)
	}
	for _, id := range c.IDs() {
		require.NotEmpty(t, harness.FilesWith(disk, fmt.Sprint("data/mq-", id), "public cut"))
		require.NotEmpty(t, harness.FilesWith(disk, fmt.Sprint("data/mq-", id), "public compacted"))
	}
}

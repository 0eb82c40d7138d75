//go:build integration

package cluster

import (
	"context"
	"encoding/json"
	"maps"
	"os"
	"path"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// packBySeed has the brokers of every other seed pack their partitions, up to sizes that they reach early, late or
// never.
func packBySeed(cfg *localcluster.Config) {
	if cfg.Seed == 0 || cfg.Seed%2 == 1 {
		return
	}
	all := map[string]string{"log.pack.min.replicas": "0", "log.pack.partition.bytes": strconv.Itoa(4 << 10 << (cfg.Seed % 10))}
	maps.Copy(all, cfg.Broker.Properties)
	cfg.Broker.Properties = all
}

var packing = brokercfg.Config{Properties: map[string]string{"log.pack.min.replicas": "0"}}

func isPacked(b *broker.Broker, topic string, index int32) bool {
	p := b.ReplicaHost().ByKey(logdir.Key{Topic: b.View().Image().Topics.Get(topic).ID, Index: index})
	at := p.Dir().LogConfig(p.Key())
	return at.Pack.Find(at.Dir) != nil
}

// On a real disk: a broker packs from its 1,000th replica on, and only then marks its directory.
func TestPackedOnDisk(t *testing.T) { inBubble(t, time.Minute, packedOnDisk) }

func packedOnDisk(ctx context.Context, t *testing.T) {
	c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1, DataDir: t.TempDir()})
	r := newRawClient(ctx, t, c)
	defer r.close()
	asReleasesRead := func() error {
		data, err := vfs.ReadFile(vfs.OS, dataFile(c.Broker(1), identityFile), 1<<10)
		require.NoError(t, err)
		return json.Unmarshal(data, &struct{ Version int }{})
	}
	r.create("few", 998, 1, nil)
	r.mustProduce("few", 0, -1, records(nil, "a"))
	require.False(t, isPacked(c.Broker(1), "few", 0))
	require.NoError(t, asReleasesRead())

	r.create("t", 199, 1, nil)
	large := strings.Repeat("x", 70_000)
	r.mustProduce("t", 198, -1, records(nil, "a"))
	r.mustProduce("t", 1, -1, records(nil, "b"))
	r.mustProduce("t", 1, -1, records(nil, large))
	r.mustProduce("t", 2, -1, records(nil, large))
	require.Error(t, asReleasesRead())
	names, err := vfs.OS.ReadDir(dataFile(c.Broker(1), topicsDir, c.Broker(1).View().Image().Topics.Get("t").ID.String()))
	require.NoError(t, err)
	require.Equal(t, []string{"1", "2"}, names)

	for _, end := range []func() error{func() error { return c.Kill(1) }, func() error { return c.Stop(ctx, 1) }} {
		require.NoError(t, end())
		r.close()
		require.NoError(t, c.Restart(ctx, 1))
		for index, first := range map[int32]string{198: "a", 1: "b", 2: large} {
			r.mustProduce("t", index, -1, records(nil, "more"))
			require.Equal(t, first, r.readAll(1, "t", index)[0])
		}
		require.True(t, isPacked(c.Broker(1), "t", 198))
	}
}

// A broker whose disk was wiped opens all its replicas before it copies the first, and so packs every one.
func TestWipedBrokerPacks(t *testing.T) { inBubble(t, time.Minute, wipedBrokerPacks) }

func wipedBrokerPacks(ctx context.Context, t *testing.T) {
	const partitions = 6
	cfg := localcluster.Config{Brokers: 2, Servers: 1, DataDir: t.TempDir()}
	cfg.Broker.Properties = map[string]string{"log.pack.min.replicas": strconv.Itoa(partitions)}
	c := startTestCluster(ctx, t, cfg)
	r := newRawClient(ctx, t, c)
	defer r.close()
	r.create("t", partitions, 2, nil)
	for i := range int32(partitions) {
		r.mustProduce("t", i, -1, records(nil, "a"))
	}
	dir := dataFile(c.Broker(2))
	require.NoError(t, c.Stop(ctx, 2))
	require.NoError(t, os.RemoveAll(dir))
	require.NoError(t, c.Restart(ctx, 2))
	for i := range int32(partitions) {
		sameLogs(t, ctx, c, "t", i)
		require.True(t, isPacked(c.Broker(2), "t", i))
	}
}

// A broker whose journal is damaged does not lead with an empty log, in any of its directories, and copies it anew.
func TestDamagedJournal(t *testing.T) {
	cfg := localcluster.Config{}
	cfg.Broker.ExtraDataDirs = []string{"second"}
	cfg.Broker.Properties = map[string]string{"log.pack.min.replicas": "0", "fast.failover.enable": "false"}
	withTopic(t, cfg, 3, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		r.mustProduce("t", 0, -1, records(nil, "a"))
		require.True(t, isPacked(c.Broker(1), "t", 0))
		journal := dataFile(c.Broker(1), topicsDir, packfs.JournalDir)
		for _, id := range c.IDs() {
			require.NoError(t, c.Kill(id))
		}
		r.close()
		require.NoError(t, c.Disk(1).Remove(path.Join(journal, "00000001.seg")))
		for _, id := range c.IDs() {
			require.NoError(t, c.Restart(ctx, id))
		}
		r.mustProduce("t", 0, -1, records(nil, "b"))
		testwait.Until(t, "it is in sync", func() bool { return len(c.InSync("t", 0)) == 3 })
		sameLogs(t, ctx, c, "t", 0)
		require.Equal(t, map[int64]string{0: "a", 1: "b"}, r.readAll(c.Leader("t", 0), "t", 0))
	})
}

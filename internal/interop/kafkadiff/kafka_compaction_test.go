package kafkadiff

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// TestCompactionAsApache has Apache Kafka and us compact the same records: the same ones must stay, at the same offsets.
func TestCompactionAsApache(t *testing.T) {
	apache := harness.StartKraftKafkas(t, "4.4.0", 1)
	alterBroker(t, apache.Addrs[0], "log.cleaner.backoff.ms", "100")
	var both [2]map[string][]harness.KeptRecord
	var paused [2]map[string][]harness.KeptRecord
	for i, side := range []*harness.KafkaSide{apache, harness.StartDiffBrokers(t, 1)} {
		paused[i] = compactAfterPause(t, side)
		both[i] = map[string][]harness.KeptRecord{}
		for _, retention := range []string{"3600000", "0"} {
			both[i][retention] = compactRecords(t, side.Addrs[0], retention)
		}
	}
	require.Equal(t, paused[0], paused[1])
	for retention, want := range both[0] {
		require.Equal(t, want, both[1][retention], "delete.retention.ms=%s", retention)
		require.Equal(t, retention != "0", slices.ContainsFunc(want, func(r harness.KeptRecord) bool { return r.Tombstone }))
	}
}

// compactAfterPause writes 100 values of a key to each of several topics, and after a pause one more record. The broker restarts before that
// record for some topics and after it for the others. It returns what is left of the 100 values, by topic, once that is one record.
func compactAfterPause(t *testing.T, side *harness.KafkaSide) map[string][]harness.KeptRecord {
	const values = 100
	ctx, addr := harness.Context(t), side.Addrs[0]
	admin, err := mq.Connect(ctx, mq.ClientConfig{Seeds: side.Addrs})
	require.NoError(t, err)
	defer admin.Close()
	cl, err := kgo.NewClient(kgo.SeedBrokers(addr))
	require.NoError(t, err)
	defer cl.Close()
	limits := []string{"segment.ms", "max.compaction.lag.ms"}
	kept := map[string][]harness.KeptRecord{}
	for _, limit := range limits {
		for _, topic := range []string{"before." + limit, "after." + limit} {
			require.NoError(t, admin.CreateTopic(ctx, mq.TopicSpec{Name: topic, Partitions: 1, Configs: map[string]string{
				"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01", limit: "200",
			}}))
			var records []*kgo.Record
			for i := range values {
				records = append(records, &kgo.Record{Topic: topic, Key: []byte("k"), Value: fmt.Append(nil, i)})
			}
			require.NoError(t, cl.ProduceSync(ctx, records...).FirstErr())
			kept[topic] = nil
		}
	}
	writeLast := func(prefix string) {
		// Apache Kafka rolls by the distance of the timestamps, which is at least this pause.
		<-time.After(300 * time.Millisecond)
		for _, limit := range limits {
			require.NoError(t, cl.ProduceSync(ctx, &kgo.Record{Topic: prefix + limit, Key: []byte("last"), Value: []byte("value")}).FirstErr())
		}
	}
	writeLast("before.")
	side.Stop(1)
	side.Start(1)
	writeLast("after.")
	for topic := range kept {
		require.Eventually(t, func() bool {
			kept[topic] = harness.ReadKept(t, addr, topic, values, values)
			return len(kept[topic]) == 1
		}, time.Minute, 250*time.Millisecond, "%s at %s is not compacted", topic, addr)
	}
	return kept
}

// alterBroker changes a configuration of a broker that is alone.
func alterBroker(t *testing.T, addr, name, value string) {
	t.Helper()
	cl, err := kgo.NewClient(kgo.SeedBrokers(addr))
	require.NoError(t, err)
	defer cl.Close()
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	r := kmsg.NewIncrementalAlterConfigsRequestResource()
	r.ResourceType, r.Configs = kmsg.ConfigResourceTypeBroker, []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: name, Value: &value}}
	req.Resources = append(req.Resources, r)
	resp, err := req.RequestWith(harness.Context(t), cl)
	require.NoError(t, err)
	require.Zero(t, resp.Resources[0].ErrorCode, resp.Resources[0].ErrorMessage)
}

// compactRecords produces drawn records, the same each time, and returns what is left when each key is there once, and no tombstone if they
// are not to be kept.
func compactRecords(t *testing.T, addr, deleteRetention string) []harness.KeptRecord {
	ctx := harness.Context(t)
	admin, err := mq.Connect(ctx, mq.ClientConfig{Seeds: []string{addr}})
	require.NoError(t, err)
	defer admin.Close()
	topic := "compacted-" + deleteRetention
	require.NoError(t, admin.CreateTopic(ctx, mq.TopicSpec{Name: topic, Partitions: 1, Configs: map[string]string{
		"cleanup.policy": "compact", "segment.ms": "500", "min.cleanable.dirty.ratio": "0.001", "delete.retention.ms": deleteRetention,
	}}))
	rng := rand.New(rand.NewPCG(1, 1))
	var drawn []*kgo.Record
	for i := range 3000 {
		r := &kgo.Record{Topic: topic, Key: fmt.Append(nil, "key ", rng.IntN(400)), Value: fmt.Append(nil, "value ", i)}
		if rng.IntN(4) == 0 {
			r.Value = nil
		}
		drawn = append(drawn, r)
	}
	for i, codec := range []kgo.CompressionCodec{kgo.NoCompression(), kgo.ZstdCompression(), kgo.Lz4Compression()} {
		cl, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.ProducerBatchCompression(codec), kgo.ProducerLinger(10*time.Millisecond))
		require.NoError(t, err)
		require.NoError(t, cl.ProduceSync(ctx, drawn[1000*i:1000*(i+1)]...).FirstErr())
		cl.Close()
	}
	cl, err := kgo.NewClient(kgo.SeedBrokers(addr))
	require.NoError(t, err)
	defer cl.Close()
	for {
		// A segment ends when something is appended after its time.
		last := &kgo.Record{Topic: topic, Key: []byte("last"), Value: []byte("value")}
		require.NoError(t, cl.ProduceSync(ctx, last).FirstErr())
		kept := harness.ReadKept(t, addr, topic, int64(len(drawn)), last.Offset)
		keys := map[string]bool{}
		settled := true
		for _, r := range kept {
			settled = settled && !keys[r.Key] && !(r.Tombstone && deleteRetention == "0")
			keys[r.Key] = true
		}
		if settled {
			return kept
		}
		select {
		case <-time.After(500 * time.Millisecond):
		case <-ctx.Done():
			require.Fail(t, "not compacted", "%s, %d records", addr, len(kept))
		}
	}
}

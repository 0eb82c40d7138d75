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
	apache := harness.StartKraftKafka(t, "4.4.0")
	alterBroker(t, apache, "log.cleaner.backoff.ms", "100")
	var both [2]map[string][]harness.KeptRecord
	for i, addr := range []string{apache, harness.StartDiffBrokers(t, 1).Addrs[0]} {
		both[i] = map[string][]harness.KeptRecord{}
		for _, retention := range []string{"3600000", "0"} {
			both[i][retention] = compactRecords(t, addr, retention)
		}
	}
	for retention, want := range both[0] {
		require.Equal(t, want, both[1][retention], "delete.retention.ms=%s", retention)
		require.Equal(t, retention != "0", slices.ContainsFunc(want, func(r harness.KeptRecord) bool { return r.Tombstone }))
	}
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

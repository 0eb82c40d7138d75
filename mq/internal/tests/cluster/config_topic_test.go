//go:build integration

package cluster

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/replication/upkeep"
)

func TestCompactionLagsDoNotContradict(t *testing.T) {
	const least, most = "min.compaction.lag.ms", "max.compaction.lag.ms"
	require.ErrorContains(t, brokercfg.CheckTopic(map[string]string{least: " 11", most: "10"}), least+" is 11, more than "+most)
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, _ *rawClient) {
		set := func(key, value string) kerr.Code {
			topic := backend.Resource{Type: kmsg.ConfigResourceTypeTopic, Name: "t"}
			return c.Broker(1).Admin().AlterConfig(ctx, topic, map[string]*string{key: &value}, false, false).Code
		}
		require.Equal(t, kerr.None, set(least, "10"))
		require.Equal(t, kerr.InvalidConfig, set(most, "9"))
		require.Equal(t, kerr.None, set(most, "10"))
		require.Equal(t, kerr.InvalidConfig, set(least, "11"))
	})
}

// A difference of 0 is the tightest bound, not the lack of one.
func TestNoTimestampDifferenceAllowed(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(_ context.Context, t *testing.T, _ *localcluster.Cluster, r *rawClient) {
		r.create("strict", 1, 1, map[string]string{"message.timestamp.difference.max.ms": "0"})
		got, err := r.produce(1, "strict", 0, 1, records(nil, "of 1970"))
		require.NoError(t, err)
		require.Equal(t, kerr.InvalidTimestamp, kerr.Code(got.ErrorCode))
		r.mustProduce("strict", 0, 1, keyedRecord("k", "of now"))
	})
}

// The keys that go by time decide when a topic loses a superseded record.
func TestTimesOfCompaction(t *testing.T) {
	inBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1})
		r := newRawClient(ctx, t, c)
		defer r.close()
		topics := map[string]map[string]string{
			"open":    {},
			"rolled":  {"segment.ms": "1000"},
			"spared":  {"segment.ms": "1000", "min.compaction.lag.ms": "60000"},
			"clean":   {"segment.ms": "1000", "min.cleanable.dirty.ratio": "1"},
			"overdue": {"max.compaction.lag.ms": "1000", "min.cleanable.dirty.ratio": "1"},
		}
		for name, config := range topics {
			config["cleanup.policy"] = "compact"
			r.create(name, 1, 1, config)
			r.mustProduce(name, 0, -1, keyedRecord("k", "old"))
			r.mustProduce(name, 0, -1, keyedRecord("k", "new"))
		}
		pause(ctx, 3*upkeep.CompactPeriod)
		for name := range topics {
			r.mustProduce(name, 0, -1, keyedRecord("other", "value"))
		}
		compacted := func() (names []string) {
			for name := range topics {
				if len(r.readAll(1, name, 0)) == 2 {
					names = append(names, name)
				}
			}
			return names
		}
		pause(ctx, 30*time.Second)
		require.ElementsMatch(t, []string{"rolled", "overdue"}, compacted())
		pause(ctx, 30*time.Second)
		require.ElementsMatch(t, []string{"rolled", "overdue", "spared"}, compacted())
	})
}

// What Kafka lets change of its log cleaner is described, and can be changed.
func TestCleanerConfigsAreStored(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(_ context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		described := func() map[string]string {
			all := map[string]string{}
			for _, v := range c.Broker(1).Admin().BrokerConfigs(false) {
				all[v.Name] = v.Value
			}
			return all
		}
		require.Equal(t, "15000", described()["log.cleaner.backoff.ms"])
		for key, value := range map[string]string{
			"log.cleaner.backoff.ms": "15001", "log.cleaner.dedupe.buffer.size": "2097152", "log.cleaner.io.buffer.load.factor": "0.8",
			"log.cleaner.io.buffer.size": "300000", "log.cleaner.io.max.bytes.per.second": "5e7",
			"sasl.kerberos.min.time.before.relogin": "58000", // which librdkafka's tests change
		} {
			r.set(key, value)
			require.Equal(t, value, described()[key])
			require.ErrorContains(t, brokercfg.CheckBroker(map[string]string{key: "much"}), key)
		}
	})
}

// Tests and tutorials show compaction on a few records, in segments of a batch each.
func TestTinySegments(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		r.create("tiny", 1, 1, map[string]string{"cleanup.policy": "compact", "segment.bytes": "100"})
		for _, value := range []string{"a", "b", "c"} {
			r.mustProduce("tiny", 0, -1, keyedRecord("k", value))
		}
		testwait.Until(t, "the log is compacted", func() bool { return len(r.readAll(1, "tiny", 0)) == 2 })
		require.NoError(t, c.Kill(1))
		require.NoError(t, c.Restart(ctx, 1))
		r.mustProduce("tiny", 0, -1, keyedRecord("other", "d"))
		require.Equal(t, map[int64]string{1: "b", 2: "c", 3: "d"}, r.readAll(1, "tiny", 0))
	})
}

// Each direction has its bound, which is inclusive. The older key for both counts where a direction has none.
func TestTimestampBounds(t *testing.T) {
	const before, after, both = "message.timestamp.before.max.ms", "message.timestamp.after.max.ms", "message.timestamp.difference.max.ms"
	const year = 365 * 24 * 3600_000
	distances := []int64{-year, -1001, -1000, -1, 0, 1, 1000, 1001, year}
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, _ *localcluster.Cluster, r *rawClient) {
		accepted := func(topic string) (all []int64) {
			for _, d := range distances {
				got, err := r.produce(1, topic, 0, 1, datedRecord(time.Now().UnixMilli()+d))
				require.NoError(t, err)
				if got.ErrorCode == 0 {
					all = append(all, d)
				} else {
					require.Equal(t, kerr.InvalidTimestamp, kerr.Code(got.ErrorCode))
				}
			}
			return all
		}
		for topic, c := range map[string]struct {
			config map[string]string
			want   []int64
		}{
			"default": {nil, distances},
			"before":  {map[string]string{before: "1000"}, distances[2:]},
			"after":   {map[string]string{after: "1000"}, distances[:7]},
			"zero":    {map[string]string{before: "0", after: "0"}, []int64{0}},
			"mixed":   {map[string]string{both: "1", after: "1000"}, distances[3:7]},
			"huge":    {map[string]string{before: "9223372036854775806", after: "9223372036854775806"}, distances},
			"stamped": {map[string]string{after: "0", "message.timestamp.type": "LogAppendTime"}, distances},
		} {
			r.create(topic, 1, 1, c.config)
			r.mustProduce(topic, 0, 1, datedRecord(batch.NoTimestamp))
			require.Equal(t, c.want, accepted(topic), topic)
		}
		r.set("log."+after, "1")
		pause(ctx, time.Second)
		require.Equal(t, distances[:6], accepted("default"))
		require.Equal(t, distances[:7], accepted("after"))
		require.ErrorContains(t, brokercfg.CheckTopic(map[string]string{after: "-1"}), after)
	})
}

// datedRecord is a batch of one record with the given timestamp.
func datedRecord(millis int64) []byte {
	var b batch.Builder
	if err := b.Append(millis, []byte("k"), []byte("v"), nil); err != nil {
		panic(err)
	}
	return b.Build(batch.NewSpec())
}

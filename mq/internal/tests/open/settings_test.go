//go:build integration

package open_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testsecret"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// requireSettings checks a broker's values. want has the form of an address's options.
func requireSettings(ctx context.Context, t *testing.T, client *mq.Client, broker int32, want string) {
	t.Helper()
	values := map[string]string{}
	for _, entry := range harness.Must(client.DescribeBrokerConfigs(ctx, broker)) {
		values[entry.Name] = entry.Value
	}
	for option := range strings.SplitSeq(want, "&") {
		name, value, _ := strings.Cut(option, "=")
		require.Equal(t, value, values[name], name)
	}
}

// ownDefaults has keys for which Open, a cluster or a node has a default of its own.
const ownDefaults = "auto.create.topics.enable=false&controlled.shutdown.linger.ms=70&zookeeper.session.timeout.ms=9000"

func TestSettingsInMemory(t *testing.T) {
	for options, want := range map[string]string{
		ownDefaults:                                        ownDefaults,
		"log.roll.hours=1&quota.window.num=3":              "log.roll.ms=3600000&quota.window.num=3&auto.create.topics.enable=true",
		"log.retention.minutes=1":                          "log.retention.ms=60000&log.retention.check.interval.ms=6000",
		"log.retention.hours=-1":                           "log.retention.ms=-1&log.retention.check.interval.ms=300000",
		"retention=1m&log.retention.check.interval.ms=500": "log.retention.ms=60000&log.retention.check.interval.ms=500",
	} {
		inMemory(t, "mem:?"+options, func(t *idleTest) {
			requireSettings(t.ctx, t.T, t.client, 1, want)
			require.NotContains(t, t.log.String(), "level=WARN")
		})
	}
}

func TestSettingsOnThreeNodes(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		const shared = ownDefaults + "&log.dir.stall.timeout.ms=10000&log.shared.syncs=never&num.partitions=5&message.max.bytes=2000"
		var log testlog.Buffer
		cfg := mq.ClientConfig{Network: zk.NewMemoryNetwork(), Logger: log.Logger()}
		file := testsecret.File(t, secret.New())
		replicas := make([]*mq.Client, 4) // the last is no node
		var opening errgroup.Group
		for i := range replicas {
			address := fmt.Sprintf("node:%s?log.retention.hours=2&hosts=a,b,c&secret-file=%s&%s&network=custom&unlisted=client&id=%d&broker.rack=r%[4]d",
				t.TempDir(), file, shared, i+1)
			opening.Go(func() (err error) {
				replicas[i], err = mq.OpenWith(ctx, address, cfg)
				return err
			})
		}
		require.NoError(t, opening.Wait())
		for i, node := range replicas[:3] {
			defer node.Close()
			require.NoError(t, node.Embedded().Ready(ctx))
			requireSettings(ctx, t, node, int32(i+1), fmt.Sprintf("%s&log.retention.ms=7200000&broker.rack=r%d", shared, i+1))
		}

		client := replicas[3]
		defer client.Close()
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "orders"}))
		require.Len(t, harness.Must(client.ListOffsets(ctx, "orders", mq.OffsetLatest)), 5)
		producer := harness.Must(client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner}))
		for partition := range int32(5) {
			require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: "orders", Partition: partition}))
			err := producer.SendSync(ctx, &mq.Record{Topic: "orders", Partition: partition, Value: harness.Noise(3000)})
			require.ErrorIs(t, err, mq.ErrMessageTooLarge)
		}

		waiting, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		_, err := mq.OpenWith(waiting, "kafka://b:9092", cfg)
		require.Error(t, err, "R30: a client without the secret")
	})
}

func TestBadSettingsAreRefusedBeforeAnythingIsWritten(t *testing.T) {
	const owned = "Open decides"
	parent := t.TempDir()
	dir := filepath.Join(parent, "data")
	cfg := mq.ClientConfig{Network: zk.NewMemoryNetwork()}
	for options, want := range map[string]string{
		"num.partition=3":                     "the key is num.partitions",
		"my.password=hunter2":                 "no setting",
		"retention.ms=1000":                   "log.retention.ms",
		"leader.replication.throttled.rate=1": "AlterBrokerConfigs",
		"num.io.threads=4":                    "no effect",
		"log.roll.jitter.hours=1":             "no effect",
		"delegation.token.secret.key=hunter2": "no delegation tokens",

		"num.partitions":                           "exactly one value",
		"broker.rack=+":                            "exactly one value",
		"num.partitions=1&num.partitions=1":        "exactly one value",
		"log.retention.hours=1&log.retention.ms=1": "same setting",

		"num.partitions=%":                   "malformed",
		"broker.rack=a?num.partitions=2":     "malformed",
		"num.partitions=0":                   "not between",
		"log.dir.stall.timeout.ms=10s":       "not a whole number",
		"log.shared.syncs=off":               "none of auto",
		"log.cleanup.policy=keep":            "compact and delete",
		"log.retention.hours=0":              "lose its records",
		"default.replication.factor=65537":   "too large",
		"group.max.session.timeout.ms=5":     "exceeds",
		"zookeeper.session.timeout.ms=60000": "not between",
		"queued.max.request.bytes=-1":        "not positive",

		"broker.id=1":                          owned,
		"node.id=1":                            owned,
		"log.dirs=other":                       owned,
		"advertised.listeners=PLAINTEXT://a:1": owned,
		"listener.name.ssl.max.connections=1":  owned,
		"zookeeper.connect=a:1":                owned,
		"zookeeper.set.acl=true":               owned,
		"ssl.client.auth=none":                 owned,
		"ssl.key.password=hunter2":             owned,
		"super.users=User:a":                   owned,
	} {
		name, _, _ := strings.Cut(options, "=")
		for _, start := range []string{"mem:?", "file:" + dir + "?", "node:" + dir + "?network=custom&"} {
			_, err := mq.OpenWith(t.Context(), start+options, cfg)
			require.ErrorContains(t, err, name, options)
			require.ErrorContains(t, err, want, options)
			require.NotContains(t, err.Error(), "hunter2")
		}
	}

	_, err := mq.Open(t.Context(), "mem:?retention=1h&log.retention.hours=1")
	require.ErrorContains(t, err, `"retention" is the same setting as log.retention.hours`)
	_, err = mq.Open(t.Context(), "file:"+dir+"&num.partitions=2")
	require.ErrorContains(t, err, "data?num.partitions=")
	require.Empty(t, harness.Must(os.ReadDir(parent)))
}

func TestSettingThatAStoredValueOverridesIsLogged(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		address := "file:" + t.TempDir() + "?log.retention.hours=2"
		client, log := harness.OpenBus(ctx, t, address)
		require.NoError(t, client.AlterBrokerConfigs(ctx, 1, mq.ConfigChange{Name: "log.retention.ms", Value: "5000"}))
		require.NoError(t, client.Shutdown(ctx))
		require.Zero(t, log.Count("override"))

		_, log = harness.OpenBus(ctx, t, address)
		require.Regexp(t, `override settings .*log\.retention\.ms`, log.String())
	})
}

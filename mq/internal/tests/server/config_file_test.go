//go:build integration

package server_test

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

func TestTextbookFile(t *testing.T) {
	f, err := mq.LoadConfig("../../../testdata/server.properties")
	require.NoError(t, err)
	require.Empty(t, f.Warnings)
	c, err := f.BrokerConfig()
	require.NoError(t, err)
	require.NoError(t, c.Validate())
	require.Equal(t, []mq.Listener{{Name: "PLAINTEXT", Address: "kafka1.example.com:9092", Advertised: "kafka1.example.com:9092"}}, c.Listeners)
	require.Len(t, c.Zookeeper.Servers, 3)
	require.Equal(t, []any{int32(1), "/var/lib/kafka", 168 * time.Hour, int64(1 << 30), int16(1), time.Duration(0), "8"},
		[]any{c.BrokerID, c.DataDir, c.LogRetention, c.LogSegmentBytes, c.OffsetsTopicReplicationFactor, c.GroupInitialRebalanceDelay, c.Properties["num.io.threads"]})

	shared, err := f.SharedConfig()
	require.NoError(t, err)
	require.Equal(t, []any{int32(0), "", int64(1 << 30), time.Duration(0), true, []mq.Listener{{Name: "PLAINTEXT"}}},
		[]any{shared.BrokerID, shared.DataDir, shared.LogSegmentBytes, shared.ZookeeperSessionTimeout, shared.AutoCreateTopicsEnable, shared.Listeners})
}

func TestFileDefaultsAreKafkas(t *testing.T) {
	c := harness.MustBrokerOf(t, "")
	require.Equal(t, []any{int32(-1), 18 * time.Second, "18000", true, int32(50), int16(3), 3 * time.Second, 30 * time.Second, int64(1 << 30)},
		[]any{
			c.BrokerID, c.ZookeeperSessionTimeout, c.Properties["zookeeper.connection.timeout.ms"], c.AutoCreateTopicsEnable, c.OffsetsTopicNumPartitions,
			c.OffsetsTopicReplicationFactor, c.GroupInitialRebalanceDelay, c.ReplicaLagTimeMax, c.LogSegmentBytes,
		})
	require.Zero(t, c.LogFlushIntervalMessages)
	require.Zero(t, c.MinInsyncReplicas)
	require.Zero(t, c.DefaultReplicationFactor)
}

func TestFileUnits(t *testing.T) {
	const century = 100 * 365 * 24 * time.Hour
	for lines, want := range map[string]time.Duration{
		"log.retention.hours=2":                          2 * time.Hour,
		"log.retention.minutes=3\nlog.retention.hours=2": 3 * time.Minute,
		"log.retention.ms=4\nlog.retention.minutes=3":    4 * time.Millisecond,
		"log.retention.hours=-1":                         -time.Millisecond,
		"log.retention.hours=2147483647":                 century,
		"log.retention.ms=9223372036854775807":           century,
	} {
		require.Equal(t, want, harness.MustBrokerOf(t, lines).LogRetention, lines)
	}
	c := harness.MustBrokerOf(t, "log.roll.hours=1\nconnections.max.idle.ms=-1\ngroup.min.session.timeout.ms=0\nlog.retention.bytes=0\nlog.scrub.bytes.per.second=0\nbroker.id=0\nzookeeper.connect=a:1, b:2/k")
	require.Equal(t, []any{"3600000", century, time.Millisecond, int64(1), int32(0), "/k"},
		[]any{c.Properties["log.roll.ms"], c.ConnectionsIdleMax, c.GroupMinSessionTimeout, c.LogRetentionBytes, c.BrokerID, c.Zookeeper.Chroot})
	require.EqualValues(t, -1, c.LogScrubBytesPerSecond, "0 in a file turns the scrub off")
}

func TestWrongFiles(t *testing.T) {
	for lines, says := range map[string]string{
		"broker.id=one":                      "not a whole number",
		"broker.id=1 # this machine":         "not a comment",
		"broker.id=1001":                     "reserved.broker.max.id",
		"node.id=2\nbroker.id=1":             "two names of one setting",
		"node.id=-2":                         "not between -1 and",
		"num.partitions=0":                   "not between 1 and",
		"num.io.threads=":                    "not a whole number",
		"log.segment.bytes=2147483648":       "and 2147483647",
		"log.retention.hours=0":              "lose its records",
		"log.cleanup.policy=burn":            "compact and delete",
		"replica.lag.time.max.ms=-5":         "negative",
		"delete.topic.enable=no":             "neither true nor false",
		`log.dirs="/data"`:                   "quotes",
		`log.dirs=C:\kafka`:                  "backslash",
		"log.dirs=/data\\\nnum.partitions=3": "ends in a backslash",
		"log.dirs=,":                         "no directory",
		"zookeeper.connect=":                 "is missing",
		"zookeeper.connect=a:b":              "a:b",
		"listeners=kafka1:9092":              "NAME://host:port",
		"listeners=PLAINTEXT://a:70000":      "not a port",
		"listeners=PLAINTEXT://a:1,IN://a:2": "listener.security.protocol.map",
		"advertised.listeners=OUT://a:1":     "not among the listeners",
		"inter.broker.listener.name=IN":      "not advertised",
		"group.max.session.timeout.ms=5":     "group.min.session.timeout.ms 6s exceeds",
		"create.topic.policy.class.name=a.B": "Java class",
		"process.roles=broker,controller":    "KRaft",
		"config.providers=file":              "not expanded",
		"delegation.token.secret.key=s3cret": "no delegation tokens",
	} {
		harness.RequireRefused(t, lines, says)
	}
	_, err := harness.FileOf("broker.id=a\nnum.partitions=b")
	require.Equal(t, 2, strings.Count(err.Error(), "s.properties:"), "all at once")
	_, err = harness.FileOf(strings.Repeat("#\n", 1<<20))
	require.ErrorContains(t, err, "too long")
}

func TestFileWarnings(t *testing.T) {
	f, err := harness.FileOf("num.partitions=2\nnum.partitions=3\nlog.retention.hour=1\nvendor.thing=\"x\"\nlog.flush.interval.messages=10000\nlog.dirs=/nowhere/a,/nowhere/b")
	require.NoError(t, err)
	require.Len(t, f.Warnings, 4)
	for i, says := range []string{"last one counts", "the key is log.retention.hours", "not known", "before they are on disk"} {
		require.Regexp(t, fmt.Sprintf("^s.properties:%d: .*%s", i+2, says), f.Warnings[i])
	}
}

func TestLogDirs(t *testing.T) {
	a, b := filepath.ToSlash(t.TempDir()), filepath.ToSlash(t.TempDir())
	line := "log.dirs=" + a + ", " + b
	require.Equal(t, a, harness.MustBrokerOf(t, line).DataDir)
	require.NoError(t, os.WriteFile(filepath.Join(b, "meta.properties"), nil, 0o600))
	harness.RequireRefused(t, line, "vivarium copy")
	require.NoError(t, os.Rename(filepath.Join(b, "meta.properties"), filepath.Join(b, "broker.json")))
	require.Equal(t, []string{b}, harness.MustBrokerOf(t, line+","+a+"/").ExtraDataDirs)
	require.NoError(t, os.WriteFile(filepath.Join(a, "meta.properties"), nil, 0o600))
	require.Equal(t, b, harness.MustBrokerOf(t, line).DataDir)
}

func TestNodeID(t *testing.T) {
	for lines, want := range map[string]int32{
		"node.id=7": 7, "node.id=0": 0, "node.id=3000": 3000, "node.id=-1": -1,
		"node.id=7\nbroker.id=-1": 7, "node.id=-1\nbroker.id=7": 7, "node.id=3000\nbroker.id=3000": 3000,
	} {
		require.Equal(t, want, harness.MustBrokerOf(t, lines).BrokerID, lines)
	}

	dir := filepath.ToSlash(t.TempDir())
	require.NoError(t, os.WriteFile(filepath.Join(dir, "broker.json"), []byte(`{"broker":5}`), 0o600))
	const kept = "s.properties:1: node.id: is 7, but the data directory belongs to broker 5, and the broker keeps that id"
	for lines, warnings := range map[string][]string{"node.id=5": nil, "node.id=7": {kept}, "node.id=7\nbroker.id=5": {kept}} {
		f, err := harness.FileOf(lines + "\nlog.dirs=" + dir)
		require.NoError(t, err)
		c, err := f.BrokerConfig()
		require.NoError(t, err)
		require.EqualValues(t, 5, c.BrokerID, lines)
		require.Equal(t, warnings, f.Warnings, lines)
	}
}

// resave rewrites a properties file with random, equivalent spacing, line endings and encoding.
func resave(rng *rand.Rand, text string) string {
	pick := func(all ...string) string { return all[rng.IntN(len(all))] }
	var out strings.Builder
	for line := range strings.Lines(text) {
		if key, value, ok := strings.Cut(strings.TrimSpace(line), "="); ok && key[0] != '#' {
			cut := rng.IntN(len(value))
			line = pick("", " ", "\t", "\n") + key + pick("=", " = ", ":", " ", "\t=") + value[:cut] + pick("", "\\\n    ") + value[cut:] + pick("", " ", "\t") + "\n"
		}
		out.WriteString(line)
	}
	text = strings.ReplaceAll(out.String(), "\n", pick("\n", "\r\n", "\r"))
	if rng.IntN(2) == 0 {
		return pick("", "\ufeff") + text
	}
	wide, _ := binary.Append(nil, []binary.ByteOrder{binary.LittleEndian, binary.BigEndian}[rng.IntN(2)], utf16.Encode([]rune("\ufeff"+text)))
	return string(wide)
}

func TestFilesAsPeopleSaveThem(t *testing.T) {
	clean, err := os.ReadFile("../../../testdata/server.properties")
	require.NoError(t, err)
	want := harness.MustBrokerOf(t, string(clean))
	for seed := range uint64(100) {
		f, err := mq.ParseConfig("f", strings.NewReader(resave(rand.New(rand.NewPCG(seed, 0)), string(clean))))
		require.NoError(t, err, "seed %d", seed)
		require.Empty(t, f.Warnings, "seed %d", seed)
		got, err := f.BrokerConfig()
		require.NoError(t, err, "seed %d", seed)
		require.Equal(t, want, got, "seed %d", seed)
	}
}

func FuzzParseConfig(f *testing.F) {
	text, err := os.ReadFile("../../../testdata/server.properties")
	require.NoError(f, err)
	f.Add(string(text))
	f.Add("listeners=A://[::1]:1,B://:2\nlistener.security.protocol.map=A:PLAINTEXT,B:PLAINTEXT\ninter.broker.listener.name=a\nlistener.name.a.max.connections=1")
	f.Fuzz(func(t *testing.T, text string) {
		file, err := mq.ParseConfig("f", strings.NewReader(text))
		if err == nil && !strings.Contains(text, "location") && !strings.Contains(text, "login.config") { // such keys would open files
			_, err = file.SharedConfig()
		}
		if err != nil {
			require.ErrorAs(t, err, new(*mq.ConfigError))
		}
	})
}

func TestZeroThatCountsAsOneIsNamed(t *testing.T) {
	f, err := mq.ParseConfig("server.properties", strings.NewReader("broker.id=0\ngroup.initial.rebalance.delay.ms=0\nconnections.max.idle.ms=0"))
	require.NoError(t, err)
	require.Len(t, f.Warnings, 1)
	require.Contains(t, f.Warnings[0], "connections.max.idle.ms: 0 counts as 1")
}

func TestMistypedChoiceIsReported(t *testing.T) {
	f, err := mq.ParseConfig("server.properties", strings.NewReader("log.shared.syncs=alwyas"))
	require.NoError(t, err)
	require.Len(t, f.Warnings, 1)
	require.Contains(t, f.Warnings[0], "counts as never")
}

package tools

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// TestLogDirsAsApache moves a replica between two directories by kafka-reassign-partitions, and then takes one away. Apache's script on Apache's broker
// says what Apache's and ours must say on ours.
func TestLogDirsAsApache(t *testing.T) {
	if testing.Short() {
		t.Skip("starts JVMs")
	}
	links, scripts := harness.LinkScripts(t), apacheScripts(t, kafkaToolJars(t, "4.4.0"))
	want := logDirsStory(t, harness.StartKraftKafkasWith(t, "4.4.0", 1, harness.KraftOptions{Newest: true, TwoDirs: true}), scripts)
	t.Log(want)
	require.Equal(t, want, logDirsStory(t, harness.StartTwoDirBrokers(t, links, 1), scripts))
	require.Equal(t, want, logDirsStory(t, harness.StartTwoDirBrokers(t, links, 1), ourScripts(links, "4.4.0")))
}

// dirsStory notes what a broker with two directories tells.
type dirsStory struct {
	t    *testing.T
	cl   *mq.Client
	told strings.Builder
}

var movedReplica = mq.TopicPartition{Topic: "moved"}

func (s *dirsStory) move(p mq.TopicPartition, dir string) {
	err := s.cl.MoveToLogDir(harness.Context(s.t), 1, p, dir)
	code, ok := errors.AsType[mq.Error](err)
	require.True(s.t, ok || err == nil, err)
	fmt.Fprintf(&s.told, "%v to %q: %d\n", p, dir, code)
}

func (s *dirsStory) describe() {
	for _, d := range harness.LogDirsOf(s.t, s.cl, 1) {
		r, there := d.Replicas[movedReplica]
		fmt.Fprintln(&s.told, d.Path, d.Err, "volume", d.TotalBytes, d.UsableBytes > 0, "there", there, "whole", r.Bytes > 8e6, "lags", r.Lag > 0, "future", r.Future)
	}
}

func logDirsStory(t *testing.T, side *harness.KafkaSide, run scriptRunner) string {
	cl := (&harness.KafkaTarget{Seeds: side.Addrs}).Connect(t)
	s, dirs := &dirsStory{t: t, cl: cl}, harness.LogDirsOf(t, cl, 1)
	from, to, other := dirs[0].Path, dirs[1].Path, mq.TopicPartition{Topic: "moved", Partition: 1}
	s.move(movedReplica, from) // before they exist
	s.move(other, from)
	require.NoError(t, cl.CreateTopic(harness.Context(t), mq.TopicSpec{Name: "moved", Partitions: 2, Replicas: 1}))
	p, err := cl.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
	require.NoError(t, err)
	for range 16 {
		require.NoError(t, p.SendSync(harness.Context(t), &mq.Record{Topic: "moved", Value: make([]byte, 512<<10)}))
	}
	for _, dir := range []string{from, "", "more", to + "/below"} {
		s.move(movedReplica, dir)
	}
	s.move(mq.TopicPartition{Topic: "moved", Partition: -1}, to)
	plan := filepath.Join(t.TempDir(), "plan.json")
	require.NoError(t, os.WriteFile(plan, fmt.Appendf(nil, `{"partitions": [{"topic": "moved", "partition": 0, "replicas": [1], "log_dirs": [%q]}]}`, to), 0o600))
	script := func(words string) {
		r := run(t, "", append([]string{"reassign-partitions", "--bootstrap-server", side.Addrs[0], "--reassignment-json-file", plan}, strings.Fields(words)...)...)
		require.Zero(t, r.status, r)
		fmt.Fprintf(&s.told, "$ %s\n%s", words, r.stdout)
	}
	script("--execute --replica-alter-log-dirs-throttle 1000")
	s.describe()
	script("--verify")
	script("--cancel")
	script("--verify")
	s.describe()
	script("--execute --replica-alter-log-dirs-throttle 1000000000")
	harness.Eventually(t, "it has moved", func() bool { _, there := harness.LogDirsOf(t, cl, 1)[0].Replicas[movedReplica]; return !there })
	script("--verify")
	s.describe()
	require.Len(t, harness.ConsumeN(t, cl, 16, harness.FromTopic("moved")), 16)

	require.NoError(t, errors.Join(os.Rename(to, to+".away"), os.WriteFile(to, nil, 0o600)))
	var info mq.TopicInfo
	harness.Eventually(t, "the partition is offline", func() bool {
		info, err = cl.DescribeTopic(harness.Context(t), "moved")
		return err == nil && info.Partitions[0].Leader < 0
	})
	for _, p := range info.Partitions {
		fmt.Fprintln(&s.told, "leader", p.Leader, "offline", p.Offline)
	}
	s.describe()
	s.move(movedReplica, from)
	s.move(other, to)
	require.NoError(t, p.SendSync(harness.Context(t), &mq.Record{Topic: "moved", Partition: 1}))
	side.Kill(1)
	return strings.ReplaceAll(s.told.String(), filepath.Dir(from), "")
}

package kafkaclients

import (
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// TestHangingTransaction has kafka-transactions.sh find and abort a transaction that its coordinator knows nothing of: an unclean election has
// lost the marker.
func TestHangingTransaction(t *testing.T) {
	if testing.Short() {
		t.Skip("starts JVMs")
	}
	jars := harness.KafkaArtifact(t, "kafka-tools", "4.4.0")
	tg := harness.StartOurKafka(t, 3, false)
	ctx, cl := harness.Context(t), tg.Connect(t)
	require.NoError(t, cl.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 1, Replicas: 2, Configs: map[string]string{
		"min.insync.replicas": "1", "unclean.leader.election.enable": "true",
	}}))
	info, err := cl.DescribeTopic(ctx, "t")
	require.NoError(t, err)
	leader, follower := info.Partitions[0].Replicas[0], info.Partitions[0].Replicas[1]
	p := tg.Franz(t, kgo.TransactionalID("hangs"))
	require.NoError(t, p.BeginTransaction())
	require.NoError(t, p.ProduceSync(ctx, &kgo.Record{Topic: "t", Value: []byte("hanging"), Timestamp: time.Now().Add(-time.Hour)}).FirstErr())
	tg.Kill(t, follower)
	require.NoError(t, p.EndTransaction(ctx, kgo.TryAbort))
	require.NoError(t, transactional(t, cl, "hangs").Transact(ctx, func(*mq.Transaction) error { return nil })) // waits for the marker
	tg.Kill(t, leader)
	tg.Restart(t, follower)
	require.NoError(t, tg.Franz(t).ProduceSync(ctx, &kgo.Record{Topic: "t", Value: []byte("held up")}).FirstErr())
	tg.Restart(t, leader)
	require.EqualValues(t, 2, unstable(t, cl, "t"))

	tool := func(args ...string) string {
		return harness.KafkaCommand(t, jars, "org.apache.kafka.tools.TransactionsCommand", append([]string{"--bootstrap-server", tg.Seeds[0]}, args...)...)
	}
	require.Regexp(t, `(?m)^hangs\s+\d\s+\d+\s+Empty`, tool("list"))
	const row = `(?m)^t\s+0\s+\d+\s+0\s+-1\s+0\s` // topic, partition, producer id, its epoch, the coordinator's, start offset
	require.Regexp(t, row, tool("find-hanging", "--topic", "t"))
	ours, err := exec.Command(harness.BuildCommand(t, harness.Root), "transactions", "-server", tg.Seeds[0], "find-hanging", "--topic", "t").Output()
	require.NoError(t, err)
	require.Regexp(t, row, string(ours))
	tool("abort", "--topic", "t", "--partition", "0", "--start-offset", "0")
	require.Equal(t, []string{"held up"}, visible(t, cl, "t", mq.ReadCommitted))
	require.NotRegexp(t, row, tool("find-hanging", "--topic", "t"))
}

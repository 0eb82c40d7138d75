//go:build integration

package kafkacli

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

func TestTopicThroughZookeeper(t *testing.T) {
	withShell(t, mq.ClusterConfig{}, func(t *testing.T, sh *shell) {
		require.Equal(t, "Created topic test.\n", sh.ok("kafka-topics.sh $Z --create --topic test --partitions 3 --replication-factor 2"))
		sh.fails("topics $Z --create --topic test", "already exists")
		sh.ok("console-producer $B --topic test --property parse.key=true --property key.separator=:", "k:one", "k:two")
		require.Equal(t, result{0, "one\ntwo\n", "Processed a total of 2 messages\n"}, sh.run("console-consumer $B --topic test --from-beginning --max-messages 2"))
		require.Contains(t, sh.ok("topics $Z --alter --topic test --partitions 6 --config retention.ms=5000"), "Adding partitions succeeded!\n")
		require.Regexp(t, `^Topic: test\tPartitionCount: 6\tReplicationFactor: 2\tConfigs: retention.ms=5000\n(\tTopic: test\tPartition: \d\tLeader: \d\tReplicas: \d,\d\tIsr: \d,\d\n){6}$`, sh.ok("topics $Z --describe"))
		sh.fails("topics $Z --delete --topic tes", "Topic 'tes' does not exist as expected")
		sh.ok("topics $B --delete --topic=") // a variable that is not set
		require.Contains(t, sh.ok("topics $Z --delete --topic t.*"), "Topic test is marked for deletion.\n")
		require.Empty(t, sh.ok("topics $Z --list"))
	})
}

func TestPartitionsInTrouble(t *testing.T) {
	withShell(t, mq.ClusterConfig{}, func(t *testing.T, sh *shell) {
		sh.vars[releaseVariable] = "2.7"
		sh.ok("topics $B --create --topic a --replica-assignment 2:1,2:3 --config min.insync.replicas=2")
		sh.ok("topics $B --create --topic b --replica-assignment 1")
		sh.Kill(1)
		sh.ok("topics $B --describe") // while the cluster still names the dead broker
		sh.ok("console-consumer $B --topic a --timeout-ms 5000")
		const a0, b0 = "\tTopic: a\tPartition: 0\tLeader: 2\tReplicas: 2,1\tIsr: 2\n", "\tTopic: b\tPartition: 0\tLeader: none\tReplicas: 1\tIsr: 1\n"
		for _, via := range []string{"$B", "$Z"} {
			require.Equal(t, a0, sh.ok("topics --describe --under-replicated-partitions "+via))
			require.Equal(t, b0, sh.ok("topics --describe --unavailable-partitions "+via))
		}
		require.Equal(t, a0+b0, sh.ok("topics $B --describe --under-min-isr-partitions"))
		require.Contains(t, sh.ok("topics $B --describe --at-min-isr-partitions --topic a"), "Partition: 1")
		addr := sh.Addrs()[0]
		sh.Stop(2)
		sh.Stop(3)
		require.Equal(t, "a\nb\n", sh.ok("topics $Z --list"))
		sh.fails("topics $Z --create --topic c", "no broker is registered")
		sh.fails("topics --bootstrap-server "+addr+" --list --command-config "+sh.file("default.api.timeout.ms=2000"), addr)
	})
}

// kafka-topics.sh --zookeeper --alter of Kafka 2.7 writes the topic's znode anew, without the id.
func TestTopicKeepsItsRecordsWhenAnOldToolExtendsIt(t *testing.T) {
	for _, down := range [][]int32{nil, {1, 2}} {
		withShell(t, mq.ClusterConfig{Brokers: 2}, func(t *testing.T, sh *shell) {
			sh.ok("topics $B --create --topic a --replica-assignment 1:2")
			sh.ok("console-producer $B --topic a", "kept")
			tool, err := sh.Ensemble().Connect(t.Context())
			require.NoError(t, err)
			defer tool.Close()
			for _, id := range down {
				sh.Kill(id)
			}
			_, err = tool.Set(t.Context(), "/brokers/topics/a", []byte(`{"version":2,"partitions":{"0":[1,2],"1":[2,1]}}`), -1)
			require.NoError(t, err)
			for _, id := range down {
				sh.Restart(id)
			}
			sh.WaitLeader("a", 1)
			require.Equal(t, "kept\n", sh.ok("console-consumer $B --topic a --from-beginning --timeout-ms 3000"))
			sh.ok("topics $B --delete --topic a")
			require.Empty(t, sh.ok("topics $Z --list"))
		})
	}
}

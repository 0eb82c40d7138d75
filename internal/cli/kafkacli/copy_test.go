//go:build integration

package kafkacli

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

func TestCopy(t *testing.T) {
	withShell(t, oneBroker, func(t *testing.T, sh *shell) {
		ensemble := sh.Ensemble().ClientConfig()
		ensemble.Chroot = "/other"
		other, err := mq.StartBroker(t.Context(), mq.Config{Zookeeper: ensemble, Network: sh.Network, Listeners: []mq.Listener{{Address: "other:9092"}}})
		require.NoError(t, err)
		defer other.Close()
		sh.ok("topics $B --create --topic a")
		sh.ok("topics $B --create --topic ab")
		sh.ok("console-producer $B --topic a", "one", "two")
		sh.ok("console-consumer $B --topic a --group g --from-beginning --max-messages 1")

		line := fmt.Sprintf("copy --from %s --state %s", sh.Addrs()[0], t.TempDir())
		sh.fails(line, "--to is missing")
		sh.fails(line+" --to nobody:9092 --timeout-ms 1000", "target: ")
		line += " --to-config " + sh.file("bootstrap.servers=other:9092\r\n")
		sh.fails(line+" a", "chosen by --topics")
		sh.fails(line+" --topics a)|(b", "invalid regex")
		sh.fails(line+" --topics (", "--topics: ")
		require.Equal(t, "copied topics=1 partitions=1 records=2 positions=0\n", sh.ok(line+" --topics a --groups="))
		sh.fails(line+" --verify", "topic ab: target: ")
		sh.fails(line+" --verify", `group "g" has no position in a/0`)
		require.Equal(t, "copied topics=2 partitions=2 records=0 positions=1\n", sh.ok(line))
		require.Equal(t, "verified topics=2 partitions=2 records=2 positions=1 removed=0 behind=0\n", sh.ok(line+" --verify"))
		require.Equal(t, "two\n", sh.ok("console-consumer --bootstrap-server other:9092 --topic a --group g --max-messages 1"))

		sh.fails(line+" --verify --accept all", `"all" is none of [delayed groups queues records security settings waiting]`)
		q, err := sh.Connect().NewQueue(mq.QueueConfig{Name: "mail", Topic: "a"})
		require.NoError(t, err)
		require.NoError(t, q.Send(t.Context(), &mq.Message{Delay: time.Hour}))
		const left = "left behind (delayed, count 1): delayed messages for topic a: they were not copied"
		line += " --groups="
		sh.fails(line+" --verify", left+"; --accept delayed allows that")
		require.Contains(t, sh.ok(line+" --verify --accept queues,delayed"), "behind=0\n"+left+"\n")
		require.Equal(t, "copied topics=2 partitions=2 records=0 positions=0 delayed=1 queue-positions=0\n", sh.ok(line))
		sh.ok(line + " --verify")

		sh.ok("configs $B --alter --add-config producer_byte_rate=1000000 --entity-type clients --entity-name shop")
		sh.fails(line+" --accept queues", "the copy is incomplete; --accept security allows that")
		require.Contains(t, sh.ok(line+" --accept security"), "left behind (security")

		require.NoError(t, q.Send(t.Context(), &mq.Message{ID: "report", Repeat: &mq.Schedule{Cron: "0 0 1 7 *"}}))
		sh.fails(line+" --accept security", "the copy is incomplete; --accept delayed allows that")
		require.Contains(t, sh.ok(line+" --accept security,delayed"), `left behind (delayed, count 1): schedules for topic a ("report")`)
	})
}

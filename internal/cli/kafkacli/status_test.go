//go:build integration

package kafkacli

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// Kafka's scripts print these failures, and exit with 0.
func TestFailureSetsTheStatusUnlessCalledAsAScript(t *testing.T) {
	const denied = mq.ErrGroupAuthorizationFailed
	for _, c := range []struct {
		line    string
		refused kmsg.Key
		err     mq.Error
	}{
		{"consumer-groups $B --describe --group g", kmsg.FindCoordinator, denied},
		{"consumer-groups $B --delete --group missing", 0, 0},
		{"consumer-groups $B --delete-offsets --group missing --topic a", 0, 0},
		{"consumer-groups $B --reset-offsets --group g --topic a --to-earliest --execute", kmsg.OffsetCommit, denied},
		{"share-groups $B --describe --group g", kmsg.FindCoordinator, denied},
		{"share-groups $B --delete --group missing", 0, 0},
		{"share-groups $B --delete-offsets --group missing --topic a", 0, 0},
		{"get-offsets $B --topic a", kmsg.ListOffsets, mq.ErrTopicAuthorizationFailed},
		{"delete-records $B --offset-json-file FILE", 0, 0},
		{"console-consumer $B --topic a --group g --from-beginning", kmsg.FindCoordinator, denied},
		{"console-consumer $B --topic a --group g --from-beginning --max-messages 1", kmsg.OffsetCommit, denied},
		{"perf-producer --topic a --num-records 1 --record-size 1 --throughput -1 $B", kmsg.Produce, mq.ErrTopicAuthorizationFailed},
	} {
		t.Run(strings.ReplaceAll(c.line, "$B", ""), func(t *testing.T) {
			withShell(t, oneBroker, func(t *testing.T, sh *shell) {
				sh.CreateTopic("a", 1)
				sh.Produce("a", "x")
				if c.err != 0 {
					sh.Inject(c.refused, mqtest.Fault{Err: c.err, Times: mqtest.Always})
				}
				line := strings.ReplaceAll(c.line, "FILE", sh.file(`{"version":1,"partitions":[{"topic":"a","partition":0,"offset":9}]}`))

				r := sh.run(line)
				require.Equal(t, 1, r.status, r.stdout+r.stderr)
				name, flags, _ := strings.Cut(line, " ")
				sh.ok(find(name).script + " " + flags)
			})
		})
	}
}

func TestConsumerThatReadsToTheEndHasNotFailed(t *testing.T) {
	withShell(t, oneBroker, func(t *testing.T, sh *shell) {
		sh.CreateTopic("a", 1)
		sh.Produce("a", "x")
		require.Equal(t, "x\n", sh.ok("console-consumer $B --topic a --from-beginning --timeout-ms 2000"))
	})
}

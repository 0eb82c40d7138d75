package tools

import (
	"context"
	"errors"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// A queue goes to Apache Kafka and from there to another broker of ours. What Kafka cannot take or tell is counted.
func TestKafkaCopyOfQueues(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a JVM")
	}
	ctx, vivarium := harness.Context(t), harness.BuildCommand(t, harness.Root)
	zookeeper := harness.StartApacheZK(t, 1).Servers[0]
	ours := func(chroot string) copySide {
		broker := startBrokerProcess(t, vivarium, zookeeper+chroot)
		require.True(t, broker.Serves(t))
		return copySideAt(t, strings.TrimPrefix(broker.Line, "ready kafka="))
	}
	first, apache, last := ours("/first"), copySideAt(t, harness.StartKraftKafkasAs(t, "4.4.0", 1, true).Addrs[0]), ours("/last")
	copies := func(from, to copySide, accept string, left ...string) {
		args := []string{"copy", "--from", from.addr, "--to", to.addr, "--state", filepath.Join(t.TempDir(), "state")}
		for i, more := range [][]string{{"--accept", accept}, {"--verify"}, {"--verify", "--accept", accept}} {
			out, err := exec.CommandContext(ctx, vivarium, append(args, more...)...).CombinedOutput()
			require.Equal(t, i == 1, err != nil, "%s", out)
			require.Equal(t, len(left), strings.Count(string(out), "left behind"), "%s", out)
			for _, line := range left {
				require.Contains(t, string(out), line)
			}
		}
	}

	q, err := first.NewQueue(queueseam.Bare(mq.QueueConfig{Name: "mail", Topic: "jobs", OrderByKey: true, DeliveriesMax: 3}))
	require.NoError(t, err)
	require.NoError(t, q.Send(ctx, &mq.Message{}, &mq.Message{}, &mq.Message{}, &mq.Message{Delay: time.Hour}))
	receiving, stop := context.WithCancel(ctx)
	defer stop()
	for m, err := range q.Messages(receiving) {
		require.NoError(t, err)
		require.NoError(t, m.Settle(ctx, map[int64]error{1: mq.RetryAfter(time.Hour, errors.New("later"))}[m.Offset]))
		if m.Offset == 2 {
			break
		}
	}
	copies(first, apache, "delayed,queues",
		"(delayed, count 1): delayed messages for topic jobs: the target has no delayed messages",
		`(queues, count 1): delivery counts and retry delays of queue "mail"`,
		`(queues, count 1): finished messages of queue "mail", which are redelivered`,
		`(queues, count 1): setting queue.order.by.key of queue "mail"`)
	copies(apache, last, "queues", `(queues, count 2): the delivery state of queue "mail" from its first unfinished message on`)
	states, err := last.ShareStates(ctx, "mail")
	require.NoError(t, err)
	require.EqualValues(t, 1, states[mq.TopicPartition{Topic: "jobs"}].Start)
}

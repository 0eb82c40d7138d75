//go:build integration

package open_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// The last node cannot store a queue's progress, so it must not delete what only its memory knows to be finished.
func TestNodesThatStopTogetherReportNoLoss(t *testing.T) {
	for _, subject := range []string{"handled", "skipped"} {
		for last := int32(1); last <= 3; last++ {
			t.Run(fmt.Sprint(subject, " on node ", last), func(t *testing.T) {
				harness.WithMachines(t, func(m *harness.Machines) { stopTogether(m, last, subject) })
			})
		}
	}
}

func stopTogether(m *harness.Machines, last int32, subject string) {
	var log testlog.Buffer
	m.Config.Logger = log.Logger()
	cfg := queueseam.Bare(mq.JobQueue("jobs")) // it skips what its filter leaves out, and deletes it
	cfg.Filter = harness.Only("handled").Filter
	start := func() (*mq.Client, *mq.Queue) {
		m.Start(1, 2, 3)
		for _, node := range m.Nodes[1:4] {
			require.NoError(m, node.Ready(m.Ctx))
		}
		client := harness.Must(m.Nodes[last].Connect(m.Ctx))
		jobs := harness.Must(client.NewQueue(cfg))
		client.Go(func(ctx context.Context) error {
			return jobs.Receive(ctx, func(context.Context, *mq.Message) error {
				testwait.Sleep(2 * time.Second)
				return nil
			})
		})
		return client, jobs
	}

	client, jobs := start()
	require.NoError(m, jobs.Send(m.Ctx, &mq.Message{Subject: "handled"}))
	testwait.Sleep(10 * time.Second)
	for range 100 { // the queue falls asleep, and leaves the skipping to the sweeper
		require.NoError(m, jobs.Send(m.Ctx, &mq.Message{Subject: "skipped"}))
		testwait.Sleep(33 * time.Millisecond)
	}
	require.NoError(m, jobs.Send(m.Ctx, &mq.Message{Subject: subject}))
	var stopping sync.WaitGroup
	for id := int32(1); id <= 3; id++ {
		stopping.Go(func() {
			ctx, cancel := context.WithTimeout(m.Ctx, 25*time.Second)
			defer cancel()
			if id == last {
				testwait.Sleep(4 * time.Second)
				_ = client.Shutdown(ctx) // it has no majority
			}
			_ = m.Nodes[id].Shutdown(ctx)
			m.Nodes[id] = nil
		})
	}
	stopping.Wait()

	client, _ = start()
	defer client.Close()
	testwait.Sleep(20 * time.Second)
	require.Zero(m, log.Count("has removed messages"))
	require.EqualValues(m, 102, harness.Must(client.ListOffsets(m.Ctx, "jobs", mq.OffsetEarliest))[0].Offset, "all jobs are deleted")
}

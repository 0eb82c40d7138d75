//go:build integration

package server_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// All nodes are stopped together, and one of them still runs a job. It cannot store the job's result any more.
func TestLastNodeDoesNotWaitForAMajorityThatHasStopped(t *testing.T) {
	for last := int32(1); last <= 3; last++ { // what the last node leads decides how its requests fail
		stopLastNode(t, last)
	}
}

func stopLastNode(t *testing.T, last int32) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(1, 2, 3)
		require.NoError(m, m.Nodes[1].Ready(m.Ctx))
		client := harness.Must(m.Nodes[last].Connect(m.Ctx))
		jobs := harness.JobQueueWith(m.Ctx, m.T, client, "mail", "one")
		started, othersStopped := make(chan struct{}), make(chan struct{})
		go func() {
			_ = jobs.Receive(m.Ctx, func(context.Context, *mq.Message) error {
				close(started)
				<-othersStopped
				testwait.Sleep(time.Second)
				return nil
			})
		}()
		<-started

		var stops errgroup.Group
		for _, other := range []int32{last%3 + 1, (last+1)%3 + 1} {
			stops.Go(func() error { return m.Nodes[other].Shutdown(m.Ctx) })
		}
		require.NoError(m, stops.Wait())
		close(othersStopped)
		began := time.Now()
		require.NoError(m, client.Shutdown(m.Ctx))
		require.Less(m, time.Since(began), 8*time.Second, "in the bubble's time")
	})
}

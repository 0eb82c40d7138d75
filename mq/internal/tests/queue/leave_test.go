//go:build integration

package queue_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// The brokers learn of a new coordinator one by one, and the new one loads its groups first.
func TestLeavingReceiverFollowsItsCoordinator(t *testing.T) {
	for name, c := range map[string]struct {
		err         mq.Error
		times, left int
	}{
		"it has moved":     {mq.ErrNotCoordinator, 3, 0},
		"it is loading":    {mq.ErrCoordinatorLoadInProgress, 3, 0},
		"it never settles": {mq.ErrNotCoordinator, mqtest.Always, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := mqtest.Start(t)
				qt := &harness.QueueTest{T: t, Ctx: t.Context(), Cluster: cluster.Cluster, Client: cluster.Connect()}
				q := qt.Queue(mq.JobQueue("mail"))
				fault := mqtest.Fault{Err: c.err, Times: c.times, When: func(r *mqtest.Request) bool {
					return r.Body.(*kmsg.ShareGroupHeartbeatRequest).MemberEpoch < 0
				}}
				cluster.Inject(kmsg.ShareGroupHeartbeat, fault)
				require.NoError(t, q.Declare(t.Context())) // which joins and leaves too
				require.EqualValues(t, c.left, qt.InfoOf(q).Receivers)

				fault.Optional = true // the first may never end
				cluster.Inject(kmsg.ShareGroupHeartbeat, fault)
				began := time.Now()
				qt.Receive(q, time.Second, nil)
				require.Less(t, time.Since(began), 3*time.Second)
				require.EqualValues(t, 2*c.left, qt.InfoOf(q).Receivers)
			})
		})
	}
}

//go:build integration

package replicahost

import (
	"math"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/core/leaderepoch/epochtest"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A restarted follower is ready only after a response in the current epoch, and a leader sends none for a quiet
// partition that its session knows. So the follower must take the partition out of the session, also if the epoch
// changes while the request that opens the session is in flight.
func TestUnverifiedReplicaAsksAnewInAnOpeningSession(t *testing.T) {
	e := env{cfg: &brokercfg.Config{}, self: 1}
	p := &Replica{}
	p.mu.core = replicastate.New(replicastate.Config{Broker: 1, Replicas: []int32{2, 1}}, replicastate.Log{Reopened: true}, &epochtest.Log{})
	f := newFetchLoop(&fetcher{fetchConfig: &fetchConfig{env: e, ticks: new(atomic.Int64)}, leader: 2})
	elect := func(epoch int32) {
		p.mu.core.SetState(zklayout.PartitionState{Leader: 2, LeaderEpoch: epoch, ISR: []int32{1, 2}}, epoch)
		f.inspect(p, true)
	}

	elect(1)
	opening := f.request()
	require.Len(t, opening.Topics, 1)
	require.Empty(t, opening.ForgottenTopics, "there is no session yet")

	elect(2)
	require.NoError(t, f.take(&kmsg.FetchResponse{SessionID: 7}))
	next := f.request()
	require.Len(t, next.Topics, 1)
	require.Len(t, next.ForgottenTopics, 1)
}

func TestFollowerSoonRetriesATopicThatItsLeaderLacks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pauses, p := newFetchPauses(), &Replica{}
		for _, want := range []time.Duration{time.Millisecond, 2 * time.Millisecond, 4 * time.Millisecond, fetchRetryPause} {
			began := time.Now()
			pauses.retryScheduled = false
			pauses.retryWithin(fetchRetryPause) // for another partition
			pauses.add(p, 0, kerr.UnknownTopicID)
			require.Equal(t, want, pauses.retryAt.Sub(began))
		}
		for range earlyPausedMax {
			p = &Replica{}
			pauses.add(p, 0, kerr.UnknownTopicID)
		}
		require.Zero(t, pauses.failing[p].shortPauses, "many partitions fail")
	})
}

func TestSessionEpochWrapsAround(t *testing.T) {
	f := newFetchLoop(&fetcher{fetchConfig: &fetchConfig{cfg: &brokercfg.Config{}, ticks: new(atomic.Int64)}})
	f.sessionEpoch = math.MaxInt32
	require.NoError(t, f.take(&kmsg.FetchResponse{SessionID: 7}))
	require.EqualValues(t, 1, f.request().SessionEpoch)
}

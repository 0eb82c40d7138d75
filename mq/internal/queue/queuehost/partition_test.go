package queuehost

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

func (m *fakeMember) reclaim(offset int64) (outcome int32) {
	lock := share.Reclaim{Part: m.c.part(), Offset: offset, Count: 1}
	for range 10 {
		m.finish(m.begin(backend.ShareRequest{Reclaims: []share.Reclaim{lock}}))
		if m.last.Outcomes[0] != share.ReclaimLater {
			break
		}
		elapse(100 * time.Millisecond)
	}
	return m.last.Outcomes[0]
}

func TestExpiredLockGoesToAnotherMember(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		m := t.startJob()
		second := t.member("q", "second")
		elapse(lockDuration / 2)
		m.ack(share.Renew, 0)
		elapse(lockDuration / 2)
		require.Empty(t, second.fetch(1))
		elapse(lockDuration / 2)
		require.Equal(t, "a", second.fetch(1))
	})
}

func TestLockIsReclaimedFromTheNextLeader(t *testing.T) {
	withCluster(t, other, func(t *fakeCluster) {
		m := t.startJob()
		t.reelect("jobs")
		second := t.member("q", "second")
		require.Empty(t, second.fetch(1))
		require.Equal(t, share.ReclaimRefused, second.reclaim(0))
		require.EqualValues(t, 1, m.reclaim(0))
		m.ack(share.Accept, 0)
	})
}

func TestLockIsNotReclaimedAfterAnUncleanElection(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		m := t.startJob()
		t.reelect("jobs")
		log := t.logs["jobs"]
		log.change(func() { log.epochStart = 0 }) // offset 0 holds a record of the new leader
		require.Equal(t, share.ReclaimRefused, m.reclaim(0))
	})
}

func TestLockOutlastsAConnectionThatTheBrokerBreaks(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		m := t.startJob()
		t.s.Disconnected(m, true)
		require.Empty(t, t.member("q", "second").fetch(1))
		m = t.member("q", m.id)
		require.EqualValues(t, 0, m.reclaim(0))
		m.ack(share.Accept, 0)
	})
}

func TestUnsavedDurableLockIsWithdrawn(t *testing.T) {
	withCluster(t, other, func(t *fakeCluster) {
		t.declare("q", func(set *share.Settings) { set.DurableLocks = true })
		m := t.member("q", "m")
		require.Empty(t, m.fetch(1))
		t.otherIsDown.Store(true)
		t.send(job("a"))
		require.Empty(t, m.fetch(1))
		t.otherIsDown.Store(false)
		require.EqualValues(t, 1, m.fetchResult(1).Acquired[0].DeliveryCount)
	})
}

func TestRenewalIsConfirmedOrWritten(t *testing.T) {
	withCluster(t, other, func(t *fakeCluster) {
		t.declare("q", func(set *share.Settings) { set.DurableLocks = true })
		m := t.startJob()
		renewalWrites := func() bool {
			elapse(time.Second)
			_, before := t.logs[topicname.ShareState].Bounds()
			m.ack(share.Renew, 0)
			_, after := t.logs[topicname.ShareState].Bounds()
			return after > before
		}
		t.confirmsLead.Store(true)
		require.True(t, renewalWrites(), "the first renewal")
		require.False(t, renewalWrites())
		t.confirmsLead.Store(false)
		require.True(t, renewalWrites())

		t.otherIsDown.Store(true)
		require.Equal(t, kerr.RequestTimedOut, m.tryAck(0, share.Renew, share.Remark{}))
	})
}

func TestLeaderThatMissedItsEndGrantsNoRenewal(t *testing.T) {
	withCluster(t, other, func(t *fakeCluster) {
		t.declare("q", func(set *share.Settings) { set.DurableLocks = true })
		m := t.startJob()
		m.ack(share.Renew, 0)
		successor := &share.Call{Op: share.Claim, Group: "q", Part: t.part(), LeaderEpoch: 1, Owner: 2, End: 1}
		require.Equal(t, kerr.None, t.s.Call(t.Context(), successor).Code)
		require.Equal(t, kerr.NotLeaderOrFollower, m.tryAck(0, share.Renew, share.Remark{}))
	})
}

func TestNextLeaderWaitsOutUnwrittenRenewals(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.declare("q", func(set *share.Settings) { set.DurableLocks = true })
		t.confirmsLead.Store(true)
		m := t.startJob()
		for range 5 {
			elapse(lockDuration / 2)
			m.ack(share.Renew, 0)
		}
		t.reelect("jobs")
		second := t.member("q", "second")
		require.Empty(t, second.fetch(1))
		elapse(lockDuration - 3*time.Second)
		require.Empty(t, second.fetch(1))
		elapse(2 * time.Second)
		require.Equal(t, "a", second.fetch(1))
	})
}

func TestInheritedLockEndsWithoutAReceiver(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.declare("q", func(set *share.Settings) { set.DurableLocks = true })
		m := t.startJob()
		m.ack(share.Renew, 0)
		t.reelect("jobs")
		elapse(2 * lockDuration)
		require.EqualValues(t, 1, t.counts(queueadmin.CountMessages).Ready)
		require.Equal(t, "a", t.member("q", "second").fetch(1))
	})
}

func TestDrainWaitsForAJobOnTheOnlyReplica(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		m := t.startJob()
		elapse(longJob)
		var drained atomic.Bool
		go func() {
			t.s.Drain(t.Context())
			drained.Store(true)
		}()
		elapse(2 * drainMin)
		t.send(job("b"))
		require.Empty(t, m.fetch(1))
		require.False(t, drained.Load())

		m.ack(share.Accept, 0)
		elapse(time.Second)
		require.True(t, drained.Load())
	})
}

func TestDrainLeavesAJobThatCanBeReclaimed(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.SetISR("jobs", 0, self, other)
		m := t.startJob()
		t.s.Drain(t.Context())
		t.reelect("jobs")
		require.EqualValues(t, 1, m.reclaim(0))
	})
}

package queuehost

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

func TestMembersShareOneBatch(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.send(job("a"), job("b"), job("c"))
		first, second := t.member("q", "first"), t.member("q", "second")
		require.Equal(t, "a b", first.fetch(2))
		require.Equal(t, "c", second.fetch(2))
		require.Equal(t, kerr.InvalidRecordState, second.tryAck(0, share.Accept, share.Remark{}))
		require.Equal(t, 3, t.s.Counts("q")[t.part()].Locked)

		first.ack(share.Accept, 0)
		first.ack(share.Release, 1)
		again := second.fetchResult(9)
		require.Equal(t, "b", t.valuesOf(again.Records))
		require.EqualValues(t, 2, again.Acquired[0].DeliveryCount)
	})
}

func TestAppendWakesOnlyTheFirstWaitingFetch(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		first, second := t.member("q", "first"), t.member("q", "second")
		require.Empty(t, first.fetch(1))
		require.Empty(t, second.fetch(1))
		x := first.begin(backend.ShareRequest{Records: 1})
		x.Fetch(1)
		second.begin(backend.ShareRequest{Records: 1}).Fetch(1)

		t.send(job("a"), job("b"))
		require.Len(t, first.last.Waiter.Woken(), 1)
		require.Empty(t, second.last.Waiter.Woken())
		require.Equal(t, "a", t.valuesOf(first.finish(x).Records))
		require.Len(t, second.last.Waiter.Woken(), 1)
	})
}

func TestSessionsAreCheckedAndBounded(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		begin := func(member int, epoch int32) kerr.Code {
			_, code := t.s.Begin(&backend.ShareRequest{Group: "q", Member: strconv.Itoa(member), Epoch: epoch})
			return code
		}
		for member := range 10 {
			require.Equal(t, kerr.None, begin(member, backend.ShareOpen))
		}
		require.Equal(t, kerr.InvalidShareSessionEpoch, begin(0, 2))
		require.Equal(t, kerr.ShareSessionNotFound, begin(10, 1))
		require.Equal(t, kerr.ShareSessionLimitReached, begin(10, backend.ShareOpen))
		require.Equal(t, queueadmin.LimitSessions, t.s.LimitsOf("q"))

		require.Equal(t, kerr.None, begin(0, backend.ShareClose))
		require.Equal(t, kerr.None, begin(10, backend.ShareOpen))
		elapse(refusalLasts)
		require.Empty(t, t.s.LimitsOf("q"))
	})
}

func TestOnlyItsOwnConnectionDropsASession(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		m := t.startJob()
		second := t.member("q", "second")
		t.s.Drop(second, "q", m.id)
		elapse(share.ReclaimWait * time.Millisecond)
		require.Empty(t, second.fetch(1))
		t.s.Drop(m, "q", m.id)
		require.Empty(t, second.fetch(1), "the member may come back")
		elapse(share.ReclaimWait * time.Millisecond)
		require.Equal(t, "a", second.fetch(1))
	})
}

func TestRightsAreCheckedInEachRequest(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		m := t.startJob()
		m.rights.read = kerr.TopicAuthorizationFailed
		require.Equal(t, kerr.TopicAuthorizationFailed, m.fetchResult(1).Code)
		require.Equal(t, kerr.TopicAuthorizationFailed, m.tryAck(0, share.Accept, share.Remark{}))
	})
}

func TestUnsavedVerdictIsNotConfirmed(t *testing.T) {
	withCluster(t, other, func(t *fakeCluster) {
		m := t.startJob()
		t.otherIsDown.Store(true)
		require.Equal(t, kerr.RequestTimedOut, m.tryAck(0, share.Accept, share.Remark{}))
		elapse(time.Minute)
		require.Contains(t, t.logged(), "its progress cannot be read or saved")

		t.otherIsDown.Store(false)
		elapse(time.Second)
		stored := t.s.Call(t.Context(), &share.Call{Op: share.Read, Group: "q", Part: t.part()})
		require.EqualValues(t, 1, stored.State.Start())
	})
}

func TestGroupStartsAtTheLogEndOfItsFirstFetch(t *testing.T) {
	withCluster(t, other, func(t *fakeCluster) {
		t.declare("q", func(set *share.Settings) { set.Start = share.Latest })
		t.send(job("before"))
		t.otherIsDown.Store(true)
		m := t.member("q", "m")
		require.Empty(t, m.fetch(9))
		t.send(job("meanwhile"))
		t.otherIsDown.Store(false)
		require.Equal(t, "meanwhile", m.fetch(9))
	})
}

func TestFetchReportsAnUnreadableLog(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.send(job("a"))
		log := t.logs["jobs"]
		log.change(func() { log.readCode = kerr.KafkaStorageError })
		require.Equal(t, kerr.KafkaStorageError, t.member("q", "m").fetchResult(1).Code)
	})
}

func TestLimitOfLocksIsListedWhileItLasts(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.declare("q", func(set *share.Settings) { set.LocksMax = 1 })
		m := t.startJob()
		t.send(job("b"))
		require.Empty(t, m.fetch(1))
		require.Empty(t, t.s.LimitsOf("q"), "the lock is young")
		elapse(lockLimitMillis * time.Millisecond)
		require.Empty(t, m.fetch(1))
		sentences, _ := t.s.DescribeLimits()
		require.Equal(t, []string{`queue "q": ` + queueadmin.LimitLocks.Texts()[0].Sentence}, sentences)

		m.ack(share.Accept, 0)
		require.Empty(t, t.s.LimitsOf("q"))
	})
}

package queuehost

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

func TestSweeperDeletesOnlyWhatNobodyNeeds(t *testing.T) {
	withCluster(t, other, func(t *fakeCluster) {
		t.configureTopic("jobs", share.KeyDeleteFinished, "true")
		require.True(t, t.s.KeepsUnfinished("jobs"))
		t.consumedTo.Store(new(int64(1)))
		t.send(job("a"), job("b"), job("c"), job("d"))
		m := t.member("q", "m")
		require.Equal(t, "a b c d", m.fetch(9))
		m.ack(share.Accept, 0, 1, 3)
		elapse(time.Minute)
		require.EqualValues(t, 1, t.logStart("jobs"), "a consumer group is behind")

		t.otherIsDown.Store(true)
		t.consumedTo.Store(nil)
		elapse(time.Minute)
		require.EqualValues(t, 1, t.logStart("jobs"), "a coordinator has not responded")
		_, err := t.s.Finished(t.part().Topic, 0)
		require.ErrorIs(t, err, errNeedsUnknown)

		t.otherIsDown.Store(false)
		elapse(time.Minute)
		require.EqualValues(t, 2, t.logStart("jobs"))
		unneeded, err := t.s.Unneeded(t.part().Topic, 0)
		require.NoError(t, err)
		require.Equal(t, intervals.Set{{From: 0, End: 2}, {From: 3, End: 4}}, unneeded)
	})
}

func TestDeclaredQueueWithoutAReceiverKeepsItsMessages(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.configureTopic("jobs", share.KeyDeleteFinished, "true")
		t.declare("idle", func(*share.Settings) {})
		m := t.startJob()
		m.ack(share.Accept, 0)
		elapse(time.Hour)
		require.Equal(t, "a", t.member("idle", "m").fetch(1))
	})
}

func TestReconfiguredQueueNeedsEveryRecordUntilItsNextCheck(t *testing.T) {
	topic := &metadata.Topic{}
	l := &sweptLog{end: 5, watches: map[string]*watch{}}
	groups := []string{"changed", "same"}
	l.setQueues(nil, topic, groups, nil)
	for _, w := range l.watches {
		w.state = share.State{Next: 5, Recall: 5}
		w.savedNext = 5
		w.scannedTo = 5
		w.nextExpiryAt = share.Never
		w.hasState = true
	}
	require.EqualValues(t, 5, l.finishedBelow())

	l.setQueues(nil, topic, groups, []string{"changed"})
	require.Zero(t, l.finishedBelow())
	require.Zero(t, l.watches["changed"].workAt())
	require.EqualValues(t, share.Never, l.watches["same"].workAt(), "the topic's other queues cost no check")
}

func TestMessageExpiresWithoutAReceiver(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.declare("q", withLetters)
		t.send(job("stays"), job("expires", share.HeaderTTL, "60000"))
		elapse(50 * time.Second)
		require.Empty(t, t.valuesIn("dead"))
		elapse(20 * time.Second)
		require.Equal(t, "expires", t.valuesIn("dead"))
		require.Empty(t, t.s.livePartitions())
		require.Equal(t, "stays", t.member("q", "m").fetch(9))
	})
}

func TestRemovedMessagesAreReportedOnce(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.send(job("a"), job("b"), job("c"))
		elapse(time.Minute)
		t.logs["jobs"].DeleteRecords(2)
		elapse(time.Minute)
		require.Contains(t, t.logged(), "has removed messages that a queue had not handled")
		require.Equal(t, "c", t.member("q", "m").fetch(9))
		require.EqualValues(t, 2, t.s.Lost())
	})
}

func TestIDIsRememberedWhileADelayedCopyWaits(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.configureTopic("jobs", share.KeyDeleteFinished, "true")
		t.declare("q", func(set *share.Settings) { set.DuplicateWindow = 60_000 })
		m := t.startJob()
		m.ack(share.Accept, 0)
		t.sendDelayed(delayed("a", 10*time.Minute))
		m.close()
		elapse(11 * time.Minute)
		require.Equal(t, "a a", t.valuesIn("jobs"))
		require.Empty(t, m.fetch(1))

		elapse(10 * time.Minute)
		require.EqualValues(t, 2, t.logStart("jobs"))
		t.send(job("a"))
		require.Equal(t, "a", m.fetch(1))
	})
}

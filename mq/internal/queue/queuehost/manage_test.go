package queuehost

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

func chosenOffsets(offsets ...int64) queueadmin.Queue {
	return queueadmin.Queue{Chosen: queueadmin.ByPartition[[]int64]{"jobs": {0: offsets}}}
}

func TestCountsFollowTheFilter(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		for i := range 200 {
			t.send(job("a", share.HeaderSubject, strconv.Itoa(i%4)))
		}
		require.EqualValues(t, 200, t.counts(queueadmin.CountMessages).Ready)
		t.declare("q", func(set *share.Settings) { set.Filter.Subjects = []string{"3"} })
		require.EqualValues(t, 50, t.counts(queueadmin.CountMessages).Ready)
		t.member("q", "m").fetch(20)
		counts := t.counts(queueadmin.CountMessages)
		require.EqualValues(t, 30, counts.Ready)
		require.EqualValues(t, 20, counts.Locked)
	})
}

// The image has the settings that a declaration stores first, and lacks the filter that it has registered since.
func TestPurgeAwaitsTheFilterOfANewQueue(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.send(job("a", share.HeaderSubject, "wanted"), job("b", share.HeaderSubject, "other"))
		t.Set(zklayout.GroupConfigPath("q"), zklayout.EncodeConfig(map[string]string{share.KeyReset: "earliest"}))
		filter := share.Filter{Subjects: []string{"wanted"}}
		catchUp := sync.OnceFunc(func() { t.declare("q", func(set *share.Settings) { set.Filter = filter }) })
		t.s.cfg.CatchUp = func(context.Context, string) { catchUp() }

		require.EqualValues(t, 1, t.manage(queueadmin.Purge, queueadmin.Queue{Assumed: &filter}).Changed)
	})
}

func TestCountOfAQueueWithOnlySendersIsCached(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.send(job("a"))
		for name, cached := range map[string]bool{"jobs": true, "dead": false, "missing": false} {
			q := queueadmin.Queue{Name: queueadmin.Name(name), Topics: []string{"jobs"}, Assumed: new(share.Filter)}
			result := t.s.Manage(t.Context(), &queueadmin.Request{Op: queueadmin.CountMessages, Queues: []queueadmin.Queue{q}}, fakeRights{})[0]
			require.EqualValues(t, 1, result.Parts[0].Counts.Ready)
			key := partitionKey{name, share.Part{Topic: t.Image().Topics.Get("jobs").ID}}
			require.Equal(t, cached, t.s.recordIndexes.take(key).next > 0, name)
		}
	})
}

func TestThinningOutdatesOnlyItsLogsIndexInUse(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		key := partitionKey{"jobs", share.Part{Topic: t.Image().Topics.Get("jobs").ID}}
		for thinnedPartition, kept := range []bool{false, true} {
			index := t.s.recordIndexes.take(key)
			index.next = 7
			release := t.s.HoldNewReaders(key.Topic, int32(thinnedPartition))
			release()
			t.s.recordIndexes.release(index, true)

			require.Equal(t, kept, t.s.recordIndexes.take(key).next == 7, "partition %d", thinnedPartition)
		}
	})
}

func TestSoonestPicksThoseDueFirst(t *testing.T) {
	var all []dueTime
	for offset := range int64(100) {
		all = append(all, dueTime{offset, (offset*7 + 3) % 50}) // each time occurs twice
	}
	require.Equal(t, []int64{14, 21, 71}, soonest(3, 0, slices.Values(all)))
	require.Equal(t, []int64{21, 71}, soonest(3, 15, slices.Values(all)))
	require.Len(t, soonest(math.MaxInt, 0, slices.Values(all)), 100)
}

func TestRetryingMessageIsListedAndRetriedWithoutAReceiver(t *testing.T) {
	withCluster(t, other, func(t *fakeCluster) {
		m := t.startJob()
		require.Len(t, t.manage(queueadmin.ListRunning, queueadmin.Queue{}).Messages, 1)
		require.Equal(t, kerr.None, m.tryAck(0, share.Release, share.Remark{Wait: 3_600_000, Reason: "no route"}))
		m.close()
		require.Empty(t, t.s.livePartitions())

		list := t.manage(queueadmin.ListRetrying, queueadmin.Queue{})
		require.Len(t, list.Messages, 1)
		require.Equal(t, "no route", list.Messages[0].LastError)
		require.EqualValues(t, endOfList, list.Cursor)
		require.Empty(t, t.manage(queueadmin.RetryNow, chosenOffsets(7)).Changed)
		require.EqualValues(t, 1, t.manage(queueadmin.RetryNow, chosenOffsets(0)).Changed)
		require.Equal(t, "a", m.fetch(1))
	})
}

func TestPurgeLeavesRunningAndLaterMessages(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		m := t.startJob()
		t.send(job("b"), job("c"))
		require.EqualValues(t, 2, t.manage(queueadmin.Purge, queueadmin.Queue{}).Changed)
		m.ack(share.Accept, 0)
		t.send(job("d"))
		require.Equal(t, "d", m.fetch(9))
	})
}

func TestUnreadMessageIsFoundAndCancelled(t *testing.T) {
	withCluster(t, other, func(t *fakeCluster) {
		t.send(job("a"), job("b"), job("c"))
		found := t.manage(queueadmin.Find, queueadmin.Queue{ID: "b"}).Messages
		require.Len(t, found, 1)
		require.Equal(t, share.StatusReady, found[0].Status)
		require.EqualValues(t, 1, t.manage(queueadmin.Cancel, chosenOffsets(found[0].First)).Changed)

		t.reelect("jobs")
		require.Empty(t, t.manage(queueadmin.Find, queueadmin.Queue{ID: "b"}).Messages)
		require.Equal(t, "a c", t.member("q", "m").fetch(9))
	})
}

func TestCancelWaitsUntilTheHolderKnows(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		m := t.startJob()
		done := make(chan queueadmin.Result, 1)
		go func() { done <- t.manageQueue(queueadmin.Cancel, chosenOffsets(0)) }()
		elapse(holderWaitMax / 4)
		m.ack(share.Renew, 0)
		require.Equal(t, []share.Reclaim{{Part: t.part()}}, m.last.Cancelled)
		elapse(holderWaitMax / 4)
		require.Empty(t, done)

		require.Equal(t, kerr.None, m.tryAck(0, share.Renew, share.Remark{Cancelled: true}))
		elapse(holderWaitMax / 4)
		require.Len(t, done, 1)
		m.ack(share.Release, 0)
		require.Empty(t, m.fetch(1))
	})
}

func TestCancelGoesOnAtTheNextLeader(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		m := t.startJob()
		time.AfterFunc(holderWaitMax/2, func() { t.endEpoch("jobs") })
		require.True(t, t.manage(queueadmin.Cancel, chosenOffsets(0)).Unfinished)
		require.EqualValues(t, 1, m.reclaim(0))
		require.Len(t, m.last.Cancelled, 1)
	})
}

func TestUnsavedCancelIsUnfinished(t *testing.T) {
	withCluster(t, other, func(t *fakeCluster) {
		m := t.startJob()
		t.otherIsDown.Store(true)
		require.True(t, t.manage(queueadmin.Cancel, chosenOffsets(0)).Unfinished)
		m.fetchResult(0)
		require.Empty(t, m.last.Cancelled)
	})
}

func TestCancelRefusesAMessageBeyondTheQueuesReach(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.declare("q", func(set *share.Settings) { set.EntriesMax = 2 })
		t.send(job("a"), job("b"), job("c"), job("d"))
		part := t.manage(queueadmin.Cancel, chosenOffsets(0, 3))
		require.EqualValues(t, 1, part.Changed)
		require.Contains(t, fmt.Sprint(part.Refusal), "offset 3 is not among the first")
	})
}

func TestOpenTransactionHoldsUpTheQueueVisibly(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		log := t.logs["jobs"]
		log.change(func() { log.openFrom = 1 })
		t.send(job("a"))
		t.send(job("b"))
		require.EqualValues(t, 1, t.counts(queueadmin.CountMessages).Blocked)
		require.Equal(t, share.StatusBlocked, t.manage(queueadmin.Find, queueadmin.Queue{ID: "b"}).Messages[0].Status)
		require.Contains(t, fmt.Sprint(t.manage(queueadmin.Cancel, chosenOffsets(1)).Refusal), "open transaction")
		elapse(time.Minute)
		require.Contains(t, t.logged(), "an open transaction blocks a queue")
		require.Equal(t, "a", t.member("q", "m").fetch(9))
	})
}

func TestTopicIsUnusedOnlyIfAllCoordinatorsSaySo(t *testing.T) {
	withCluster(t, other, func(t *fakeCluster) {
		users := func() queueadmin.Result { return t.manageQueue(queueadmin.Users, queueadmin.Queue{}) }
		require.Empty(t, users().Unused, "no queue has created the topic")
		t.configureTopic("jobs", share.KeyOwned, "true")
		require.Equal(t, []string{"jobs"}, users().Unused)

		t.otherIsDown.Store(true)
		require.NotNil(t, users().Error)
		t.otherIsDown.Store(false)
		t.declare("another", func(*share.Settings) {})
		require.Equal(t, []string{"jobs"}, users().Used)
	})
}

func TestTopicWithoutAGroupIsUnread(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		unread := func() []string { return t.s.UnreadTopics(t.Context(), t.Image(), []string{"jobs", "dead", "missing"}) }
		t.configureTopic("jobs", share.KeyOwned, "true")
		require.Empty(t, unread())
		t.Remove(zklayout.GroupConfigPath("q"))
		require.Equal(t, []string{"jobs"}, unread())
		t.consumedTo.Store(new(int64(0)))
		require.Empty(t, unread())
	})
}

package queuehost

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

var keyA = queueadmin.Queue{Key: "A"}

func jobOfKey(key, value string) message {
	m := job(value)
	m.key = []byte(key)
	return m
}

// startBacklog has a member hold the first of n jobs with the key A, most of which are in a backlog. Each job fills a
// page.
func (c *fakeCluster) startBacklog(n int) *fakeMember {
	c.declare("q", func(set *share.Settings) {
		set.Ordered = true
		set.EntriesMax = 6
	})
	c.send(jobOfKey("A", "first"))
	for range n - 1 {
		c.send(message{key: []byte("A"), value: []byte(strings.Repeat("x", pageBytes))})
	}
	m := c.member("q", "holder")
	require.Equal(c, "first", m.fetch(9))
	c.s.livePartitions()[0].readAhead(int64(n)) // the fetch may have stopped after its first page
	return m
}

func TestSlowSearchForAKeyGoesOnInTheNextRequest(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		const jobs = 20
		m := t.startBacklog(jobs)
		t.logs["jobs"].beforeRead.Store(new(func() { _ = retry.Sleep(t.Context(), changeTime/4) }))
		var parts []queueadmin.Part
		for range jobs {
			parts = append(parts, t.manage(queueadmin.Cancel, keyA))
			if !parts[len(parts)-1].Unfinished {
				break
			}
		}
		t.logs["jobs"].beforeRead.Store(nil)

		require.Greater(t, len(parts), 2)
		require.Less(t, len(parts), jobs/2)
		require.EqualValues(t, jobs, parts[len(parts)-1].Changed, "all are cancelled in one step")
		m.ack(share.Release, 0)
		require.Empty(t, m.fetch(9))
	})
}

// Another partition's search may end only in a later request, so this one must not begin again.
func TestLongSearchIsKeptForItsCall(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		const jobs = 20
		t.declare("q", func(*share.Settings) {})
		for range jobs {
			t.send(message{key: []byte("B"), value: []byte(strings.Repeat("x", pageBytes))})
		}
		t.logs["jobs"].beforeRead.Store(new(func() { _ = retry.Sleep(t.Context(), changeTime/4) }))
		defer t.logs["jobs"].beforeRead.Store(nil)
		call := queueadmin.Queue{Key: "A", Call: "first"}
		part := t.manage(queueadmin.Cancel, call)
		require.True(t, part.Continues)
		for requests := 1; part.Continues; requests++ {
			require.False(t, part.Unfinished)
			require.Less(t, requests, jobs)
			part = t.manage(queueadmin.Cancel, call)
		}
		require.EqualValues(t, jobs, *part.End)

		require.False(t, t.manage(queueadmin.Cancel, call).Continues)
		require.True(t, t.manage(queueadmin.Cancel, queueadmin.Queue{Key: "A", Call: "second"}).Continues)
	})
}

func TestKeptSearchesAreBounded(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.declare("q", func(*share.Settings) {})
		for range 20 {
			t.send(message{key: []byte("B"), value: []byte(strings.Repeat("x", pageBytes))})
		}
		t.logs["jobs"].beforeRead.Store(new(func() { _ = retry.Sleep(t.Context(), changeTime/4) }))
		defer t.logs["jobs"].beforeRead.Store(nil)
		searches := &t.s.keySearches
		for i := range keptSearchesMax {
			require.True(t, searches.keep(keySearchID{call: fmt.Sprint(i)}, &keySearch{isComplete: i == 0}))
		}

		first, second := queueadmin.Queue{Key: "A", Call: "first"}, queueadmin.Queue{Key: "A", Call: "second"}
		require.True(t, t.manage(queueadmin.Cancel, first).Continues, "a complete search gives way")
		part := t.manage(queueadmin.Cancel, second)
		require.False(t, part.Continues)
		require.True(t, part.Unfinished)
		require.True(t, t.manage(queueadmin.Cancel, first).Continues)

		elapse(2 * keptSearchIdleLimit)
		searches.mu.Lock()
		defer searches.mu.Unlock()
		require.Empty(t, searches.kept)
		require.Zero(t, searches.bytes)
	})
}

func TestKeptSearchesShareTheirBytes(t *testing.T) {
	var searches keySearches
	key := queueadmin.Name(strings.Repeat("k", 1<<20))
	keep := func(call string, epoch int32) bool {
		return searches.keep(keySearchID{epoch: epoch, key: key, call: call}, &keySearch{isComplete: true})
	}
	const fit = keptSearchBytesMax / (1<<20 + 1)
	for epoch := range int32(fit) {
		require.True(t, keep("a", epoch))
	}
	require.False(t, keep("a", fit), "a call drops none of its own searches")
	require.True(t, keep("b", 0))
	require.Len(t, searches.kept, fit)
}

func TestSlowStateLeavesTimeForReading(t *testing.T) {
	withCluster(t, other, func(t *fakeCluster) {
		t.send(jobOfKey("B", strings.Repeat("x", pageBytes)), jobOfKey("B", strings.Repeat("x", pageBytes)), jobOfKey("A", "a"))
		t.otherIsDown.Store(true)
		time.AfterFunc(changeTime*3/2, func() { t.otherIsDown.Store(false) })
		require.EqualValues(t, 1, t.manage(queueadmin.Cancel, keyA).Changed)
	})
}

func TestArrivalsAreReportedEvenIfTheyHaveLeftTheLog(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.declare("q", func(*share.Settings) {})
		pass := func(since int64) [2]bool {
			ends := queueadmin.ByPartition[int64]{"jobs": {0: since}}
			byKey := t.manage(queueadmin.Cancel, queueadmin.Queue{Key: "A", Call: "c", From: ends})
			byID := t.manage(queueadmin.Find, queueadmin.Queue{ID: "a", Call: "c", Since: ends})
			require.Equal(t, [2]bool{byKey.HasArrived, byKey.MayHaveArrived}, [2]bool{byID.HasArrived, byID.MayHaveArrived})
			return [2]bool{byKey.HasArrived, byKey.MayHaveArrived}
		}
		t.send(jobOfKey("A", "a"), jobOfKey("B", "b"), jobOfKey("B", "c"))
		require.Equal(t, [2]bool{true, false}, pass(0))
		require.Equal(t, [2]bool{false, false}, pass(1))

		t.logs["jobs"].DeleteRecords(1)
		require.Equal(t, [2]bool{false, true}, pass(0))
		require.True(t, t.s.removals.isPaused(t.part()))
		require.Equal(t, [2]bool{false, false}, pass(1))

		t.s.HoldNewReaders(t.part().Topic, 0)()
		require.Equal(t, [2]bool{false, true}, pass(1))
		require.Equal(t, [2]bool{false, false}, pass(3))
	})
}

func TestBacklogThatGrowsDuringTheSearchIsReadToItsEnd(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		const jobs = 8
		t.startBacklog(jobs)
		log := t.logs["jobs"]
		log.beforeRead.Store(new(func() {
			log.beforeRead.Store(nil)
			for range 3 {
				t.send(message{key: []byte("A"), value: []byte(strings.Repeat("y", pageBytes))})
			}
			t.s.livePartitions()[0].readAhead(jobs + 3) // as a fetch does
		}))

		part := t.manage(queueadmin.Cancel, keyA)
		require.Nil(t, part.Refusal)
		require.EqualValues(t, jobs+3, part.Changed)
	})
}

func TestUnsavedCancellationOfAKeyStaysUnfinished(t *testing.T) {
	withCluster(t, other, func(t *fakeCluster) {
		t.startBacklog(8)
		sparing := queueadmin.Queue{Key: "A", Spared: queueadmin.ByPartition[[]int64]{"jobs": {0: {0, 99}}}}
		t.otherIsDown.Store(true)
		require.True(t, t.manage(queueadmin.Cancel, sparing).Unfinished)
		require.True(t, t.manage(queueadmin.Cancel, sparing).Unfinished)

		t.otherIsDown.Store(false)
		part := t.manage(queueadmin.Cancel, sparing)
		require.False(t, part.Unfinished)
		require.Equal(t, []int64{0}, part.Offsets)
		t.reelect("jobs")
		require.Len(t, t.manage(queueadmin.Find, keyA).Messages, 1)
	})
}

func TestKeysOwnMessagesMakeRoomForItsLaterOnes(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.declare("q", func(set *share.Settings) { set.EntriesMax = 3 })
		t.send(jobOfKey("B", "b"))
		t.send(slices.Repeat([]message{jobOfKey("A", "a")}, 7)...)
		t.send(jobOfKey("B", "b"), jobOfKey("B", "b"), jobOfKey("A", "beyond"))

		part := t.manage(queueadmin.Cancel, keyA)
		require.EqualValues(t, 7, part.Changed)
		require.Contains(t, fmt.Sprint(part.Refusal), "not among the first 3")
	})
}

func TestHoldEndsWithTheKeysNextRequestOrByItself(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.declare("q", func(*share.Settings) {})
		t.send(jobOfKey("B", "first"))
		m := t.member("q", "worker")
		require.Equal(t, "first", m.fetch(9))
		hold := queueadmin.Queue{Key: "A", Hold: true}

		t.manage(queueadmin.Cancel, hold)
		t.send(jobOfKey("A", "successor"), jobOfKey("B", "second"))
		t.manage(queueadmin.Cancel, queueadmin.Queue{Key: "C"})
		require.Empty(t, m.fetch(9))
		require.EqualValues(t, 1, t.manage(queueadmin.Cancel, keyA).Changed)
		require.Equal(t, "second", m.fetch(9))

		t.manage(queueadmin.Cancel, hold)
		t.send(jobOfKey("A", "later"))
		require.Empty(t, m.fetch(9))
		elapse(holdMax)
		require.Equal(t, "later", m.fetch(9))
	})
}

// A request reads the log's end, and then waits for the queue's state. A job that arrives meanwhile may be handed out
// just before the hold begins.
func TestHoldCancelsAJobThatArrivesWhileItsRequestWaits(t *testing.T) {
	withCluster(t, other, func(t *fakeCluster) {
		t.otherIsDown.Store(true)
		t.send(jobOfKey("B", "first"))
		time.AfterFunc(100*time.Millisecond, func() {
			t.send(jobOfKey("A", "successor"))
			t.otherIsDown.Store(false)
		})
		part := t.manage(queueadmin.Cancel, queueadmin.Queue{Key: "A", Hold: true})
		require.False(t, part.Unfinished)
		require.EqualValues(t, 1, part.Changed)
	})
}

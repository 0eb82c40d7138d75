package queuehost

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// TestMutants checks that the tests of lost tails find planted bugs:
//
//	go test ./mq/internal/queue/queuehost -run TestMutants -v -mutants all
func TestMutants(t *testing.T) {
	sim.Mutants{Dir: "../..", Tests: "TestLostTail.*"}.Test(t)
}

// withLostTail finishes three jobs in epoch 0. Epoch 1 has only the first of them, and then the jobs x, y and z.
func withLostTail(t *testing.T, test func(*fakeCluster)) {
	withCluster(t, other, func(t *fakeCluster) {
		t.send(job("a"))
		t.send(job("b"), job("c"))
		m := t.member("q", "old")
		require.Equal(t, "a b c", m.fetch(9))
		m.ack(share.Accept, 0, 1, 2)
		m.close()
		elapse(time.Minute)

		log := t.logs["jobs"]
		log.change(func() {
			log.batches = log.batches[:1]
			log.end = 1
		})
		t.endEpoch("jobs")
		t.send(job("x"), job("y"), job("z"))
		t.configureTopic("jobs", share.KeyDeleteFinished, "true")
		test(t)
	})
}

func (c *fakeCluster) storedNext() int64 {
	return c.s.Call(c.Context(), &share.Call{Op: share.Read, Group: "q", Part: c.part()}).State.Next
}

func TestLostTailIsCutBeforeAnyClaim(t *testing.T) {
	withLostTail(t, func(t *fakeCluster) {
		require.EqualValues(t, 3, t.counts(queueadmin.CountMessages).Ready)
		unneeded, err := t.s.Unneeded(t.part().Topic, 0)
		require.NoError(t, err)
		require.Equal(t, intervals.Of(0, 1), unneeded)
		require.EqualValues(t, 3, t.storedNext())
		require.Equal(t, "x y z", t.member("q", "m").fetch(9))
	})
}

func TestLostTailIsCutByTheSweeper(t *testing.T) {
	withLostTail(t, func(t *fakeCluster) {
		elapse(time.Hour)
		require.EqualValues(t, 1, t.logStart("jobs"))
		require.EqualValues(t, 1, t.storedNext())
		t.reelect("jobs")
		require.Equal(t, "x y z", t.member("q", "m").fetch(9))
		require.Equal(t, 1, strings.Count(t.logged(), "has lost its last records"))
	})
}

func TestLostTailWaitsForTheEndOfItsEpoch(t *testing.T) {
	withLostTail(t, func(t *fakeCluster) {
		log := t.logs["jobs"]
		log.change(func() { log.epochEndCode = kerr.NotLeaderOrFollower })
		m := t.member("q", "m")
		require.Empty(t, m.fetch(9))
		elapse(time.Minute)
		require.Zero(t, t.logStart("jobs"))
		require.True(t, t.manage(queueadmin.CountMessages, queueadmin.Queue{}).Unfinished)
		_, err := t.s.Unneeded(t.part().Topic, 0)
		require.ErrorIs(t, err, errNeedsUnknown)

		log.change(func() { log.epochEndCode = kerr.None })
		require.Equal(t, "x y z", m.fetch(9))
	})
}

func TestLostTailDoesNotUndoALaterReset(t *testing.T) {
	withLostTail(t, func(t *fakeCluster) {
		reset := &share.Call{Op: share.Reset, Group: "q", Part: t.part(), State: share.State{Next: 3, Recall: 3}}
		require.Zero(t, t.s.Call(t.Context(), reset).Code)
		require.Equal(t, "z", t.member("q", "m").fetch(9))
		require.NotContains(t, t.logged(), "has lost its last records")
	})
}

func TestLostTailCutsTheMarksOfDeadLetters(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		log := t.logs["dead"]
		log.add(t.batchOf(batch.NewSpec(), job("dropped", share.LetterGroup, "q")))
		t.marks = []share.LetterMarks{{Queue: []byte("q"), Offsets: intervals.Of(0, 3), SavedIn: wire.EpochOf(0)}}
		t.endEpoch("dead")
		log.add(t.batchOf(batch.NewSpec(), job("new", share.LetterGroup, "q")))
		t.configureTopic("dead", share.KeyDeleteLetters, "true")
		dead := t.Image().Topics.Get("dead").ID

		unneeded, err := t.s.UnneededRecords(dead, 0)
		require.NoError(t, err)
		require.True(t, unneeded.IsEmpty(), "no queue has created the topic")

		t.configureTopic("dead", share.KeyOwned, "true")
		unneeded, err = t.s.UnneededRecords(dead, 0)
		require.NoError(t, err)
		require.Empty(t, unneeded.Offsets)
		require.Equal(t, intervals.Of(0, 1), unneeded.Candidates)
	})
}

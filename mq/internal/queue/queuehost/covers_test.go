package queuehost

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// runFirstCopy sends three copies of a job, and returns the member that has accepted the first.
func (c *fakeCluster) runFirstCopy() *fakeMember {
	copied := job("a", share.HeaderCoalesce, "")
	copied.key = []byte("doc")
	for range 3 {
		c.send(copied)
	}
	m := c.member("q", "m")
	require.Equal(c, "a", m.fetch(1))
	m.ack(share.Accept, 0)
	return m
}

func (t *coverTable) counted() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.count
}

func (t *coverTable) fill() (reserved int) {
	for t.reserve() {
		reserved++
	}
	return reserved
}

func TestCoversOutlastTheLastReceiver(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.runFirstCopy().close()
		elapse(time.Hour)
		require.Empty(t, t.s.livePartitions())
		require.Empty(t, t.member("q", "next").fetch(1))
		elapse(time.Minute)
		require.Zero(t, t.s.covers.counted())
		require.Equal(t, share.Outcomes{Handled: 1, Coalesced: 2}, t.s.Outcomes()["q"])
	})
}

func TestCopyRunsWithoutItsCover(t *testing.T) {
	for name, loseCover := range map[string]func(*fakeCluster){
		"a new epoch": func(t *fakeCluster) {
			t.runFirstCopy()
			t.reelect("jobs")
		},
		"a new epoch without a receiver": func(t *fakeCluster) {
			t.runFirstCopy().close()
			t.reelect("jobs")
		},
		"a reset of offsets": func(t *fakeCluster) {
			t.runFirstCopy().close()
			require.Zero(t, t.s.callStoreOnce(t.Context(), &share.Call{Op: share.Reset, Group: "q", Part: t.part()}).Code)
		},
		"no memory": func(t *fakeCluster) {
			reserved := t.s.covers.fill()
			t.runFirstCopy()
			t.s.covers.release(reserved)
		},
		"running queues need the memory": func(t *fakeCluster) {
			t.runFirstCopy().close()
			require.Equal(t, brokerCoversMax, t.s.covers.fill())
			t.s.covers.release(brokerCoversMax)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, self, func(t *fakeCluster) {
				loseCover(t)
				require.Equal(t, "a", t.member("q", "next").fetch(9))
				require.Zero(t, t.s.covers.counted())
			})
		})
	}
}

func TestAcceptFromAnEarlierEpochCoversNothing(t *testing.T) {
	for elections := 1; elections <= 2; elections++ {
		withCluster(t, self, func(t *fakeCluster) {
			copied := job("a", share.HeaderCoalesce, "")
			copied.key = []byte("doc")
			t.send(copied)
			m := t.member("q", "m")
			require.Equal(t, "a", m.fetch(1))
			t.send(copied)
			t.send(copied)
			for range elections {
				t.reelect("jobs")
				require.Equal(t, kerr.InvalidRecordState, m.tryAck(0, share.Renew, share.Remark{}))
				elapse(time.Minute)
			}

			require.Equal(t, "a", m.fetch(1))
			m.ack(share.Accept, 0) // of the first run
			require.Equal(t, "a", m.fetch(1))
			m.ack(share.Accept, 1)
			require.Empty(t, m.fetch(1))
		})
	}
}

func TestCopyInAnOpenTransactionRuns(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		log := t.logs["jobs"]
		log.change(func() { log.openFrom = 2 })
		m := t.runFirstCopy()
		log.change(func() { log.openFrom = share.Never })
		require.Equal(t, "a", m.fetch(9))
		m.ack(share.Accept, 2)
	})
}

func TestDuplicateIsCountedOnce(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.declare("q", func(set *share.Settings) { set.DuplicateWindow = 60_000 })
		m := t.startJob()
		m.ack(share.Accept, 0)
		for range 2 { // the second leader rereads the first duplicate
			t.send(job("a"))
			require.Empty(t, m.fetch(1))
			m.close()
			t.reelect("jobs")
		}
		require.Equal(t, share.Outcomes{Handled: 1, Duplicates: 2}, t.s.Outcomes()["q"])
	})
}

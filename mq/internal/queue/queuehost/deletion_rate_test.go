package queuehost

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// elapseWithoutTokens lets time pass while other logs take every token.
func (c *fakeCluster) elapseWithoutTokens(d time.Duration) {
	for range d / time.Second {
		for range deletionsBurst {
			c.s.deletionRate.take()
		}
		elapse(time.Second)
	}
}

func TestSmallDeletionsWaitFiveMinutesAtMost(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.configureTopic("jobs", share.KeyDeleteFinished, "true")
		t.elapseWithoutTokens(time.Second)
		t.startJob().ack(share.Accept, 0)
		t.sendDelayed(delayed("b", time.Second))

		t.elapseWithoutTokens(4 * time.Minute)
		require.Zero(t, t.logStart("jobs"))
		require.Zero(t, t.logStart(delay.Topic))
		t.elapseWithoutTokens(time.Minute)
		require.Positive(t, t.logStart("jobs"))
		require.Positive(t, t.logStart(delay.Topic))
	})
}

func TestWaitsForBudgetAndTurnDoNotAddUp(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.configureTopic("jobs", share.KeyDeleteFinished, "true")
		log := t.logs["jobs"]
		log.change(func() { log.cost = 1 << 20 })
		t.startJob().ack(share.Accept, 0)
		t.elapseWithoutTokens(2 * time.Minute)

		log.change(func() { log.cost = 0 })
		t.elapseWithoutTokens(2 * time.Minute)
		require.Zero(t, t.logStart("jobs"))
		t.elapseWithoutTokens(time.Minute)
		require.Positive(t, t.logStart("jobs"))
	})
}

func TestDeletionThatDoesNotHappenTakesNoToken(t *testing.T) {
	withCluster(t, other, func(t *fakeCluster) {
		t.configureTopic("jobs", share.KeyDeleteFinished, "true")
		t.consumedTo.Store(new(int64(0)))
		t.startJob().ack(share.Accept, 0)
		elapse(time.Minute)
		t.otherIsDown.Store(true)
		elapse(time.Minute)

		t.s.deletionRate.mu.Lock()
		defer t.s.deletionRate.mu.Unlock()
		require.Zero(t, t.s.deletionRate.fullAt)
	})
}

package queuehost

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

func plainWithID(id, value string, wait time.Duration) message {
	m := delayed(value, wait)
	m.add(share.HeaderID, id)
	return m
}

func endingOf(id, value string, wait time.Duration) message {
	m := plainWithID(id, value, wait)
	m.add(share.HeaderReplace, "1")
	m.add(delay.HeaderEnds, id)
	return m
}

// appendDelayed appends messages to the log of delayed messages, without a broker's checks.
func (c *fakeCluster) appendDelayed(messages ...message) {
	c.logs[delay.Topic].add(c.batchOf(batch.NewSpec(), messages...))
	synctest.Wait()
}

func TestEndingEndsOnlyEarlierMessagesUnderEachLeader(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.appendDelayed(plainWithID("a", "earlier", time.Minute), endingOf("a", "moved", time.Hour), plainWithID("a", "later", 2*time.Hour))
		t.reelect(delay.Topic)
		elapse(3 * time.Hour)
		require.Equal(t, "moved later", t.valuesIn("jobs"))
	})
}

func TestEndingFindsAMessageBeyondAFullIndex(t *testing.T) {
	defer func(limit int) { indexedIDsMax = limit }(indexedIDsMax)
	indexedIDsMax = 1
	withCluster(t, self, func(t *fakeCluster) {
		t.appendDelayed(plainWithID("a", "fills", time.Hour), endingOf("b", "first", time.Minute))
		t.appendDelayed(plainWithID("c", "ended", time.Hour))
		t.appendDelayed(endingOf("c", "moved", 2*time.Hour))
		elapse(3 * time.Hour)
		require.Equal(t, "first fills moved", t.valuesIn("jobs"))
	})
}

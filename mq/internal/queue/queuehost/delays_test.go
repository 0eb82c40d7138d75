package queuehost

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

func delayed(value string, wait time.Duration) message {
	return job(value, delay.HeaderTopic, "jobs", delay.HeaderPartition, "0", delay.HeaderWait, fmt.Sprint(wait.Milliseconds()))
}

func (c *fakeCluster) sendDelayed(messages ...message) {
	records := c.batchOf(batch.NewSpec(), messages...)
	require.Zero(c, c.s.CheckDelayed(0, records, fakeRights{}))
	c.logs[delay.Topic].add(records)
	synctest.Wait()
}

func TestDelayedMessagesArriveOnceAcrossLeaders(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.sendDelayed(delayed("late", time.Hour), delayed("soon", time.Minute))
		elapse(59 * time.Second)
		require.Empty(t, t.valuesIn("jobs"))
		elapse(2 * time.Second)
		require.Equal(t, "soon", t.valuesIn("jobs"))
		require.EqualValues(t, 1, t.counts(queueadmin.CountDelayed).Delayed)

		t.reelect(delay.Topic)
		elapse(time.Hour)
		require.Equal(t, "soon late", t.valuesIn("jobs"))
		require.GreaterOrEqual(t, t.logStart(delay.Topic), int64(2))
	})
}

func TestDelayedBatchOfUnknownOutcomeKeepsItsID(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.produceCode.Store(int32(kerr.RequestTimedOut))
		t.sendDelayed(delayed("a", time.Second))
		elapse(20 * time.Second)
		require.Contains(t, t.logged(), "delayed messages cannot be appended")
		t.reelect(delay.Topic)
		t.produceCode.Store(0)
		elapse(time.Minute)
		require.Equal(t, "a", t.valuesIn("jobs"))
		t.requireOneBatchID()
	})
}

func TestRefusedDelayedMessageIsKept(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.produceCode.Store(int32(kerr.InvalidRecord))
		t.sendDelayed(delayed("a", time.Second))
		elapse(10 * time.Minute)
		t.produceCode.Store(0)
		elapse(time.Hour)
		require.Equal(t, "a", t.valuesIn("jobs"))
	})
}

func TestUndeliverableMessageIsRefusedWhenSent(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		good := delayed("a", time.Second)
		check := func(m message, rights fakeRights) backend.AppendResult {
			return t.s.CheckDelayed(0, t.batchOf(batch.NewSpec(), good, m), rights)
		}
		moved := delayed("a", time.Second)
		moved.add(delay.HeaderFirst, "0")
		for why, m := range map[string]message{
			"needs the headers":    job("a"),
			"reserved for brokers": moved,
			"jobs takes 4096":      delayed(strings.Repeat("a", 5000), time.Second),
		} {
			result := check(m, fakeRights{})
			require.Equal(t, kerr.InvalidRecord, result.Code)
			require.Equal(t, []int32{1}, result.Records)
			require.Contains(t, result.Message, why)
		}

		require.Equal(t, kerr.CorruptMessage, t.s.CheckDelayed(0, []byte("no batch"), fakeRights{}).Code)
		require.Equal(t, kerr.TopicAuthorizationFailed, check(good, fakeRights{write: kerr.TopicAuthorizationFailed}).Code)
		t.configureTopic("jobs", "cleanup.policy", "compact")
		require.Contains(t, check(good, fakeRights{}).Message, "has no key")
	})
}

func TestCancelledAndPurgedDelaysSurviveAnElection(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.sendDelayed(delayed("purged", time.Minute), delayed("cancelled", time.Minute))
		found := t.manage(queueadmin.FindDelayed, queueadmin.Queue{ID: "cancelled"}).Messages
		require.Len(t, found, 1)
		require.EqualValues(t, 1, t.manage(queueadmin.CancelDelayed, queueadmin.Queue{Cancel: map[int32][]int64{0: {found[0].First}}}).Changed)
		require.EqualValues(t, 1, t.manage(queueadmin.PurgeDelayed, queueadmin.Queue{}).Changed)

		t.reelect(delay.Topic)
		elapse(2 * time.Minute)
		require.Empty(t, t.member("q", "m").fetch(9))
		require.Equal(t, "purged", t.member("another", "m").fetch(9))
	})
}

// The log has many pages, which a new leader and a count read into the same memory.
func TestLongDelayLogIsReadInLittleMemory(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		const messages, valueBytes = 4000, 2000
		for range messages {
			t.logs[delay.Topic].add(t.batchOf(batch.NewSpec(), delayed(strings.Repeat("a", valueBytes), time.Hour)))
		}
		synctest.Wait()

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		t.reelect(delay.Topic)
		elapse(time.Minute)
		require.EqualValues(t, messages, t.counts(queueadmin.CountDelayed).Delayed)
		runtime.ReadMemStats(&after)
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(messages*valueBytes))
	})
}

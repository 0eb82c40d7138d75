package queuehost

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

func withLetters(set *share.Settings) {
	set.DeadLetters = "dead"
	set.LetterTopics = []string{"dead"}
	set.LettersFrom = "jobs"
	set.LetterCopies = true
}

func TestLetterOfUnknownOutcomeKeepsItsBatchID(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.declare("q", withLetters)
		m := t.startJob()
		t.produceCode.Store(int32(kerr.RequestTimedOut))
		m.ack(share.Reject, 0)
		elapse(time.Minute)
		require.EqualValues(t, 1, t.counts(queueadmin.CountMessages).Dying)
		require.Equal(t, "jobs", t.topicConfig("dead")[share.KeyLetterSources], "the topic is protected before its first letter")

		t.reelect("jobs")
		t.produceCode.Store(0)
		require.Empty(t, m.fetch(1))
		require.Equal(t, "a", t.valuesIn("dead"))
		t.requireOneBatchID()
		require.Empty(t, t.counts(queueadmin.CountMessages).Dying)
		require.EqualValues(t, 1, t.counts(queueadmin.CountDead).Dead)
	})
}

func TestLetterWaitsForATopicThatTakesLetters(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.declare("q", withLetters)
		t.configureTopic("dead", share.KeyTakesLetters, "false")
		m := t.startJob()
		m.ack(share.Reject, 0)
		require.Empty(t, m.fetch(1))
		require.True(t, m.last.Notice.NoLetterTopic)
		elapse(time.Minute)
		require.Contains(t, t.logged(), "the topic lacks")
		require.Empty(t, t.valuesIn("dead"))

		t.configureTopic("dead", share.KeyTakesLetters, "true")
		elapse(time.Minute)
		require.Equal(t, "a", t.valuesIn("dead"))
	})
}

func TestLargeLetterRaisesItsTopicsLimit(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.declare("q", withLetters)
		t.declare("q", func(set *share.Settings) { set.LetterTopicGrows = true })
		t.configureTopic("dead", "max.message.bytes", "70")
		m := t.startJob()
		m.ack(share.Reject, 0)
		elapse(time.Second)
		require.Equal(t, "4096", t.topicConfig("dead")["max.message.bytes"])
		require.Regexp(t, "raised for a dead letter.* to=4096\n", t.logged())
		require.Equal(t, "a", t.valuesIn("dead"))
	})
}

func TestNewSourceOfLettersNeedsWrite(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.declare("q", withLetters)
		t.declare("q", func(set *share.Settings) { set.LettersFrom = "" })
		reader := t.member("q", "reader")
		reader.rights.write = kerr.TopicAuthorizationFailed
		admit := func() kerr.Code { return t.s.AdmitSource(t.Context(), "q", t.part().Topic, reader.rights) }
		require.Equal(t, kerr.TopicAuthorizationFailed, admit())
		require.Equal(t, kerr.TopicAuthorizationFailed, reader.fetchResult(1).Code)

		t.startJob()
		require.Equal(t, kerr.None, admit(), "the group has a state in the topic")
		t.declare("q", func(set *share.Settings) { set.LettersFrom = "others" })
		require.Equal(t, kerr.TopicAuthorizationFailed, admit())
		require.Equal(t, kerr.TopicAuthorizationFailed, reader.fetchResult(1).Code)
	})
}

// The sweeper starts the partition to forget the id of "handled", which is all that an unlisted topic allows.
func TestUnlistedSourceGetsNoLettersFromTheSweeper(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.declare("q", withLetters)
		t.declare("q", func(set *share.Settings) { set.DuplicateWindow = 10 * time.Minute.Milliseconds() })
		t.configureTopic("dead", share.KeyTakesLetters, "false")
		t.send(job("handled"), job("rejected"))
		m := t.member("q", "m")
		require.Equal(t, "handled rejected", m.fetch(2))
		m.ack(share.Accept, 0)
		m.ack(share.Reject, 1)
		m.close()

		t.declare("q", func(set *share.Settings) { set.LettersFrom = "others" })
		t.reelect("jobs") // the next leader knows nothing of the member's rights
		t.configureTopic("dead", share.KeyTakesLetters, "true")
		elapse(time.Hour)
		require.Empty(t, t.valuesIn("dead"))
		require.Empty(t, t.s.livePartitions())
		stored := t.s.Call(t.Context(), &share.Call{Op: share.Read, Group: "q", Part: t.part()}).State
		require.Positive(t, stored.Recall, "the id is forgotten")

		t.declare("q", withLetters)
		require.Empty(t, t.member("q", "next").fetch(1))
		elapse(time.Minute)
		require.Equal(t, "rejected", t.valuesIn("dead"))
	})
}

func TestCountRefusesMarksThatNoBrokerWouldStore(t *testing.T) {
	withCluster(t, self, func(t *fakeCluster) {
		t.declare("q", withLetters)
		marks := queueadmin.Position{Metadata: "v1" + strings.Repeat(".1.1", share.RedrivenBytesMax/4)}
		result := t.manageQueue(queueadmin.CountDead, queueadmin.Queue{Redriven: map[int32]queueadmin.Position{0: marks}})
		require.NotNil(t, result.Error)
		require.Equal(t, kerr.InvalidRequest, result.Error.Code)
	})
}

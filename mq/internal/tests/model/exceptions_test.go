//go:build integration

package model_test

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// An exception is a rule that the model needs beyond the four rules on deletion and the ordinary guarantees. A change
// of the product that needs a new exception gives its users a new rule to learn.
type exception string

// With these, a message does not arrive where it might be expected. Each follows a call that asks to end or to move it.
const (
	cancelDeclaresIfFound exception = "Cancel declares the queue only if it finds a message that is due"
	lonePurgeDropsDelayed exception = "a delayed message that all of its topic's readers have purged or cancelled is taken from later readers too"
	purgeOutlivesDelete   exception = "a delayed message that a name has purged or cancelled stays hidden from it after Delete"
	resultsOutliveDelete  exception = "after Delete, a queue of the same name skips a message whose result is still stored"
	jobRedrivesToOwnTopic exception = "a JobQueue redrives to its present Topic, and to priority 0 if it lacks the letter's"
)

// With these, records or topics stay longer.
const (
	subscribersOwnNothing exception = "Delete keeps the topics that an EventQueue has created, and an EventQueue's Delete those of other names"
	priorityIsATopic      exception = "a topic's own retention.ms does not apply to its higher priorities"
	offsetsGetADay        exception = "a group that has been away for too long gets a day after a broker's start"
	skippedRecordsWait    exception = "a record that a queue will skip stays until its receiver runs"
	redrivenRecordsWait   exception = "a redriven record stays for five minutes, in case a second copy follows"
	redriveIsASend        exception = "Redrive creates the topic, even without dead letters"
)

// These weaken other promises.
const (
	orphanExpiresLate        exception = "after the last receiver was killed, a message may expire only at the next fetch"
	widenedFilterExpiresLate exception = "a message that has arrived before a receiver's filter selected it may expire only at a fetch"
	addedPriorityExpiresLate exception = "the messages of a priority that a sender has added expire only after Declare or Receive"
	outageForgetsSkips       exception = "after an outage, a wider filter may get messages that the queue had skipped"
	embedderLosesLocks       exception = "the client that embeds the only broker loses its locks if that broker alone is killed"
	turnsWaitForOrder        exception = "with turns by key, a message also waits for an earlier ordered or coalescing one of its key"
	narrowerTopicRefuses     exception = "a Send can fail if its topic was deleted, and comes back with fewer partitions"
)

// witnesses has a short sequence for each exception, on which the model is wrong without it.
var witnesses = []struct {
	exception exception
	place     place
	steps     string
}{
	{cancelDeclaresIfFound, withRetention, "cancel job:a/a; produce a; month; look"},
	{lonePurgeDropsDelayed, inMemory, "send job:a/a soon; purge job:a/a; declare event:x/a; wait; receive event:x/a"},
	{purgeOutlivesDelete, withRetention, "send event:x/a soon; purge event:x/a; wait; delete event:x/a; receive event:x/a"},
	{resultsOutliveDelete, inMemory, "produce a; receive event:x/a,results; delete event:x/a,results; receive event:x/a,results"},
	{jobRedrivesToOwnTopic, inMemory, "send job:a/b; receive job:a/b reject; redrive job:a/a; receive job:a/a"},

	{subscribersOwnNothing, inMemory, "declare event:x/a; delete event:x/a"},
	{priorityIsATopic, withRetention, "declare event:x/a,levels; retention a forever; send event:x/a,levels urgent; receive event:x/a,levels; month; look"},
	{offsetsGetADay, withLimits, "send job:a/a; consume ga/a; month; consume ga/a"},
	{skippedRecordsWait, inMemory, "declare event:x/a; declare job:a/a; send job:a/a soon; purge event:x/a; wait; receive job:a/a; wait; look"},
	{redrivenRecordsWait, inMemory, "send job:a/a; receive job:a/a reject; redrive job:a/a; receive job:a/a; month; look"},
	{redriveIsASend, inMemory, "redrive event:x/a; look"},

	{orphanExpiresLate, inMemory, "send job:a/a ttl; listen job:a/a hold elsewhere; wait; wait; crash; wait; look; receive job:a/a; look"},
	{widenedFilterExpiresLate, inMemory, "declare event:x/a,even; send event:x/a ttl; receive event:x/a fail; month; look; receive event:x/a; look"},
	{addedPriorityExpiresLate, inMemory, "declare job:a/a; send job:a/a,levels urgent ttl; month; look; declare job:a/a,levels; look"},
	// The commit shows both messages to one fetch. A fetch that only skips would save its progress.
	{outageForgetsSkips, inFiles, "send event:x/a; listen event:x/a,odd hold; send event:x/a commit; kill; receive event:x/a"},
	{embedderLosesLocks, inMemory, "listen job:a/a hold; send job:a/a; bounce"},
	{turnsWaitForOrder, inMemory, "send job:a/a,limited on key1; send job:a/a,limited key1; receive job:a/a,limited fail"},
	{narrowerTopicRefuses, inMemory, "send job:a/a elsewhere; grow a; receive job:a/a elsewhere; delete job:a/a; send job:a/a elsewhere"},
}

func TestEachExceptionIsNeeded(t *testing.T) {
	t.Parallel()
	for _, w := range witnesses {
		events := run(t, w.place, parseSequence(w.steps))
		require.Nil(t, check(w.place, events), w.exception)
		require.NotNil(t, replay(w.place, events, w.exception).disagreement, "the model does not need this exception: %s", w.exception)
	}
}

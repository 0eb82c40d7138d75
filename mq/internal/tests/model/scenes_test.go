//go:build integration

package model_test

import "testing"

// scenes are fixed sequences. The few seeds of an ordinary run reach these situations only by chance.
var scenes = []struct {
	name  string
	place place
	steps string
}{
	{
		"a queue is declared right after its deletion", withRetention,
		"produce a; receive event:x/a; wait; delete event:x/a; declare event:x/a; month; receive event:x/a",
	},
	{
		"cancelled jobs with IDs leave a topic on which their queue has never had a receiver", inMemory,
		"send job:a/b,once key1; declare job:a/a,once; cancel job:a/a,once key1; month; look",
	},
	{
		"a name has one waiting job, in any priority and through a kill", inFiles,
		"send job:a/a,levels late named; send job:a/a,levels soon urgent named; kill; look; wait; send job:a/a,levels late named; month; receive job:a/a,levels",
	},
	{
		"Replace ends the plain jobs that have its key or none", inMemory,
		"send job:a/a late shared key1; send job:a/a late shared key2; send job:a/a late shared; send job:a/a soon named key1 commit; look; month; receive job:a/a",
	},
	{
		"only the newest version follows a running one, while each broker is killed", onThreeBrokers,
		"listen job:a/a hold; send job:a/a named; send job:a/a named; bounce; bounce; bounce; send job:a/a named; look; finish job:a/a; look",
	},
	{
		"the Cancel that declares a queue does not count a version that a newer one has ended", inMemory,
		"send event:x/b named; send event:x/b named; send event:x/b named; cancel event:x/b; receive event:x/b",
	},
	{
		"a version that awaits its retry makes way after a kill", inFiles,
		"send job:a/a named; receive job:a/a fail; kill; send job:a/a named; receive job:a/a; look; month; receive job:a/a",
	},
	{
		"CancelKey ends a key's dead, delayed and waiting jobs and its schedule, and spares another key's", inFiles,
		"send job:a/a key1 apart; receive job:a/a reject; send job:a/a key1 late apart; send job:a/a key1 repeat; send job:a/a key1 apart; look; cancel job:a/a key1; kill; look; receive job:a/a",
	},
	{
		"ticks pass a window and pile up, Purge spares their schedule, and Cancel ends it for a subscriber too", inMemory,
		"declare event:x/a; send job:a/a,once repeat; month; look; receive job:a/a,once fail; purge job:a/a,once; month; look; cancel job:a/a,once; month; look",
	},
	{
		"after an outage only the latest tick is sent, by the schedule's last version", inFiles,
		"send job:a/a repeat; send job:a/a repeat key1 commit; send job:a/a repeat abort; days; look; kill; wait; wait; wait; receive job:a/a; look",
	},
	{
		"a sender's window and order hold only for its messages", inMemory,
		"send job:a/a unique shared; send job:a/a unique shared; send job:a/a shared; send job:a/a inorder key1; send job:a/a key1; receive job:a/a fail; look",
	},
	{
		"in order, only adjacent copies share a run", inMemory,
		"send job:a/a,ordered on apart; send job:a/a,ordered off apart; send job:a/a,ordered on apart; send job:a/a,ordered on apart; receive job:a/a,ordered",
	},
	{
		"a window skips no copy with Coalesce", inMemory,
		"listen job:a/a,once; send job:a/a,once on shared; send job:a/a,once on shared",
	},
	{
		"purged messages go although none has an ID for the window", withRetention,
		"receive event:x/b,once; send event:x/b,once on; purge event:x/b,once; month; look",
	},
	{
		"Get describes a version that is not due, but no schedule", inMemory,
		"listen job:a/a,results; send job:a/a,results named; send job:a/a,results late named; look; send job:a/a,results repeat; look",
	},
	{
		"a redriven tick hides no later one, and ticks coalesce only with each other", inMemory,
		"send job:a/a,results repeat on; days; send job:a/a,results on; receive job:a/a,results reject; month; receive job:a/a,results; " +
			"redrive job:a/a,results; look; receive job:a/a,results; look",
	},
	{
		"a result skips no later job, and Get describes the newest", inMemory,
		"listen job:a/a,results; send job:a/a,results shared; send job:a/a,results shared; look; send job:a/a,results late named; look; send job:a/a,results late shared; look",
	},
	{
		"a delayed job that two of its three queues have cancelled reaches the third", inMemory,
		"declare job:a/a; declare event:x/a; declare event:y/a; send job:a/a soon key1; cancel job:a/a key1; cancel event:x/a key1; wait; receive event:y/a",
	},
	{
		"a delayed job that all its queues have cancelled reaches a consumer group", inMemory,
		"declare job:a/a; declare event:x/a; send job:a/a; consume ga/a; send job:a/a soon key1; cancel job:a/a key1; cancel event:x/a key1; wait; consume ga/a",
	},
	{
		"unread messages with other IDs keep no finished job", withDefaults,
		"send job:a/a repeat; send job:a/a unique; produce a; receive job:a/a; month; look",
	},
	{
		"an unread duplicate is skipped after the daily search", withDefaults,
		"send job:a/a,once shared; receive job:a/a,once; send job:a/a,once shared; month; look; kill; receive job:a/a,once",
	},
	{
		"a retry counts no deleted record", inFiles,
		"produce a; receive event:x/a fail; trim a; retry event:x/a",
	},
	{
		"finished jobs go from behind one that awaits its retry", withDefaults,
		"send job:a/a; receive job:a/a fail; send job:a/a key1; receive job:a/a,even; restart; wait; look; month; receive job:a/a",
	},
	{
		"finished jobs stay for a second queue and for a group", onThreeBrokers,
		"declare job:a/a; declare event:x/a; send job:a/a; consume ga/a; send job:a/a; receive job:a/a fail; bounce; wait; wait; wait; look; " +
			"receive event:x/a; kill; wait; wait; wait; look; consume ga/a; month; receive job:a/a",
	},
	{
		"a dropped dead letter goes from behind an open one", withDefaults,
		"send job:a/a; send job:a/a; send job:a/a; receive job:a/a reject; drop job:a/a; send job:a/a; receive job:a/a reject; drop job:a/a; " +
			"restart; wait; look; redrive job:a/a; receive job:a/a",
	},
	{
		"a rewrite keeps the delayed jobs around a cancelled one", inFiles,
		"send job:a/a late key1; send job:a/a late key1; undelay job:a/a; send job:a/a late named; days; wait; days; wait; look; kill; month; receive job:a/a",
	},
	{
		"a deploy changes the filter", inMemory,
		"declare job:a/a,odd; receive job:a/a,even; send job:a/a; receive job:a/a,even; look; receive job:a/a,odd; wait; look",
	},
	{
		"the order of a key outlasts a restart", inFiles,
		"send job:a/a,ordered key1; receive job:a/a,ordered fail; restart; receive job:a/a,ordered; retry job:a/a,ordered; receive job:a/a,ordered",
	},
	{
		"a key keeps its limit while each broker is killed", onThreeBrokers,
		"listen job:a/a,limited hold; send job:a/a,limited key1; send job:a/a,limited key1; bounce; bounce; bounce; look; finish job:a/a,limited; look",
	},
	{
		"a key keeps its interval, and holds up no other key", inMemory,
		"listen job:a/a,paced; send job:a/a,paced key1; send job:a/a,paced key1; send job:a/a,paced key2; send job:a/a,paced; look; wait; wait; look",
	},
	{
		"a key's jobs outlast a kill during its interval", inFiles,
		"send job:a/a,paced key1; send job:a/a,paced key1; receive job:a/a,paced; kill; listen job:a/a,paced; look; wait; wait; look",
	},
	{
		"messages expire without a receiver, and again after a redrive", inMemory,
		"declare job:a/a; send job:a/a soon ttl; wait; look; month; look; redrive job:a/a; look; month; look",
	},
	{
		"the duplicate window outlasts a kill", inFiles,
		"send job:a/a,once; receive job:a/a,once; kill; send job:a/a,once again; receive job:a/a,once; month; send job:a/a,once again; receive job:a/a,once",
	},
	{
		"a skipped copy does not extend the duplicate window", inMemory,
		"listen job:a/a,once; send job:a/a,once; wait; send job:a/a,once again; wait; send job:a/a,once again; look",
	},
	{
		"a killed receiver's job goes to the next one", inMemory,
		"listen job:a/a,ordered hold elsewhere; send job:a/a,ordered key1; crash; look; receive job:a/a,ordered; wait; look",
	},
	{
		"a job that was running in a power failure is listed", inFiles,
		"listen job:a/a hold elsewhere; send job:a/a; kill; look; receive job:a/a; look",
	},
	{
		"a job keeps running while each broker is killed", onThreeBrokers,
		"listen job:a/a hold; send job:a/a; bounce; bounce; bounce; look; finish job:a/a; kill; receive job:a/a; look",
	},
	{
		"events are held from the declaration on, and jobs from the first send", withRetention,
		"send event:x/a; produce b; send job:b/b; month; look; receive job:b/b; month; look",
	},
	{
		"a JobQueue of another name takes no jobs from one that has only sent", inMemory,
		"send job:a/a; receive job:w/a; wait; look; receive job:a/a; wait; look; send job:v/a; receive job:w/a; receive job:a/a; wait; receive job:v/a",
	},
	{
		"a sender outlives the deletion of its queue", inMemory,
		"receive job:a/a; send job:a/a; declare event:x/a; delete job:a/a elsewhere; send job:a/a; receive event:x/a; wait; receive job:a/a; wait; look",
	},
	{
		"a job that no filter wants is a dead letter", inMemory,
		"declare job:a/a,odd; send job:a/a; receive job:a/a,odd; receive job:a/a; look; redrive job:a/a; receive job:a/a",
	},
	{
		"an ordered job that awaits its first worker beside a group keeps its topic from growing", inMemory,
		"send job:a/a inorder key1; consume ga/a; grow a; receive job:a/a; grow a",
	},
	{
		"an ordered job keeps its topic from growing", inMemory,
		"declare job:a/a; send job:a/a,ordered key1; grow a; receive job:a/a fail; grow a; wait; receive job:a/a; grow a",
	},
	{
		"a stopped group holds a partition that is added", inMemory,
		"declare job:a/a; consume ga/a; grow a; produce a key1; produce a key2; produce a key3; receive job:a/a; wait; consume ga/a",
	},
	{
		"records and offsets outlast a month on a disk", inFiles,
		"produce a; consume ga/a; produce a; month; wait; days; wait; look; consume ga/a",
	},
	{
		"a group that stays away keeps its offsets, but no finished jobs", inFiles,
		"send job:a/a; consume ga/a; send job:a/a; receive job:a/a; month; wait; days; wait; wait; wait; look; retire ga/a",
	},
	{
		"a version that a newer one has replaced is not counted as locked", inMemory,
		"receive job:a/a,even; consume ga/a; send job:a/a,even named; delete job:a/a,even; send job:a/a,even ttl named; " +
			"send job:a/a,even named; month; receive job:a/a,even; look",
	},
	{
		"a message that a stored result skips uses up its key's interval", inMemory,
		"produce a key1; wait; receive event:y/a,paced,results; delete event:y/a,paced,results; receive event:y/a,paced,results",
	},
	{
		"a trimmed copy of a dead letter holds later records during its window", withRetention,
		"send event:y/a soon ttl repeat; retention a; consume gb/b; send event:z/b; listen event:z/b reject; send event:z/b late ttl; " +
			"resend event:z/b; trim b; month; look",
	},
	{
		"expired jobs before the marker of a transaction go without a receiver", onThreeBrokers,
		"receive job:b/b; send job:b/b ttl unique commit; days; look",
	},
	{
		"a kill does not count against a job that is produced after it", withLimits,
		"listen job:a/a elsewhere; send event:z/a; kill; produce a; restart; listen job:a/a hold elsewhere; kill; listen job:a/a hold",
	},
	{
		"an invalid Send does not declare a queue that another client has deleted", withLimits,
		"receive job:b/b elsewhere; send job:b/b; consume gb/b; delete job:b/b elsewhere; send job:b/b soon repeat; month; look",
	},
	{
		"Cancel goes by the caller's filter on a topic that the name does not read yet", inMemory,
		"receive event:x/a; send event:x/b,even repeat; cancel event:x/b,even; send event:x/b,even; cancel event:x/b,even",
	},
	{
		"a placeholder on one topic does not make a name a mere sender on another", inMemory,
		"declare event:x/b; consume gb/b; produce a; cancel event:x/a; cancel event:x/b",
	},
	{
		"the first receiver's order holds before a coalescing job that a Cancel has read ahead", inFiles,
		"produce a key1; send event:x/a off key1; produce a key1; send event:x/a on key1; produce a; cancel job:a/a; " +
			"receive job:a/a,ordered hold; restart; receive job:a/a,ordered",
	},
	{
		"that order holds with turns too", inMemory,
		"produce a key1; send event:x/a off key1; produce a key1; send event:x/a on key1; produce a; cancel job:a/a; " +
			"receive job:a/a,ordered,limited",
	},
	{
		"Cancel takes a retrying version together with an unread newer one", inMemory,
		"send event:y/a named; receive event:y/a fail; send event:y/a named; cancel event:y/a; month; receive event:y/a; look",
	},
	{
		"a redriven job that no filter wanted is skipped as a copy, without a dead letter", withRetention,
		"send job:b/b on; send job:b/b,odd on; receive job:b/b,odd; redrive job:b/b; receive job:b/b; look",
	},
	{
		"a key's interval begins during another call", inMemory,
		"month; send event:y/a,paced named key1; send event:x/a named key1; listen event:y/a,paced; send event:y/a,paced soon key1; " +
			"send event:y/a,paced named; consume ga/a; consume ga/a; wait",
	},
	{
		"a duplicate that was skipped between blocked jobs is not counted after the receiver has left", inMemory,
		"produce b key1; send job:b/b,ordered,once apart key1; receive job:b/b,ordered,once fail; send job:b/b,ordered,once again; " +
			"produce b key1; receive job:b/b,ordered,once; look",
	},
	{
		"CancelKey leaves a record unread that is hidden from its queue", inMemory,
		"send event:y/a soon key1; receive job:a/a; delete job:a/a; receive event:y/a; declare job:a/a; cancel job:a/a key1; month; look",
	},
	{
		"a version behind other jobs of its key ends no older one before its turn", inMemory,
		"send job:b/a named key1; listen job:b/a,paced hold; wait; send job:b/a named key1; wait; produce a key1; send job:b/a named key1; look",
	},
	{
		"the marker after expired events holds no segment beyond its retention", withRetention,
		"declare event:x/a; send event:x/a ttl commit; month; look",
	},
	{
		"a job that the walk has removed is no longer counted for an undeclared queue", inMemory,
		"receive event:x/a; send job:a/a,even; receive job:a/a,even; wait; wait; wait; delete job:a/a,even; month; look; " +
			"receive event:x/a; receive job:a/a,even; delete job:a/a,even; look",
	},
	{
		"an expired event that gets its key's turn does not wait for the receiver of its filter", withLimits,
		"declare event:y/a,odd; send event:y/a,odd off; receive event:y/a,even; send event:y/a,even ttl on; month; " +
			"receive event:y/a,odd; receive event:y/a,even; look",
	},
	{
		"jobs without a key take their turns after a Cancel has read them ahead", inMemory,
		"produce a; produce a; cancel job:a/a,limited; receive job:a/a,limited",
	},
}

func TestScenes(t *testing.T) {
	t.Parallel()
	for _, scene := range scenes {
		t.Run(scene.name, func(t *testing.T) {
			if m := verify(t, scene.place, parseSequence(scene.steps)); m.gaveUp {
				t.Error("the model has not checked all steps")
			}
		})
	}
}

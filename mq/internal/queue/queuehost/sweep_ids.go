package queuehost

import (
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A queue with a duplicate window skips a message if another with the same id was sent within that window. It remembers
// the ids in memory, and their records must stay in the log, so that a new leader can reread them. This file lets
// queues forget the ids that no message can repeat any more.
//
// Age alone does not decide that. Say the window is ten minutes, and a message is sent at 9:00. Its duplicate is sent
// at 9:05 with a delay of a day, and waits in delay.Topic, perhaps on another broker. The id from 9:00 is then needed
// until tomorrow. So forgetOldIDs first asks the brokers when their waiting messages were sent. In the merged response,
// SendTimes has those times as intervals, and Sent has the earliest. All send times get a margin of transitMillis,
// which is how long a message may take from its timestamp until it can be read.
//
// The sweeper is the goroutine that maintains the logs which this broker leads, in rounds called sweeps. A watch is
// what it knows of one queue in one log. A partition runs that queue's state machine (p.mu.core), but only while a
// session uses it. To work on an idle queue the sweeper "visits" it: it opens a guest session, which takes no records.
// sweeper.withIDs has the running partitions that may have ids to forget.

// forgetOldIDs is the step of a sweep that lets queues forget ids. due has the logs of this sweep. Nothing is forgotten
// unless all partitions of delay.Topic have responded. It returns when it should run again, or share.Never.
func (k *sweeper) forgetOldIDs(img *metadata.Image, due []*sweptLog) (wakeAt int64) {
	k.noteVisited(due)

	now := k.s.now()
	topics := map[*partition]string{}
	wakeAt = share.Never
	for p := range k.withIDs {
		at := p.nextForgetAt()
		wakeAt = min(wakeAt, at)
		if at == share.Never {
			delete(k.withIDs, p)
		} else if t := img.TopicByID(p.Topic); t != nil && now >= at {
			topics[p] = t.Name
		}
	}
	if len(topics) == 0 {
		return wakeAt
	}

	needs := share.NewNeeds()
	// Ask only if all brokers have the feature ReceiverConfigs. An earlier release would not respond, and its delayed
	// messages have no send time.
	if img.ReceiverConfigs() {
		needs = k.s.queryCluster(k.s.ctx, img, &share.NeedsQuery{Delays: slices.Compact(slices.Sorted(maps.Values(topics)))})
		if !allResponded(img, needs, delay.Topic) {
			return wakeAt
		}
	}
	for p, topic := range topics {
		// Besides the delayed messages, any message that is sent from now on may still come. Safe is earlier than now
		// while the clock may be ahead.
		needs.NoteWaiting(topic, intervals.From(min(now, k.s.cfg.Clock.Read().Safe)))
		p.forgetIDs(now, needs.Sent[topic]-transitMillis)
		if l := k.logs[p.Part]; l != nil && l.deletesFinished && l.watches[p.group] != nil {
			l.watches[p.group].publishIDNeeds(p, needs.SendTimes[topic])
		}
	}
	return wakeAt
}

// idNeedsPeriod is how often a queue's ids are searched for those that delayed messages may repeat, in milliseconds.
const idNeedsPeriod = 20_000

// publishIDNeeds lists the records that the queue still needs for their ids, in Service.idNeeds. The broker may then
// remove other finished records from the middle of the log. Without that list, the one id from 9:00 would keep a whole
// day's records on disk, since forgetIDs goes from the oldest id on. sendTimes is for the messages that are not
// in the log yet.
//
// A share.Horizon says that all records from the offset End on were sent at the times in Sent. The queue can use it
// only after reading up to End. A busy queue may never reach the latest end, so w.horizon keeps an earlier horizon to
// fall back on.
func (w *watch) publishIDNeeds(p *partition, sendTimes intervals.Set) {
	steady := w.s.cfg.Clock.Steady()
	end := logEnd(w.log, w.epoch)
	// Only the ids between two intervals of send times can be freed here. forgetIDs frees those before the first.
	if len(sendTimes) < 2 || steady < w.idNeedsAt || end.Code != kerr.None {
		return
	}
	w.idNeedsAt = steady + idNeedsPeriod

	latest := share.Horizon{End: end.Offset}
	for _, in := range sendTimes {
		latest.Sent = latest.Sent.Append(in.From-transitMillis, min(in.End, share.Never-transitMillis)+transitMillis)
	}
	if w.horizon.End == 0 {
		w.horizon = latest
	}

	p.lock()
	defer p.unlock()
	needs, ok := p.mu.core.IDNeeds(latest)
	if !ok {
		needs, ok = p.mu.core.IDNeeds(w.horizon)
	}
	if ok {
		p.mu.core.ForgetIDsBefore(needs)
		w.horizon = latest
		w.s.idNeeds.put(p.partitionKey, needs)
	}
}

// noteVisited adds the partitions that this sweep has visited to withIDs, since a visit rereads the ids.
func (k *sweeper) noteVisited(logs []*sweptLog) {
	for _, l := range logs {
		for _, w := range l.watches {
			if w.guest == nil { // a visit leaves a guest session, which keeps the partition running until the sweep ends
				continue
			}
			if p := w.runningPartition(); p != nil {
				k.withIDs[p] = struct{}{}
			}
		}
	}
}

// nextForgetAt returns when the sweeper should next try to make the group forget ids whose window has ended, or
// share.Never if the group remembers none.
func (p *partition) nextForgetAt() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.mu.core
	stopped := c == nil || p.ended.Load()
	// ForgetIDsAt is 0 while the ids are still to be reread.
	if stopped || c.ForgetIDsAt() == 0 || c.ForgetIDsAt() >= share.Never-transitMillis {
		return share.Never
	}
	return max(p.mu.forgetNotBefore, c.ForgetIDsAt()+transitMillis)
}

// forgetIDs lets the group forget the ids that no message sent from earliestSent on can repeat.
func (p *partition) forgetIDs(now, earliestSent int64) {
	end := logEnd(p.log, p.epoch)
	p.lock()
	defer p.unlock()
	p.mu.forgetNotBefore = now + retryMillis
	if end.Code == kerr.None {
		p.mu.core.ForgetIDs(end.Offset, earliestSent)
	}
}

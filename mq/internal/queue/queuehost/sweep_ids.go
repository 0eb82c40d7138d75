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

// A queue with a duplicate window keeps the records whose ids it remembers. This file has the step of a sweep that lets
// queues forget the ids which no message can repeat any more, not even a delayed one.
//
// A sweep is one round of the upkeep of the logs that this broker leads. A watch is what the sweeper knows of one queue
// in one log. transitMillis is how long a message may take from its timestamp until it can be read, so all send times
// get that margin.

// forgetOldIDs asks the cluster when its delayed messages were sent, and lets the queues forget older ids. It returns
// when more ids may be old.
func (k *sweeper) forgetOldIDs(img *metadata.Image, due []*sweptLog) (wakeAt int64) {
	k.noteVisited(due)

	now := k.s.now()
	topics := map[*partition]string{}
	wakeAt = share.Never
	for p := range k.withIDs {
		at := p.oldIDsAt()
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
	if img.ReceiverConfigs() { // a broker of an earlier release would not respond, and its delayed messages have no send time
		needs = k.s.queryCluster(k.s.ctx, img, &share.NeedsQuery{Delays: slices.Compact(slices.Sorted(maps.Values(topics)))})
		if !allResponded(img, needs, delay.Topic) {
			return wakeAt
		}
	}
	for p, topic := range topics {
		// Besides the delayed messages, any message that is sent from now on may still come.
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

// publishIDNeeds tells the removal of finished records (thinning.go) which records the queue still needs for their ids.
// A queue forgets its ids in order, so an id that a delayed message may repeat would otherwise keep all later records
// on disk. sent has the send times of the messages that are not in the log yet.
//
// A share.Horizon pairs those times with the end of the log, and the queue can use it only after reading to that end.
// A busy queue may never reach the latest end, so the watch keeps an earlier horizon to fall back on.
func (w *watch) publishIDNeeds(p *partition, sent intervals.Set) {
	steady := w.s.cfg.Clock.Steady()
	end := logEnd(w.log, w.epoch)
	if len(sent) < 2 || steady < w.idNeedsAt || end.Code != kerr.None { // with one interval, forgetting in order is enough
		return
	}
	w.idNeedsAt = steady + idNeedsPeriod

	latest := share.Horizon{End: end.Offset}
	for _, in := range sent {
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

// oldIDsAt returns when the sweeper should next try to make the group forget ids whose window has ended. It returns
// share.Never if the group remembers none.
func (p *partition) oldIDsAt() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.mu.core
	stopped := c == nil || p.ended.Load()
	// ForgetIDsAt is 0 while the ids are still to be reread.
	if stopped || c.ForgetIDsAt() == 0 || c.ForgetIDsAt() >= share.Never-transitMillis {
		return share.Never
	}
	return max(p.mu.forgetAt, c.ForgetIDsAt()+transitMillis)
}

// forgetIDs lets the group forget the ids that no message sent at or after the time sent can repeat.
func (p *partition) forgetIDs(now, sent int64) {
	end := logEnd(p.log, p.epoch)
	p.lock()
	defer p.unlock()
	p.mu.forgetAt = now + retryMillis
	if end.Code == kerr.None {
		p.mu.core.ForgetIDs(end.Offset, sent)
	}
}

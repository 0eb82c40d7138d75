package queuehost

import (
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/api/backend"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

// This file has the step of a sweep that raises the start of a log to the first record that anybody needs.
//
//  1. deleteFinished selects the logs whose finished records are worth a deletion (write_budget.go).
//  2. Packed logs wait for each other, because any number of deletions cost one rewrite of their journal.
//  3. deleteUnneeded asks the cluster what other groups need, and deletes the records below that.

// finishedBelow returns the offset below which the log's declared queues need nothing.
func (l *sweptLog) finishedBelow() int64 {
	floor := l.end
	for _, w := range l.watches {
		floor = min(floor, w.state.FirstNeeded())
	}
	return floor
}

// hasFinished reports whether the log begins with records that are to be deleted, unless another group needs them.
func (l *sweptLog) hasFinished() bool { return l.deletesFinished && l.finishedBelow() > l.start }

// allowance returns how many bytes the deletion of the records below an offset may write.
func (l *sweptLog) allowance(floor int64) int64 { return max(floor-l.start, 0) * bytesPerRecord }

// nextDeletion returns when to try a deletion in a log that does not change meanwhile.
func (k *sweeper) nextDeletion(l *sweptLog, now int64) int64 {
	if _, waitsForJournal := k.packed[l]; waitsForJournal || !l.hasFinished() {
		return share.Never
	}
	if l.deleteAt > now {
		return l.deleteAt
	}
	return l.budget.deadline
}

// deleteFinished deletes finished records where that is worth its writes. It returns when the packed logs need another
// sweep.
func (k *sweeper) deleteFinished(img *metadata.Image, due []*sweptLog) (wakeAt int64) {
	now := k.s.now()
	var logs []*sweptLog
	for _, l := range due {
		delete(k.packed, l)
		if now < l.deleteAt || !l.hasFinished() {
			continue
		}
		floor := l.finishedBelow()
		own, journal := l.log.DeletionCost(floor)
		if !l.budget.allows(now, own, l.allowance(floor)) {
			continue
		}

		l.deleteAt = now + sweepPeriod.Milliseconds() // in case the deletion fails
		if journal > 0 {
			k.packed[l] = journal
		} else {
			logs = append(logs, l)
		}
	}

	k.deleteUnneeded(img, logs)
	return k.deletePacked(img, now)
}

// deletePacked deletes the finished records of all packed logs, if together they are worth a rewrite of the journal.
// It returns when to call it again.
func (k *sweeper) deletePacked(img *metadata.Image, now int64) (wakeAt int64) {
	if len(k.packed) == 0 {
		return share.Never
	}
	var cost, allowance int64
	for l, journal := range k.packed {
		cost = max(cost, journal)
		allowance += l.allowance(l.finishedBelow())
	}
	if !k.journalBudget.allows(now, cost, allowance) {
		return k.journalBudget.deadline
	}

	logs := slices.Collect(maps.Keys(k.packed))
	clear(k.packed)
	if k.deleteUnneeded(img, logs) {
		k.journalBudget.spend(cost, allowance)
	}

	wakeAt = now + retryMillis
	for _, l := range logs {
		l.workAt = min(l.workAt, wakeAt) // its deletion may have failed
	}
	return wakeAt
}

// deleteUnneeded deletes the finished records that no other group needs, and reports whether there were any.
func (k *sweeper) deleteUnneeded(img *metadata.Image, logs []*sweptLog) (deleted bool) {
	if len(logs) == 0 || !img.ReceiverConfigs() { // a broker of an earlier release would not respond
		return false
	}
	var topics []string
	for _, l := range logs {
		topics = append(topics, l.topic.Name)
	}
	slices.Sort(topics)

	needs := k.s.queryCluster(img, &share.NeedsQuery{Positions: slices.Compact(topics)})
	if !allResponded(img, needs, backend.OffsetsTopic, backend.ShareTopic) {
		return false
	}
	for _, l := range logs {
		if k.deleteBelow(l, needs.Floor(l.topic.Name, l.Index, l.finishedBelow())) {
			deleted = true
		}
	}
	return deleted
}

// deleteBelow deletes the records below an offset, and reports whether it has.
func (k *sweeper) deleteBelow(l *sweptLog, floor int64) bool {
	now := k.s.now()
	cost, _ := l.log.DeletionCost(floor)
	if floor <= l.start || !l.budget.allows(now, cost, l.allowance(floor)) { // another group is behind the queues
		l.deleteAt = now + retryMillis
		return false
	}

	img := k.s.cfg.Cluster.Image() // a queue may have been declared during the query
	unknown := slices.ContainsFunc(k.s.declared(img).of(l.topic.Name), func(group string) bool { return l.watches[group] == nil })
	if t := img.TopicByID(l.Topic); unknown || !deletesFinished(t) || !k.s.cfg.Cluster.Rules(img, t).Deletes {
		return false
	}

	if _, code := l.log.DeleteRecords(floor); code != kerr.None {
		return false
	}
	l.budget.spend(cost, l.allowance(floor))
	return true
}

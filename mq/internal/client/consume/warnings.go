package consume

import (
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/client/kafka"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file logs what holds up a consumer although no request fails: a partition without a leader, an open transaction,
// a slow join, a handler that does not return, a member that nobody reads, and a missing topic.
//
// For the first two, a retry.Lasting measures how long the state has lasted, and says when to log it. Assigning its
// zero value resets it.

// noteLeaderlessLocked logs if the consumer has had partitions without a leader for a while. pp is one of them, or nil
// if there is none.
func (c *Consumer) noteLeaderlessLocked(v *transport.View, pp *partition) {
	if pp == nil {
		c.mu.leaderless = retry.Lasting{}
		return
	}
	c.client.LogIfPersistent(&c.mu.leaderless, "mq consumer: a partition is stalled", pp.tp.String(), kafka.WhyNoLeader(v, pp.tp))
}

// noteOpenTransactionLocked logs if a partition's fetches keep ending at an open transaction.
func (c *Consumer) noteOpenTransactionLocked(pp *partition) {
	hidesRecords := pp.lastStable >= 0 && pp.lastStable < pp.knownEnd
	if c.cfg.Isolation != kafka.ReadCommitted || !hidesRecords || pp.fetchOffset < pp.lastStable {
		pp.behindTransaction = retry.Lasting{}
		return
	}

	if lasted, report := pp.behindTransaction.Failed(c.client.Running().Now()); report {
		c.client.Logger.Warn("mq consumer: records wait behind an open transaction", "partition", pp.tp.String(),
			"offset", pp.lastStable, "for", lasted, "cure", kafka.CureOfOpenTransaction)
	}
}

// warnWhileJoining logs a JoinGroup request that the coordinator holds for long, until stop is called.
func (c *Consumer) warnWhileJoining() (stop func()) {
	return c.client.WarnWhileWaiting("mq consumer: waiting for the group's other members to join", c.Name(),
		"close consumers before their process exits; the group waits SessionTimeout for a dead member, and RebalanceTimeout for a busy one")
}

// bodyCheckPeriod is how often a consumer looks at its running loop body. It warns at every second check that finds
// the same record, that is, once a minute.
const bodyCheckPeriod = 30 * time.Second

// bodyWatch notices a handler, or the body of a loop over the consumer's records, that does not return. While the body
// runs, its partition's position stays one past the offset of its record. The watch samples that position, so it costs
// a record nothing, and its timer runs only while records come. It also notices chunks that no loop takes.
// Consumer.mu guards it.
type bodyWatch struct {
	timer    *time.Timer // nil while it does not run
	position int64       // at the last check; -1 if a chunk has begun since then
	repeats  int         // how many checks in a row have found that position again
	unread   int         // how many checks in a row have found chunks waiting, and none taken
}

// watchBodyLocked is called before the consumer yields a chunk, which is a run of one partition's records.
func (c *Consumer) watchBodyLocked() {
	c.mu.bodyWatch.position = -1
	c.mu.bodyWatch.unread = 0
	c.startBodyWatchLocked()
}

func (c *Consumer) startBodyWatchLocked() {
	if w := &c.mu.bodyWatch; w.timer == nil && !c.mu.closed {
		w.timer = time.AfterFunc(bodyCheckPeriod, c.checkBody)
	}
}

func (w *bodyWatch) stop() {
	if w.timer != nil {
		w.timer.Stop()
	}
}

func (c *Consumer) checkBody() {
	c.mu.Lock()
	defer c.mu.Unlock()
	w := &c.mu.bodyWatch
	pp := c.yieldingPartition.Load()
	isMember := c.group != nil && len(c.cfg.Topics) > 0 // only a member keeps records from others
	recordsWait := isMember && len(c.mu.chunks) > 0
	if c.mu.closed || (pp == nil && !recordsWait) {
		*w = bodyWatch{}
		return
	}
	w.timer.Reset(bodyCheckPeriod)
	if pp == nil {
		c.noteUnreadLocked()
		return
	}

	if position := pp.position.Load(); position != w.position || position < 0 { // a negative position names no record
		w.position = position
		w.repeats = 0
		return
	}

	w.repeats++
	if w.repeats%2 == 0 {
		c.client.Logger.Warn("mq consumer: a handler or loop body has not returned, and later records wait",
			"group", c.cfg.Group, "partition", pp.tp.String(), "offset", w.position-1, "for", time.Duration(w.repeats)*bodyCheckPeriod,
			"cure", "give its calls a timeout, or run long work from a job queue")
	}
}

// noteUnreadLocked counts a check that has found chunks and no loop body, and logs once a minute.
func (c *Consumer) noteUnreadLocked() {
	w := &c.mu.bodyWatch
	if w.unread > 0 && w.unread%2 == 0 {
		c.client.Logger.Warn("mq consumer: a group member has no running loop but keeps its partitions, so their records wait",
			"group", c.cfg.Group, "partitions", len(c.mu.partitions), "for", time.Duration(w.unread)*bodyCheckPeriod,
			"cure", "call Handle or Records, or close the consumer")
	}
	w.unread++
}

const (
	unknownTopicText = "mq consumer: waiting for a topic that the cluster does not know"
	// missingTopicGrace is how long a program has to create a topic after it has created the consumer.
	missingTopicGrace = 2 * time.Second
)

// warnOfMissingTopics logs the consumer's topics and partitions that the cluster still lacks a moment after the start.
// topics names those of both cfg.Topics and cfg.Partitions.
func (c *Consumer) warnOfMissingTopics(topics []string) {
	if retry.Sleep(c.ctx, missingTopicGrace) != nil {
		return
	}
	needed := map[string]int32{} // the highest partition number that each topic must have
	for _, topic := range c.cfg.Topics {
		if c.client.Alerts.UsesDefaultLogger { // a configured logger gets this warning from noteMissingTopicsLocked
			needed[topic] = 0
		}
	}
	for tp := range c.cfg.Partitions {
		needed[tp.Topic] = max(needed[tp.Topic], tp.Partition)
	}
	present := func(topic string, partition int32) bool {
		tv := c.client.Cluster.View().Topics.Get(topic)
		return tv != nil && int(partition) < len(tv.Partitions)
	}
	maps.DeleteFunc(needed, present)
	if len(needed) == 0 || c.client.Cluster.Refresh(c.ctx, topics...) != nil {
		return
	}

	maps.DeleteFunc(needed, present) // again, by the refreshed view
	for topic, partition := range needed {
		tv := c.client.Cluster.View().Topics.Get(topic)
		if tv == nil {
			continue
		}
		switch {
		case kerr.Code(tv.ErrorCode) == kerr.UnknownTopicOrPartition:
			c.client.Alerts.Warn(unknownTopicText, "topic", topic, "cure", kafka.CureOfCode(kerr.UnknownTopicOrPartition))
		case tv.ErrorCode == 0:
			c.client.Alerts.Warn("mq consumer: waiting for a partition that the cluster does not know", "topic", topic, "partition", partition,
				"cure", "correct the partition's number, or add partitions to the topic")
		}
	}
}

// commitReminderDelay is how long a group's consumer may handle records before the log says that it commits none.
const commitReminderDelay = time.Minute

// commitReminder warns once of a group's consumer that handles records and never commits. The zero value is silent.
type commitReminder struct {
	log   *slog.Logger
	group string

	mu    sync.Mutex
	armed bool        // the program has neither committed nor sought
	timer *time.Timer // nil until the first record
	done  bool        // the warning was logged
}

// noteRecords is called when the consumer is about to yield records.
func (r *commitReminder) noteRecords() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.armed && r.timer == nil {
		r.timer = time.AfterFunc(commitReminderDelay, r.remind)
	}
}

// dismiss prevents the warning.
func (r *commitReminder) dismiss() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.armed = false
	if r.timer != nil {
		r.timer.Stop()
	}
}

// isDue reports whether the consumer has yielded records, and the program has neither committed nor sought.
func (r *commitReminder) isDue() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.armed && r.timer != nil
}

// remind logs the warning once, if it is due.
func (r *commitReminder) remind() {
	r.mu.Lock()
	logs := r.armed && r.timer != nil && !r.done
	if logs {
		r.done = true
		r.timer.Stop()
	}
	r.mu.Unlock()

	if logs {
		r.log.Warn("a consumer has handled records and never committed, so its group reads them again at the next start; "+
			"use Consumer.Handle or CommitRecords, or call Commit", "group", r.group)
	}
}

// NeverCommitted reports whether a loop has finished records, and the program has neither committed nor sought.
func (c *Consumer) NeverCommitted() bool { return c.FinishedRecord.Load() && c.commitReminder.isDue() }

// DismissCommitReminder prevents the warning that the caller never commits.
func (c *Consumer) DismissCommitReminder() { c.commitReminder.dismiss() }

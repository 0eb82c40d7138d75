package queuehost

import (
	"time"
)

// This file logs what holds up messages without an error to any client.

// cureUnavailable is the advice for a topic that cannot be read or written.
func cureUnavailable(topic string) string {
	return "check that the brokers with the replicas of " + topic + " are running, and that their disks have space"
}

// transactionWait is how long an open transaction holds up a queue before that is logged.
const transactionWait = 10 * time.Second

// noteEndOfScan warns of an open transaction that hides all later messages from a queue. The sweeper, which scans logs
// for expired messages, calls it when it can read no further committed record. w is the sweeper's state for one queue
// in one partition.
//
// A transaction is open while the last stable offset is below the high watermark. w.heldAt is that offset, and
// w.heldSince when it was first seen there. Once it has stood still for transactionWait, the warning comes at most once
// a minute.
func (w *watch) noteEndOfScan() {
	high := readableEnd(w.log, w.epoch, readUncommitted).Offset
	stable := readableEnd(w.log, w.epoch, readCommitted).Offset
	now := w.s.cfg.Clock.Running().Now()
	if stable < 0 || stable >= high {
		return
	}
	if w.heldSince.IsZero() || w.heldAt != stable {
		w.heldAt = stable
		w.heldSince = now
	}

	if lasted := now.Sub(w.heldSince); lasted >= transactionWait && w.heldWarnings.Due() {
		w.s.cfg.Logger.Warn("an open transaction blocks a queue", "queue", w.group, "topic", w.topic.Name, "partition", w.Index,
			"offset", stable, "for", lasted.Round(time.Second), "cure", "end the transaction; otherwise the brokers abort it after its timeout")
	}
}

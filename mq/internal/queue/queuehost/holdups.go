package queuehost

import (
	"time"
)

// This file logs what holds up messages without an error to any client.

// cureUnavailable is the advice for a topic that cannot be read or written.
func cureUnavailable(topic string) string {
	return "see that the brokers with the replicas of " + topic + " are running, and that their disks have space"
}

// transactionWait is how long an open transaction holds up a queue before that is logged.
const transactionWait = 10 * time.Second

// noteEndOfScan is called when the sweeper can read no further. It logs if the last stable offset has long stood still
// below the high watermark: an open transaction then hides all later messages from the queue.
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

	if lasted := now.Sub(w.heldSince); lasted >= transactionWait && now.Sub(w.heldLoggedAt) >= time.Minute {
		w.heldLoggedAt = now
		w.s.cfg.Logger.Warn("an open transaction holds up a queue", "queue", w.group, "topic", w.topic.Name, "partition", w.Index,
			"offset", stable, "for", lasted.Round(time.Second), "cure", "end the transaction; otherwise the brokers abort it after its timeout")
	}
}

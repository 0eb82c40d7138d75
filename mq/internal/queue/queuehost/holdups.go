package queuehost

import (
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// This file logs what holds up messages without an error to any client.

// cureUnavailable is the advice for a topic that cannot be read or written.
func cureUnavailable(topic string) string {
	return "see that the brokers with the replicas of " + topic + " are running, and that their disks have space"
}

// transactionWait is how long an open transaction holds up a queue before that is logged.
const transactionWait = 10 * time.Second

// noteEndOfScan logs if the same open transaction has long kept the scan, and so the queue, from the end of the log.
func (w *watch) noteEndOfScan() {
	high := w.log.ListOffset(w.epoch, int64(share.Latest), false, false).Offset
	stable := w.log.ListOffset(w.epoch, int64(share.Latest), false, true).Offset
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

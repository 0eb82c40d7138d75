package server

import (
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/backlog"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// Retention removes records although a client that is away or behind has not had them. MQTT cannot tell the client, so
// the gateway logs it. The index knows whether removed records matched the client's subscriptions, unless they were
// gone before this gateway could read them.

// noteUnreadable records the offsets that retention has removed before a replay from starts could read them.
func (f *feed) noteUnreadable(r *reader, starts map[mq.TopicPartition]int64) {
	logStarts := f.starts.find()

	f.mu.Lock()
	defer f.mu.Unlock()
	for tp, wanted := range starts {
		p := backlog.Partition{Log: f.logs[tp.Topic], Number: tp.Partition}
		logStart := logStarts.At(p.Log, p.Number)
		if logStart <= wanted {
			continue
		}

		f.mu.index.Unreadable(p, logStart)
		for c := range r.members {
			f.checkMissedLocked(c, c.plainSubscriptions(), p)
		}
	}
}

// checkMissedLocked logs if a client is about to pass over removed messages of a partition.
func (f *feed) checkMissedLocked(c *conn, subs []*session.Subscription, p backlog.Partition) {
	if f.mu.index.Missed(subs, p, c.position.floor.At(p.Log, p.Number)) {
		c.warnOfMissed(p.Log)
	}
}

// checkResendable logs if an unacknowledged message is not among those that were found.
func (c *conn) checkResendable(sent []session.Sent, found map[session.Position]*session.Message) {
	for _, s := range sent {
		replaceable := s.Log == c.b.retained.log // a retained message may be gone because a newer one replaced it
		if found[s.Position] == nil && !s.Released && !replaceable {
			c.warnOfMissed(s.Log)
			return
		}
	}
}

func (c *conn) warnOfMissed(log string) {
	c.b.log.Warn("an MQTT client may miss messages, which retention has removed while it was away or behind",
		"client", c.info.ID, "topic", topicOf(log), "cure", "raise the topic's retention.ms or retention.bytes")
}

package server

import (
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/backlog"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// This file warns the operator when a client may have lost messages to Kafka's retention. Say a client disconnects at
// offset 100, and the partition begins at 250 when the client returns. Delivery goes on at 250, and MQTT has no way to
// tell the client of the gap. The gateway therefore logs a warning, unless it knows that the client needed none of
// the records from 100 to 249.
//
// The feed is the part of the gateway that reads the Kafka topics ("logs") for all clients. Its index caches the
// messages that match the subscriptions of stored sessions. A returning client catches up from that index or else by a
// replay, which is a Kafka consumer that rereads old records. Either way, checkMissedLocked asks the index about the
// gap:
//
//	the removed records                               warning
//	were indexed, and one with QoS 1 or 2 matched     yes
//	were indexed, and none with QoS 1 or 2 matched    no
//	were gone before this gateway could read them     yes, since any of them may have matched
//
// A subscription with QoS 0 promises no delivery, and never causes a warning.

// noteUnreadable runs before a replay begins to read at the offsets replayFrom. For each partition that now starts
// above its offset, it tells the index that the records below that start cannot be read, and checks each client that
// the replay serves.
func (f *feed) noteUnreadable(replay *reader, replayFrom map[mq.TopicPartition]int64) {
	logStarts := f.starts.find() // the log start offset of each partition

	f.mu.Lock()
	defer f.mu.Unlock()
	for tp, wanted := range replayFrom {
		p := backlog.Partition{Log: f.logs[tp.Topic], Number: tp.Partition}
		logStart := logStarts.At(p.Log, p.Number)
		if logStart <= wanted {
			continue
		}

		f.mu.index.Unreadable(p, logStart)
		for c := range replay.members {
			f.checkMissedLocked(c, c.plainSubscriptions(), p) // plain: all but the shared subscriptions
		}
	}
}

// checkMissedLocked warns if retention has removed records of a partition that the client still needs, and that may
// have matched subs. The caller holds f.mu.
func (f *feed) checkMissedLocked(c *conn, subs []*session.Subscription, p backlog.Partition) {
	firstNeeded := c.position.floor.At(p.Log, p.Number)
	if f.mu.index.Missed(subs, p, firstNeeded) {
		c.warnOfMissed(p.Log)
	}
}

// checkResendable covers another loss: a resumed session must get its unacknowledged messages again, but stores only
// their positions. sent lists such positions, and found has the messages that could still be read there. It warns once
// if a needed message is gone.
func (c *conn) checkResendable(sent []session.Sent, found map[session.Position]*session.Message) {
	for _, s := range sent {
		replaceable := s.Log == c.b.retained.log // a retained message may be gone because a newer one replaced it
		clientHasIt := s.Released                // its PUBREC has come, so only PUBREL is repeated
		if found[s.Position] == nil && !clientHasIt && !replaceable {
			c.warnOfMissed(s.Log)
			return
		}
	}
}

func (c *conn) warnOfMissed(log string) {
	c.b.log.Warn("an MQTT client may miss messages, which retention has removed while it was away or behind",
		"client", c.info.ID, "topic", topicOf(log), "cure", "raise the topic's retention.ms or retention.bytes")
}

package transfer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// This file verifies the copies of delayed messages. Such a message waits in an internal topic until it is due, and a
// broker then delivers it, that is, appends it to its own topic. Copy sends each waiting message to the target, and
// notes that in the journal as a handover. The target must then have the message, either waiting or delivered.

// verifyDelayed reports the source's waiting messages without a handover as left behind. It returns the messages that
// wait in the target, by the IDs of their handovers, or nil if the target denies reading them.
func (c *copier) verifyDelayed(ctx context.Context) (waiting map[string]*mq.DelayedMessage, _ error) {
	waiting, err := c.waitingInTarget(ctx, c.isPrepared)
	if err != nil && !errors.Is(err, mq.ErrTopicAuthorizationFailed) {
		return nil, err
	}

	messages, err := c.notHandedOver(ctx)
	why := "they were not copied"
	if c.targetLacksDelays {
		why = whyNoDelays
	}
	for _, m := range messages {
		c.reportDelayedLeft(m, why)
	}
	return waiting, err
}

// verifyHandovers checks that each copied message which the target has not delivered still waits there. waiting is the
// result of verifyDelayed.
func (c *copier) verifyHandovers(waiting map[string]*mq.DelayedMessage) (errs []error) {
	// Identical messages may be delivered in any order, so a delivery may have been credited to the wrong handover.
	c.journal.handovers.rematchDeliveries(waiting)
	// h.Target is the offset of the delivery in the target. The prepared topics are those that this run covers.
	shouldWait := func(h *handover) bool { return h.Target == undelivered && c.isPrepared(h.Topic) }

	wrong := map[string]int{} // numbers of messages, by what is wrong with them
	for _, h := range c.journal.handovers.matching(shouldWait) {
		switch m := waiting[h.ID]; {
		case waiting == nil:
			c.leftBehind.add(Delayed, 1, "delayed messages for topic "+h.Topic, "they cannot be verified: reading the target's "+delayTopic+" takes Read on every topic")
		case m == nil || c.handoverOf(m, h.ID).Digest != h.Digest:
			wrong[fmt.Sprintf("topic %s: delayed messages that the target lacks", h.Topic)]++
		case c.vanished[h.ID] && h.Due > time.Now().UnixMilli()+clockSlackMillis: // too early for a delivery in the source
			wrong[fmt.Sprintf("topic %s: delayed messages that the source has cancelled or replaced", h.Topic)]++
		case !dueTimesAgree(time.UnixMilli(h.Due), m.Due):
			wrong[fmt.Sprintf("topic %s: delayed messages with another due time in the target", h.Topic)]++
		default:
			c.summary.Delayed++
		}
	}
	for _, what := range slices.Sorted(maps.Keys(wrong)) {
		errs = append(errs, fmt.Errorf("%s: %d", what, wrong[what]))
	}
	return errs
}

// dueSlack is how much later than in the source a message may be due in the target.
const dueSlack = time.Minute

// dueTimesAgree reports whether a message is due at about the same time in both clusters. A message that was overdue
// when it was copied is due in the target at once, so a due time near the present is never too late.
func dueTimesAgree(source, target time.Time) bool {
	early := target.Before(source.Add(-clockSlackMillis * time.Millisecond))
	late := target.After(source.Add(dueSlack)) && target.After(time.Now().Add(dueSlack))
	return !early && !late
}

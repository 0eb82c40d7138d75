package transfer

import (
	"context"
	"errors"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
)

// A handover is the journal's note that a delayed message is sent to the target cluster. The copier writes the note
// first, and confirms it once the target has acknowledged the message. After a crash, the message of an unconfirmed
// handover is therefore in one of three states:
//
//   - It waits in the target's internal topic. Recovery confirms the handover.
//   - The target has delivered it, that is, appended it to its own topic. Recovery confirms the handover too.
//   - It has never arrived. Recovery drops the handover, so that the message is sent again.
//
// waitingInTarget finds the messages in the first state, and noteDeliveries those in the second.

// recoverHandovers resolves the unconfirmed handovers, once for each topic.
func (c *copier) recoverHandovers(ctx context.Context) error {
	handovers := &c.journal.handovers
	needsRecovery := func(topic string) bool { return c.isPrepared(topic) && !c.handoversRecovered[topic] }
	if len(c.handoversRecovered) == len(c.topics) { // c.topics has the topics that this run has prepared so far
		return nil
	}

	unconfirmed := func(h *handover) bool { return !h.Confirmed && needsRecovery(h.Topic) }
	anyUnconfirmed := len(handovers.matching(unconfirmed)) > 0
	if anyUnconfirmed {
		if err := c.awaitLateHandovers(ctx); err != nil {
			return inTarget(err)
		}
		if err := c.noteDeliveries(ctx, unconfirmed); err != nil {
			return err
		}
	}

	waiting, err := c.waitingInTarget(ctx, needsRecovery)
	// The right to read the target's internal topic is needed only if a handover has to be resolved.
	harmlessDenial := errors.Is(err, mq.ErrTopicAuthorizationFailed) && !anyUnconfirmed
	if err != nil && !harmlessDenial {
		return err
	}
	c.confirmWaiting(waiting)
	// Among identical messages, a delivery may have been credited to one that turns out to be still waiting.
	handovers.rematchDeliveries(waiting)

	// Look for deliveries again: a message may have become due just before the waiting messages were read.
	if err := c.noteDeliveries(ctx, unconfirmed); err != nil {
		return err
	}

	for _, h := range handovers.matching(unconfirmed) {
		handovers.drop(h)
	}
	for name := range c.topics {
		c.handoversRecovered[name] = true
	}
	return c.journal.writeHandovers()
}

// confirmWaiting gives each message that waits in the target a confirmed handover.
func (c *copier) confirmWaiting(waiting map[string]*mq.DelayedMessage) {
	handovers := &c.journal.handovers
	for id, m := range waiting {
		if h := handovers.byID[id]; h == nil { // a run with another state directory has sent the message
			adopted := c.handoverOf(m, id)
			adopted.Confirmed = true
			adopted.Due -= clockSlackMillis // the source's due time is a little earlier
			handovers.put(adopted)
		} else if !h.Confirmed {
			handovers.change(h, func(h *handover) { h.Confirmed = true })
		}
	}
}

// awaitLateHandovers waits until no write of an earlier run can still appear in the target's internal topic: some time
// has passed, and each partition's high watermark has reached its log end offset.
func (c *copier) awaitLateHandovers(ctx context.Context) error {
	c.beginStep("waiting for the delayed messages of an earlier run")
	for complete := false; !complete; {
		if err := retry.Sleep(ctx, settleTime); err != nil {
			return err
		}
		info, err := retryUnknownTopic(ctx, func() (mq.TopicInfo, error) { return c.Target.DescribeTopic(ctx, delayTopic) })
		if err != nil {
			return err
		}
		ranges, err := offsetRanges(ctx, c.Target, info)
		if err != nil {
			return err
		}

		complete = true
		for i, visible := range ranges {
			complete = complete && c.logEndsAt(ctx, mq.TopicPartition{Topic: delayTopic, Partition: int32(i)}, visible.to)
		}
	}
	return nil
}

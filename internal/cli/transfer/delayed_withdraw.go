package transfer

import (
	"context"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq"
)

// A delayed message that was handed over must not run in the target after the source has cancelled or replaced it. The
// source does not say why a message has vanished, so the copier treats every vanished handover alike:
//
//  1. If the message still waits in the target, withdrawVanished cancels it there, and drops the handover. If the
//     source has in fact delivered the message, that record is then copied like any other.
//  2. If the target has delivered it, and the source's records have no delivery, markGone marks the handover. The
//     source has cancelled the message, or has finished and deleted it. The copied queues count it as finished.
//  3. Other readers of the topic may still get that record, which reportGone tells the user.
//
// After a crash in step 1, the next run finds the message neither waiting nor delivered, and drops the handover.

// withdrawVanished is step 1.
func (c *copier) withdrawVanished(ctx context.Context) error {
	handovers := &c.journal.handovers
	withdrawn := func(h *handover) bool { return c.vanished[h.ID] && h.Target == undelivered }
	if len(handovers.matching(withdrawn)) == 0 {
		return nil
	}

	err := c.cancelInTarget(ctx, withdrawn)
	if refusal := permanentRejection(err); refusal != nil {
		for _, h := range handovers.matching(withdrawn) {
			c.leftBehind.add(Delayed, 1, "cancellations of delayed messages for topic "+h.Topic, "the target refuses them: "+refusal.Error())
		}
		return nil
	}
	if err != nil {
		return err
	}

	// Each message is cancelled by now, or is in its topic.
	if err := c.noteDeliveries(ctx, withdrawn); err != nil {
		return err
	}
	for _, h := range handovers.matching(withdrawn) {
		handovers.drop(h)
		delete(c.vanished, h.ID)
	}
	return c.journal.writeHandovers()
}

// cancelInTarget cancels the waiting messages of the selected handovers.
func (c *copier) cancelInTarget(ctx context.Context, selects func(*handover) bool) error {
	waiting, err := c.waitingInTarget(ctx, c.isPrepared)
	if err != nil {
		return err
	}
	c.journal.handovers.rematchDeliveries(waiting)
	refs := map[string][]string{} // by topic
	for _, h := range c.journal.handovers.matching(selects) {
		if m := waiting[h.ID]; m != nil {
			refs[h.Topic] = append(refs[h.Topic], m.Ref)
		}
	}

	for topic, some := range refs {
		c.beginStep("cancelling delayed messages for topic %s in the target", topic)
		if err := cancelDelayed(ctx, c.Target, topic, some); err != nil {
			return inTarget(err)
		}
	}
	return nil
}

// cancellingQueue names a queue that is never declared, so that no filter hides a message from it.
const cancellingQueue = "vivarium-copy"

func cancelDelayed(ctx context.Context, client *mq.Client, topic string, refs []string) error {
	q, err := client.NewQueue(queueseam.Bare(mq.QueueConfig{Name: cancellingQueue, Topic: topic}))
	if err != nil {
		return err
	}
	defer q.Close()
	_, err = q.CancelDelayed(ctx, refs...)
	return err
}

// markGone is step 2. The caller has copied all records that the source had after the last scan.
func (c *copier) markGone() {
	handovers := &c.journal.handovers
	isGone := func(h *handover) bool { return c.vanished[h.ID] && h.awaitsSource() && h.Target != undelivered }
	for _, h := range handovers.matching(isGone) {
		handovers.change(h, func(h *handover) { h.Gone = true })
	}
}

// reportGone is step 3. It leaves out the topics of jobs, where the deletion of a finished job is the usual cause.
func (c *copier) reportGone() {
	for _, h := range c.journal.handovers.matching(func(h *handover) bool { return h.Gone && c.isPrepared(h.Topic) }) {
		holdsJobs := c.topics[h.Topic].wantedSettings["queue.delete.finished"] == "true"
		if !holdsJobs || !c.hasQueueState[h.partition()] {
			c.leftBehind.add(Delayed, 1, "cancellations of delayed messages for topic "+h.Topic,
				"the target had delivered the messages before the source was seen to lack them")
		}
	}
}

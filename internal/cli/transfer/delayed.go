package transfer

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
)

// A delayed message waits in an internal topic until it is due; a broker then delivers it as a record of its own topic.
// The copier hands a waiting message over: it sends the message to the target with the remaining delay. Both clusters
// then deliver the message, so the source's delivery must not be copied as well.
//
// The journal, which is the copy's durable state, therefore has a table with a handover for each such message. A
// handover's Source and Target are the offsets at which the two clusters have delivered the message, or undelivered.
//
// The invariant is that the journal has a handover before the target has its message. handOver journals the handovers,
// sends the messages, and then journals which ones the target has acknowledged. After a crash between these steps,
// the next run finds out which of the unacknowledged messages have arrived (delayed_recovery.go).

const (
	// With Config.Follow, a message that is due within followHorizon is not handed over. The source delivers it, and it
	// is then copied as a record, in the source's order.
	followHorizon = 10 * time.Second
	// Config.Follow spends 1/scanShare of its time reading delayed messages.
	scanShare = 10
	// handoverChunk is how many messages go into one entry of the journal.
	handoverChunk = 1000
	// delayedBatchBytes is enough for the largest delayed message.
	delayedBatchBytes = 1<<20 + 4<<10
)

// delays is what a run knows of the two clusters' delayed messages.
type delays struct {
	// targetLacksDelays is set if the target does not support delayed messages.
	targetLacksDelays  bool
	handoversRecovered map[string]bool // the topics that recoverHandovers has handled
	nextDelayScan      time.Time       // when Config.Follow next reads the source's delayed messages
	// vanished has the IDs of the handovers that the last scan did not find in the source, as they were handed over.
	vanished map[string]bool
	// hasQueueState has the partitions in which this run has translated the detailed state of a queue.
	hasQueueState map[mq.TopicPartition]bool
}

// idOfMessage identifies a waiting message by its partition and its first offset in the internal topic.
func idOfMessage(m *mq.DelayedMessage) string { return strings.Replace(m.Ref, "-", "/", 1) }

// isPrepared reports whether this run has set the topic up for copying or verifying.
func (c *copier) isPrepared(topic string) bool { return c.topics[topic] != nil }

// handoverOf returns the handover of an undelivered message. Its partition wraps around, as in a broker's delivery.
func (c *copier) handoverOf(m *mq.DelayedMessage, id string) handover {
	return handover{
		ID: id, Topic: m.Topic, Partition: m.Partition % int32(len(c.topics[m.Topic].Partitions)), Digest: digestOf(&m.Record),
		Due: m.Due.UnixMilli(), Source: undelivered, Target: undelivered,
	}
}

// copyDelayed hands the source's waiting messages over. The caller copies records before and after: before, so that the
// handover table knows which handovers the source has delivered, and after, for the messages that have left meanwhile.
func (c *copier) copyDelayed(ctx context.Context) error {
	began := time.Now()
	if began.Before(c.nextDelayScan) {
		return nil
	}

	messages, err := c.notHandedOver(ctx)
	if err != nil {
		return err
	}
	if err := c.withdrawVanished(ctx); err != nil {
		return err
	}
	c.nextDelayScan = began.Add(scanShare * time.Since(began))

	var toSend []*mq.DelayedMessage
	for _, m := range messages {
		switch {
		case c.journal.handovers.byID[idOfMessage(m)] != nil: // its earlier form could not be withdrawn
			delete(c.vanished, idOfMessage(m))
			c.reportDelayedLeft(m, "a queue has cancelled them since they were copied")
		case c.targetLacksDelays:
			c.reportDelayedLeft(m, whyNoDelays)
		case c.Follow && time.Until(m.Due) < followHorizon:
			c.reportDelayedLeft(m, whyAboutToBeDue)
		default:
			toSend = append(toSend, m)
		}
	}

	for chunk := range slices.Chunk(toSend, handoverChunk) {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := c.handOver(chunk); err != nil {
			return err
		}
	}
	return nil
}

// notHandedOver returns the source's waiting messages that the handover table lacks, the earliest due first. It sets
// c.vanished. A message that one queue has cancelled has new headers, so it is both vanished and not handed over.
func (c *copier) notHandedOver(ctx context.Context) ([]*mq.DelayedMessage, error) {
	c.beginStep("reading the source's delayed messages")

	c.leftBehind.resetKind(Delayed)
	c.vanished = map[string]bool{}
	all, err := c.Source.DelayedMessages(ctx, c.isPrepared)
	switch {
	case errors.Is(err, mq.ErrTopicAuthorizationFailed):
		c.leftBehind.add(Delayed, unknownCount, "the source's delayed messages", "reading "+delayTopic+" takes Read on every topic")
		return nil, nil
	case errors.Is(err, errors.ErrUnsupported):
		return nil, nil
	case err != nil:
		return nil, inSource(err)
	}

	for id, h := range c.journal.handovers.byID {
		if h.awaitsSource() && c.isPrepared(h.Topic) {
			c.vanished[id] = true
		}
	}
	all = c.leaveSchedules(all)
	var unknown []*mq.DelayedMessage
	for i := range all {
		m := &all[i]
		if h := c.journal.handovers.byID[idOfMessage(m)]; h != nil && h.Digest == digestOf(&m.Record) {
			delete(c.vanished, h.ID)
		} else {
			unknown = append(unknown, m)
		}
	}
	slices.SortStableFunc(unknown, func(a, b *mq.DelayedMessage) int { return a.Due.Compare(b.Due) })
	return unknown, nil
}

// reportDelayedLeft reports a delayed message as not copied.
func (c *copier) reportDelayedLeft(m *mq.DelayedMessage, why string) {
	c.leftBehind.add(Delayed, 1, "delayed messages for topic "+m.Topic, why)
}

const (
	whyNoDelays     = "the target has no delayed messages; a copy after they are due takes them as records"
	whyAboutToBeDue = "they were about to be due; the next copy takes them"
)

// handOver writes messages to the handover table, and then to the target. c.workCtx lets it finish after a cancel.
func (c *copier) handOver(messages []*mq.DelayedMessage) error {
	c.beginStep("writing delayed messages to the target")
	for _, m := range messages {
		c.journal.handovers.put(c.handoverOf(m, idOfMessage(m)))
	}

	if err := c.journal.writeHandovers(); err != nil {
		return err
	}
	producer, err := c.Target.NewProducer(mq.ProducerConfig{
		Partitioner: partitionByName, BatchBytesMax: delayedBatchBytes, DeliveryTimeout: neverExpire, Linger: time.Millisecond,
	})
	if err != nil {
		return err
	}
	defer producer.Close()

	outcomes := make([]error, len(messages))
	for i, m := range messages {
		if err := producer.Send(c.workCtx, c.recordOf(m), func(_ *mq.Record, err error) { outcomes[i] = err }); err != nil {
			outcomes[i] = err
		}
	}

	flushErr := producer.Flush(c.workCtx)
	if c.workCtx.Err() != nil { // other errors are among the outcomes
		return inTarget(cmp.Or(flushErr, c.workCtx.Err()))
	}

	sendErr := c.noteOutcomes(messages, outcomes)
	journalErr := c.journal.writeHandovers()
	return cmp.Or(sendErr, journalErr)
}

// noteOutcomes confirms the handovers of the messages that the target has accepted, and drops those of the messages
// that it refuses for good. After any other error a handover stays unconfirmed, and the last such error is returned.
func (c *copier) noteOutcomes(messages []*mq.DelayedMessage, outcomes []error) (err error) {
	handovers := &c.journal.handovers
	for i, m := range messages {
		h := handovers.byID[idOfMessage(m)]
		switch outcome := outcomes[i]; {
		case outcome == nil:
			handovers.change(h, func(h *handover) { h.Confirmed = true })
			c.summary.Delayed++
		case permanentRejection(outcome) != nil:
			handovers.drop(h)
			c.reportDelayedLeft(m, "the target refuses them: "+permanentRejection(outcome).Error())
		default:
			err = inTarget(outcome)
		}
	}
	return err
}

// permanentRejection returns the error code in err if it is a permanent rejection, and nil otherwise.
func permanentRejection(err error) error {
	for _, code := range []error{
		mq.ErrTopicAuthorizationFailed, mq.ErrGroupAuthorizationFailed, mq.ErrInvalidRecord, mq.ErrMessageTooLarge, mq.ErrInvalidConfig,
		mq.ErrNonEmptyGroup, mq.ErrGroupIDNotFound, mq.ErrUnsupportedVersion, mq.ErrVersion, errors.ErrUnsupported,
	} {
		if errors.Is(err, code) {
			return code
		}
	}
	return nil
}

// recordOf returns the record that makes a message wait in the target until it is due by this machine's clock.
func (c *copier) recordOf(m *mq.DelayedMessage) *mq.Record {
	h := c.journal.handovers.byID[idOfMessage(m)]
	wait := max(h.Due-time.Now().UnixMilli()-1, 0) // a broker adds a millisecond
	headers := slices.DeleteFunc(slices.Clone(m.Headers), func(h mq.Header) bool { return strings.HasPrefix(h.Key, delayPrefix) })
	waitKey := headerWait
	if isNamed(&m.Record) {
		waitKey = headerNamedWait
	}
	// withSendTime adds how long the message has waited in the source, which deduplication needs.
	return &mq.Record{Topic: delayTopic, Key: m.Key, Value: m.Value, Headers: append(c.withSendTime(m, headers),
		mq.Header{Key: headerOrigin, Value: []byte(c.journal.clusters.Source + "/" + h.ID)},
		mq.Header{Key: headerTopic, Value: []byte(h.Topic)},
		mq.Header{Key: headerPartition, Value: strconv.AppendInt(nil, int64(h.Partition), 10)},
		mq.Header{Key: waitKey, Value: strconv.AppendInt(nil, wait, 10)},
	)}
}

// isNamed reports whether a delayed message replaces by its id.
func isNamed(r *mq.Record) bool { return hasHeader(r, headerReplace) && hasHeader(r, headerID) }

// partitionByName sends a message to the partition in which a Replace of the target's clients will look for it: that
// of its id, unless it has a key and no name.
func partitionByName(r *mq.Record, n, sticky int32) int32 {
	if id, hasID := r.Header(headerID); hasID && (r.Key == nil || isNamed(r)) {
		r = &mq.Record{Key: id}
	}
	return mq.DefaultPartitioner(r, n, sticky)
}

// awaitDeliveries notes what the target has delivered. Without Config.Follow it waits until the target has delivered
// every message that the source has: a group may have read such a message, and its position cannot be translated until
// the message has an offset in the target.
func (c *copier) awaitDeliveries(ctx context.Context) error {
	c.beginStep("waiting for the target to deliver delayed messages that are due")
	deliveredBySourceOnly := func(h *handover) bool {
		return h.Source != undelivered && h.Target == undelivered && c.isPrepared(h.Topic)
	}
	for {
		now := time.Now().UnixMilli()
		isDue := func(h *handover) bool { return h.Due <= now || h.Source != undelivered }
		err := c.noteDeliveries(ctx, isDue)
		if err != nil || c.Follow || len(c.journal.handovers.matching(deliveredBySourceOnly)) == 0 {
			return cmp.Or(err, c.journal.writeHandovers())
		}
		if err := retry.Sleep(ctx, retryPause); err != nil {
			return err
		}
	}
}

// waitingInTarget returns the messages that a copy from the source has handed over and that still wait, by their IDs.
func (c *copier) waitingInTarget(ctx context.Context, topics func(string) bool) (map[string]*mq.DelayedMessage, error) {
	c.beginStep("reading the target's delayed messages")
	all, err := c.Target.DelayedMessages(ctx, topics)
	c.targetLacksDelays = errors.Is(err, errors.ErrUnsupported)
	if err != nil && !c.targetLacksDelays {
		return nil, inTarget(err)
	}

	waiting := map[string]*mq.DelayedMessage{}
	for i := range all {
		origin, _ := all[i].Header(headerOrigin)
		if id, ok := strings.CutPrefix(string(origin), c.journal.clusters.Source+"/"); ok {
			waiting[id] = &all[i]
		}
	}
	return waiting, nil
}

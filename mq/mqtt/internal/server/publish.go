package server

import (
	"context"
	"errors"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// A client may have many publications in flight, and their writes finish in any order.
//
// Invariant: the gateway acknowledges publications in the order of their arrival, each only after it has an outcome.
//  1. admit applies flow control, and appends a publication of QoS 1 or 2 to the connection's acks.
//  2. publish checks the rights, and writes the record with send or, for QoS 2 in a stored session, with writeOnce.
//  3. finish records the outcome, and acknowledges the finished publications at the head of acks.
//
// A publication with the retain flag is "staged": it waits until it has been stored as a retained message, and the
// client's later publications wait behind it. A "sequence id" is a record's place in the sequence of an idempotent
// producer. writeOnce saves it in the session before the write, so that brokers append the record only once, whichever
// gateway gets a retransmission.

const (
	// receiveMax and pendingBytesMax bound a client's publications that are not yet replicated. Beyond them the gateway
	// stops reading from it.
	receiveMax, pendingBytesMax = 1024, 4 << 20
	// aliasesMax bounds a client's topic aliases.
	aliasesMax = 16
	// publicationBytes and headerBytes are the memory for a publication and for each header, beyond their contents.
	publicationBytes, headerBytes = 256, 48
)

// publication is a PUBLISH from a client on its way to the log.
type publication struct {
	c            *conn
	record       mq.Record
	pendingBytes int  // as counted in conn.mu.pendingBytes; 0 unless it is staged or the producer has it
	reserved     int  // bytes reserved in the connection's account
	retain       bool // it must become its topic's retained message first
	id           uint16
	qos          byte
	done         bool
	code         packet.ReasonCode
}

// recordSize returns an upper bound for the size of a record in a batch. Its constants cover the framing of the record
// and of each header.
func recordSize(r *mq.Record) int {
	size := 128 + len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		size += 10 + len(h.Key) + len(h.Value)
	}
	return size
}

// publish handles a PUBLISH. It returns an error only if the connection must end.
func (c *conn) publish(p *packet.Publish) error {
	if err := c.resolveAlias(p); err != nil {
		return err
	}
	pub := &publication{c: c, record: recordOf(c.b.g.route(p.Topic), p, c.sender, &c.b.dates), id: p.ID, qos: p.QoS}
	sequenceID, repeated, err := c.admit(pub)
	if err != nil {
		return gateway.Ignore(err, errDraining)
	}

	alreadyWritten := repeated && sequenceID == nil
	switch {
	case alreadyWritten, isBridgeState(p.Topic): // a Mosquitto bridge would be disconnected if its status were refused
		err = errDiscarded
	case !c.may(Publish, p.Topic): // a retransmission is checked too, since it may name another topic
		err = refusal(packet.NotAuthorized, "the client may not publish to %.200q", p.Topic)
	case p.Retain && !repeated:
		err = c.b.retained.checkSpace(&pub.record, c.info.User, checkAndReserve)
		pub.retain = err == nil
	}
	if err != nil {
		c.staging.Wait() // a refusal may end the connection, and must not take earlier publications with it
		pub.finish(err)
		return nil
	}

	if p.QoS == 2 && (c.durable || repeated) {
		pub.finish(c.writeOnce(pub, sequenceID))
		return nil
	}
	return c.send(pub)
}

var (
	// errDiscarded is the outcome of a publication that is acknowledged and not written, such as a repeated one.
	errDiscarded = errors.New("discarded")
	// errDraining means that the gateway is shutting down and ignores a publication. The client sends it again later.
	errDraining = errors.New("draining")
)

// resolveAlias fills in the topic of a packet that has only an alias. A packet that has both defines the alias.
func (c *conn) resolveAlias(p *packet.Publish) error {
	alias := p.Properties.TopicAlias
	if alias == 0 {
		return nil
	}
	if alias > aliasesMax {
		return c.violation(packet.TopicAliasInvalid, "the topic alias exceeds the announced maximum")
	}
	if p.Topic != "" {
		return c.defineAlias(alias, p.Topic)
	}

	p.Topic = c.aliases[alias]
	if p.Topic == "" {
		return c.violation(packet.ProtocolError, "the topic alias stands for no topic")
	}
	return nil
}

func (c *conn) defineAlias(alias uint16, topic string) error {
	if err := c.account.Grant(aliasBytes(topic) - aliasBytes(c.aliases[alias])); err != nil {
		return overBudget(err)
	}
	if c.aliases == nil {
		c.aliases = map[uint16]string{}
	}
	c.aliases[alias] = topic
	return nil
}

// aliasBytes returns the charge for the topic of an alias. A topic of usual length is free, because the CONNACK has
// promised the aliases to the client.
func aliasBytes(topic string) int { return max(len(topic)-256, 0) }

// admit waits until the client may have another publication in flight, and queues the publication for its
// acknowledgement. For QoS 2 it reports whether the packet is a retransmission, and returns the earlier sequence id if
// that record may not be written yet.
func (c *conn) admit(pub *publication) (_ *session.SequenceID, repeated bool, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	err := c.awaitLocked(c.ctx, func() bool {
		return max(c.mu.pending, len(c.mu.acks)) < receiveMax && c.mu.pendingBytes < pendingBytesMax
	})
	switch {
	case err != nil:
		return nil, false, err
	case c.mu.draining:
		return nil, false, errDraining
	case pub.qos == 0:
		return nil, false, nil
	}

	var sequenceID *session.SequenceID
	if pub.qos == 2 {
		sequenceID, repeated = c.mu.session.Received(pub.id)
	}

	if !repeated && c.limits.Version == packet.V5 && c.mu.session.ReceivedCount() >= receiveMax {
		return nil, false, c.violation(packet.ReceiveMaximumExceeded, "too many publications await PUBREL")
	}
	c.mu.acks = append(c.mu.acks, pub)
	return sequenceID, repeated, nil
}

// send begins to write a publication. If the budget has no space for it, send waits for the write, so that the client
// has only one under way.
func (c *conn) send(pub *publication) error {
	pub.pendingBytes = recordSize(&pub.record)
	memory := pub.pendingBytes + publicationBytes + headerBytes*len(pub.record.Headers)
	reserved := c.account.Reserve(memory) == nil
	if reserved {
		pub.reserved = memory
	}

	c.mu.Lock()
	c.mu.pending++
	c.mu.pendingBytes += pub.pendingBytes
	if pub.qos == 2 {
		c.mu.session.Receive(pub.id, nil)
		c.recountQueueLocked()
	}
	staged := c.stageLocked(pub)
	c.mu.Unlock()

	if !staged {
		pub.produce()
	}
	if !reserved {
		return c.awaitWritten()
	}
	return nil
}

// produce gives the record to the producer.
func (pub *publication) produce() {
	err := pub.c.b.producer.Send(pub.c.ctx, &pub.record, func(_ *mq.Record, err error) { pub.finish(err) })
	if err != nil {
		pub.finish(err)
	}
}

// awaitWrittenLocked waits until each of the client's publications is written or has failed.
func (c *conn) awaitWrittenLocked(ctx context.Context) error {
	return c.awaitLocked(ctx, func() bool { return c.mu.pending == 0 })
}

func (c *conn) awaitWritten() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.awaitWrittenLocked(c.ctx)
}

// writeOnce writes a publication of QoS 2 that the client may retransmit to another gateway. sequenceID is nil unless
// this packet is such a retransmission.
func (c *conn) writeOnce(pub *publication, sequenceID *session.SequenceID) error {
	if err := c.awaitWritten(); err != nil { // the producer's records must not be overtaken
		return err
	}
	if pub.retain {
		if errs := c.retain([]*publication{pub}); errs[0] != nil {
			return errs[0]
		}
	}

	save := func(sequenceID *session.SequenceID) error {
		c.noteReceived(pub.id, sequenceID)
		return c.save(c.ctx)
	}
	if err := c.b.writeOnce(c.ctx, &pub.record, sequenceID, save); err != nil {
		return err
	}
	c.noteReceived(pub.id, nil)
	return nil
}

// noteReceived records a publication of QoS 2 in the session. sequenceID is nil once the record is written.
func (c *conn) noteReceived(packetID uint16, sequenceID *session.SequenceID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.session.Receive(packetID, sequenceID)
	c.mu.dirty = true // save soon: a stored sequence id is useless once the brokers forget its producer
}

// refusalOf returns the reason if err is a final refusal. It returns nil if the record may have been written, or if
// another attempt may succeed.
func refusalOf(err error) *packet.Error {
	e, ok := errors.AsType[*packet.Error](err)
	switch {
	case ok && (e.Code == packet.NotAuthorized || e.Code == packet.QuotaExceeded):
		return e
	case errors.Is(err, mq.ErrUnknownOutcome):
		return nil
	case errors.Is(err, mq.ErrMessageTooLarge):
		return refusal(packet.ImplementationSpecificError, "the record is too large for its topic")
	case errors.Is(err, mq.ErrInvalidRecord), errors.Is(err, mq.ErrInvalidTimestamp):
		return refusal(packet.ImplementationSpecificError, "the topic refuses the record")
	}
	return nil
}

// finish records the outcome of a publication, and sends the acknowledgements that are next in order. It does not
// block.
func (pub *publication) finish(err error) {
	c := pub.c
	c.account.Release(pub.reserved)
	if err != nil && pub.retain {
		c.b.retained.cancelReservation(&pub.record)
	}
	pub.record = mq.Record{} // the publication may wait long in acks, where no budget counts its payload

	refused, disconnect := pub.classify(err)

	c.mu.Lock()
	defer c.mu.Unlock()
	if pub.pendingBytes > 0 {
		c.mu.pending--
		c.mu.pendingBytes -= pub.pendingBytes
	}
	wake.Up(c.wakeReader)
	surelyUnwritten := refused != nil || errors.Is(err, errVoidSequenceID)
	if pub.qos == 2 && surelyUnwritten {
		c.mu.session.Forget(pub.id) // the next packet with this id counts as new
	}
	if disconnect != nil {
		c.stopLocked(disconnect)
		return
	}

	pub.done = true
	if refused != nil {
		pub.code = refused.Code
	}
	c.acknowledgeLocked()
}

// classify counts the outcome of a publication, and decides what the client learns. refused has the code for a negative
// acknowledgement, and disconnect the reason to end the connection. Both are nil for a positive acknowledgement.
func (pub *publication) classify(err error) (refused, disconnect *packet.Error) {
	c := pub.c
	switch {
	case err == nil:
		c.b.g.counts.published.Add(1)
		return nil, nil
	case errors.Is(err, errDiscarded):
		return nil, nil
	}

	c.b.g.counts.refusedPublications.Add(1)
	refused = refusalOf(err)
	if refused == nil { // the failure is temporary, and a client sends the message again when it reconnects
		return nil, c.failure(err)
	}

	c.b.log.Info("the MQTT gateway refuses a publication", "client", c.info.ID, "reason", err)
	if pub.qos > 0 && c.limits.Version != packet.V5 { // such a client would take any acknowledgement for success
		return refused, refused
	}
	return refused, nil
}

// acknowledgeLocked acknowledges the finished publications at the head of acks.
func (c *conn) acknowledgeLocked() {
	n := 0
	for ; n < len(c.mu.acks) && c.mu.acks[n].done; n++ {
		if pub := c.mu.acks[n]; pub.qos == 1 {
			c.mu.session.Reply(&packet.Puback{ID: pub.id, Code: pub.code})
		} else {
			c.mu.session.Reply(&packet.Pubrec{ID: pub.id, Code: pub.code})
		}
	}

	if n == 0 {
		return
	}
	if n == len(c.mu.acks) && cap(c.mu.acks) <= 64 { // reuse a small array
		c.mu.acks = slices.Delete(c.mu.acks, 0, n)
	} else {
		clear(c.mu.acks[:n])
		c.mu.acks = c.mu.acks[n:]
	}

	if len(c.mu.acks) == 0 { // the client probably waits for its last acknowledgement
		c.flushRepliesLocked()
	} else {
		c.flushLocked()
	}
}

package mqtt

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
	c        *conn
	record   mq.Record
	size     int  // as counted in pendingBytes; 0 unless it is staged or the producer has it
	reserved int  // in the connection's account
	retain   bool // it must become its topic's retained message first
	id       uint16
	qos      byte
	done     bool
	code     packet.ReasonCode
}

// recordSize returns an upper bound for the size of a record in a batch.
func recordSize(r *mq.Record) int {
	size := 128 + len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		size += 10 + len(h.Key) + len(h.Value)
	}
	return size
}

func (c *conn) publish(p *packet.Publish) error {
	if err := c.resolveAlias(p); err != nil {
		return err
	}
	pub := &publication{c: c, record: recordOf(c.b.g.route(p.Topic), p, c.sender, &c.b.dates), id: p.ID, qos: p.QoS}
	ticket, repeated, err := c.admit(pub)
	switch {
	case err != nil:
		return gateway.Ignore(err, errDraining)
	case repeated && ticket == nil, isBridgeState(p.Topic):
		err = errDiscarded
	case !c.may(Publish, p.Topic): // also with a ticket, since the packet may differ from the one that got it
		err = refusal(packet.NotAuthorized, "the client may not publish to %.200q", p.Topic)
	case p.Retain && !repeated:
		err = c.b.retained.checkSpace(&pub.record, c.info.User, true)
		pub.retain = err == nil
	}

	switch {
	case err != nil:
		c.staging.Wait() // a refusal may end the connection, and must not take earlier publications with it
		pub.finish(err)
	case p.QoS == 2 && (c.durable || repeated):
		pub.finish(c.writeOnce(pub, ticket))
	default:
		return c.send(pub)
	}
	return nil
}

var (
	// errDiscarded is the outcome of a publication that is acknowledged and not written, such as a repeated one.
	errDiscarded = errors.New("discarded")
	// errDraining means that a publication is left to the client's next gateway.
	errDraining = errors.New("draining")
)

func (c *conn) resolveAlias(p *packet.Publish) error {
	switch alias := p.Properties.TopicAlias; {
	case alias == 0:
	case alias > aliasesMax:
		return c.violation(packet.TopicAliasInvalid, "the topic alias exceeds the announced maximum")
	case p.Topic != "":
		if err := c.account.Grant(aliasBytes(p.Topic) - aliasBytes(c.aliases[alias])); err != nil {
			return overBudget(err)
		}
		if c.aliases == nil {
			c.aliases = map[uint16]string{}
		}
		c.aliases[alias] = p.Topic
	default:
		if p.Topic = c.aliases[alias]; p.Topic == "" {
			return c.violation(packet.ProtocolError, "the topic alias stands for no topic")
		}
	}
	return nil
}

// aliasBytes returns what the topic of an alias counts in the budget. One of a usual length counts nothing, because the
// CONNACK has promised the aliases.
func aliasBytes(topic string) int { return max(len(topic)-256, 0) }

// admit waits until the client may have another publication under way, and gives that its turn to be acknowledged. For
// QoS 2 it reports whether the packet repeats an earlier one, with the ticket of one that may not be written.
func (c *conn) admit(pub *publication) (_ *session.Ticket, repeated bool, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	err := c.awaitLocked(c.ctx, func() bool {
		return max(c.mu.pending, len(c.mu.acks)) < receiveMax && c.mu.pendingBytes < pendingBytesMax
	})
	if err == nil && c.mu.draining {
		err = errDraining
	}
	if err != nil || pub.qos == 0 {
		return nil, false, err
	}
	var ticket *session.Ticket
	if pub.qos == 2 {
		ticket, repeated = c.mu.s.Received(pub.id)
	}
	if !repeated && c.limits.Version == packet.V5 && c.mu.s.ReceivedCount() >= receiveMax {
		return nil, false, c.violation(packet.ReceiveMaximumExceeded, "too many publications await PUBREL")
	}
	c.mu.acks = append(c.mu.acks, pub)
	return ticket, repeated, nil
}

// send begins to write a publication. If the budget has no space for it, send waits for the write, so that the client
// has only one under way.
func (c *conn) send(pub *publication) error {
	pub.size = recordSize(&pub.record)
	memory := pub.size + publicationBytes + headerBytes*len(pub.record.Headers)
	reserved := c.account.Reserve(memory) == nil
	if reserved {
		pub.reserved = memory
	}

	c.mu.Lock()
	c.mu.pending++
	c.mu.pendingBytes += pub.size
	if pub.qos == 2 {
		c.mu.s.Receive(pub.id, nil)
		c.countLocked()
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

// awaitWrittenLocked waits until the producer has none of the client's records.
func (c *conn) awaitWrittenLocked(ctx context.Context) error {
	return c.awaitLocked(ctx, func() bool { return c.mu.pending == 0 })
}

func (c *conn) awaitWritten() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.awaitWrittenLocked(c.ctx)
}

// writeOnce writes a publication of QoS 2 whose client may send it again to another gateway. ticket is nil unless the
// client has done so.
func (c *conn) writeOnce(pub *publication, ticket *session.Ticket) error {
	err := c.awaitWritten() // the producer's records must not be overtaken
	if err == nil && pub.retain {
		err = c.retain([]*publication{pub})[0]
	}

	note := func(ticket *session.Ticket) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.mu.s.Receive(pub.id, ticket)
		c.mu.changed = true // a stored ticket should not outlast the brokers' memory of its producer
	}
	if err == nil {
		err = c.b.writeOnce(c.ctx, &pub.record, ticket, func(ticket *session.Ticket) error {
			note(ticket)
			return c.save(c.ctx)
		})
	}
	if err == nil {
		note(nil)
	}
	return err
}

// refusalOf returns why a publication is refused, or nil if it may have been written, or may be on another attempt.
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

// finish takes the outcome of a publication, and acknowledges those whose turn has come. It does not block.
//
// Version 5 has codes for a refusal. An earlier version's client would take any acknowledgement for success, so it is
// disconnected instead. So is every client after a failure that may pass, so that it sends the message again.
func (pub *publication) finish(err error) {
	c := pub.c
	c.account.Release(pub.reserved)
	if err != nil && pub.retain {
		c.b.retained.cancelReservation(&pub.record)
	}

	var refused, failed *packet.Error
	switch {
	case err == nil:
		c.b.g.counts.published.Add(1)
	case errors.Is(err, errDiscarded):
	default:
		c.b.g.counts.refusedPublications.Add(1)
		if refused = refusalOf(err); refused == nil {
			failed = c.failure(err)
		} else {
			c.b.log.Info("the MQTT gateway refuses a publication", "client", c.info.ID, "reason", err)
			if pub.qos > 0 && c.limits.Version != packet.V5 {
				failed = refused
			}
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if pub.size > 0 {
		c.mu.pending--
		c.mu.pendingBytes -= pub.size
	}
	wake.Up(c.changed)
	if pub.qos == 2 && (refused != nil || errors.Is(err, errVoidTicket)) {
		c.mu.s.Forget(pub.id)
	}
	if failed != nil {
		c.stopLocked(failed)
		return
	}
	pub.done = true
	if refused != nil {
		pub.code = refused.Code
	}
	c.acknowledgeLocked()
}

func (c *conn) acknowledgeLocked() {
	n := 0
	for ; n < len(c.mu.acks) && c.mu.acks[n].done; n++ {
		if pub := c.mu.acks[n]; pub.qos == 1 {
			c.mu.s.Reply(&packet.Puback{ID: pub.id, Code: pub.code})
		} else {
			c.mu.s.Reply(&packet.Pubrec{ID: pub.id, Code: pub.code})
		}
	}
	if n == 0 {
		return
	}
	if n == len(c.mu.acks) && cap(c.mu.acks) <= 64 {
		c.mu.acks = slices.Delete(c.mu.acks, 0, n)
	} else {
		clear(c.mu.acks[:n])
		c.mu.acks = c.mu.acks[n:]
	}
	// The client probably waits for its last acknowledgement. Writing that costs less than starting a goroutine.
	if len(c.mu.acks) == 0 && c.nowait != nil && !c.mu.writing && !c.mu.stopped && !c.mu.broken {
		if replies := c.mu.s.FreeReplies(); len(replies) > 0 {
			written, _ := c.nowait.WriteNow(replies) // the writer meets the error again
			c.mu.s.DropReplies(written)
			if written == len(replies) {
				return
			}
		}
	}
	c.flushLocked()
}

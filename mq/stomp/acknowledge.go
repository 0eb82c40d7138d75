package stomp

import (
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/mq/stomp/internal/frame"
)

// A cumulative ACK covers one subscription in STOMP but a whole channel in package exchange, and a STOMP connection may
// have several open transactions.
//
// The invariant is that an ACK or a NACK settles only deliveries of the subscription that it names. findDelivery
// resolves the frame to a delivery, and settle settles the covered deliveries one by one. A transaction holds its
// frames until COMMIT, which publishes first and acknowledges afterwards.
//
// A tag is the number of a delivery on the connection's channel. Of the errors, a refusal rejects one frame, and a
// fatal one also ends the connection. session.Reached reports to the operator that a client has hit a limit.

const (
	// transactionsMax bounds a connection's open transactions, and pendingAcksMax the ACK and NACK frames in them.
	// Package exchange bounds their messages.
	transactionsMax = 1000
	pendingAcksMax  = 100_000
	// ackBytes estimates the memory of such a frame.
	ackBytes = 48

	badTransaction = "Bad transaction"
)

// acknowledgement is an ACK or a NACK.
type acknowledgement struct {
	subscription  *subscription
	tag           uint64
	nack, requeue bool
}

// transaction is what a client has sent between a BEGIN and its COMMIT or ABORT.
type transaction struct {
	channel  *exchange.Channel // holds the publications; nil without any
	receipts []string          // of the publications
	acks     []acknowledgement
}

func (c *conn) acknowledge(f *frame.Frame) error {
	a := acknowledgement{nack: f.Command == "NACK", requeue: true}
	if err := readBool(f, "requeue", &a.requeue); err != nil {
		return err
	}

	tx, err := c.namedTransaction(f)
	if err != nil {
		return err
	}
	if a.subscription, a.tag, err = c.findDelivery(f); err != nil {
		return err
	}
	switch {
	case tx == nil:
		return c.settle(a)
	case c.pendingAcks >= pendingAcksMax:
		c.session.Reached("acknowledgements in transactions", pendingAcksMax)
		return fatal(limitExceeded, "the connection's transactions have %d acknowledgements", pendingAcksMax)
	}
	if err := c.txMemory.Grant(ackBytes); err != nil {
		return err
	}

	tx.acks = append(tx.acks, a)
	a.subscription.pendingAcks++
	c.pendingAcks++
	return nil
}

// findDelivery returns the unsettled delivery that an ACK or a NACK names.
func (c *conn) findDelivery(f *frame.Frame) (*subscription, uint64, error) {
	header := "message-id"
	if c.version == frame.V12 {
		header = "id"
	}

	id, err := required(f, header, "Missing header")
	if err != nil {
		return nil, 0, err
	}

	// A message-id has the subscription's key, the connection's id and the delivery tag. The connection's id must
	// match, since the tag of an earlier connection would settle another message here.
	key, number, _ := strings.Cut(id, idSeparator+c.id+idSeparator)
	tag, err := strconv.ParseUint(number, 10, 64)
	if err != nil {
		return nil, 0, refusal(invalidHeader, "header %s is %.300q, which names no message of this connection", header, id)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.mu.subscriptions[key]
	if s == nil || tag <= s.lastTagBefore { // such a tag is of an earlier subscription with the same key
		return nil, 0, refusal("Subscription not found", "the subscription of message %.300q has ended", id)
	}
	if _, found := slices.BinarySearch(s.unsettled, tag); !found {
		return nil, 0, exchange.Refuse(exchange.PreconditionFailed, "message %q has been acknowledged already, or needs no acknowledgement", id)
	}
	return s, tag, nil
}

// takeUnsettled removes and returns the tags that an acknowledgement covers: its own and, in the mode "client", the
// subscription's earlier tags. Its own tag is missing if the delivery was settled while a transaction was open.
func (c *conn) takeUnsettled(s *subscription, tag uint64) []uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	at, found := slices.BinarySearch(s.unsettled, tag)
	if s.mode == ackCumulative {
		covered := at
		if found {
			covered++
		}
		tags := slices.Clone(s.unsettled[:covered])
		s.unsettled = s.unsettled[covered:]
		return tags
	}
	if !found {
		return nil
	}

	// Close the gap by moving the older tags up, since there are usually few of them.
	copy(s.unsettled[1:], s.unsettled[:at])
	s.unsettled = s.unsettled[1:]
	return []uint64{tag}
}

// settle acknowledges or rejects the deliveries that an acknowledgement covers.
func (c *conn) settle(a acknowledgement) (err error) {
	const multiple = false // true would include the deliveries of other subscriptions
	for _, tag := range c.takeUnsettled(a.subscription, a.tag) {
		if a.nack {
			err = c.channel.Nack(c.ctx, tag, multiple, a.requeue)
		} else {
			err = c.channel.Ack(c.ctx, tag, multiple)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// namedTransaction returns the open transaction that a frame names, or nil if the frame names none.
func (c *conn) namedTransaction(f *frame.Frame) (*transaction, error) {
	name, found := f.Get("transaction")
	if !found {
		return nil, nil
	}
	tx := c.transactions[name]
	if tx == nil {
		return nil, refusal(badTransaction, "no transaction %.64q is open", name)
	}
	return tx, nil
}

func (c *conn) inOpenTransaction(f *frame.Frame) bool {
	name, found := f.Get("transaction")
	return found && c.transactions[name] != nil
}

func (c *conn) begin(f *frame.Frame) error {
	name, err := required(f, "transaction", "Missing transaction")
	switch {
	case err != nil:
		return err
	case c.transactions[name] != nil:
		return fatal(badTransaction, "transaction %.64q is open already", name)
	case len(name) > idBytesMax:
		return refusal(badTransaction, "the name of transaction %.64q has more than %d bytes", name, idBytesMax)
	case len(c.transactions) >= transactionsMax:
		c.session.Reached("transactions of a connection", transactionsMax)
		return refusal(limitExceeded, "the connection has %d open transactions", transactionsMax)
	}
	if err := c.txMemory.Grant(exchange.ChannelBytes + len(name)); err != nil {
		return refusal(limitExceeded, "%v", err)
	}
	c.transactions[name] = &transaction{}
	return nil
}

func (c *conn) publishIn(tx *transaction, m *exchange.Message, mandatory bool) error {
	if tx.channel == nil {
		tx.channel = c.session.Channel(c)
		if err := tx.channel.SelectTransactions(); err != nil {
			return err
		}
	}
	return tx.channel.Publish(c.ctx, m, mandatory)
}

// end commits or aborts a transaction.
func (c *conn) end(f *frame.Frame) error {
	name, err := required(f, "transaction", "Missing transaction")
	if err != nil {
		return err
	}

	tx, err := c.namedTransaction(f)
	if err != nil {
		return err
	}

	delete(c.transactions, name)
	c.txMemory.Release(exchange.ChannelBytes + len(name) + ackBytes*len(tx.acks))
	c.pendingAcks -= len(tx.acks)
	for _, a := range tx.acks {
		a.subscription.pendingAcks--
	}

	if tx.channel != nil {
		defer tx.channel.Close(c.ctx)
	}
	if f.Command == "COMMIT" {
		if err := c.commit(tx); err != nil {
			return err
		}
	}
	return c.requeueEnded() // the messages of ended subscriptions were held back for this transaction's acknowledgements
}

// commit publishes before it acknowledges, so a failure between the two repeats a message and loses none.
func (c *conn) commit(tx *transaction) error {
	if err := c.flushAndSendReceipts(c.ctx); err != nil { // the publications outside the transaction come first
		return err
	}
	if tx.channel != nil {
		if err := tx.channel.Commit(c.ctx); err != nil {
			return err
		}
		if err := c.flushAndSendReceipts(c.ctx); err != nil { // fails if a message has found its queue deleted
			return err
		}
	}
	c.receiptsAfterFlush = tx.receipts // the flush has emptied the list
	for _, a := range tx.acks {
		if err := c.settle(a); err != nil {
			return err
		}
	}
	return nil
}

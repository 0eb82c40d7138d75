package amqp

import (
	"context"
	"math"
	"sync"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
)

// channel translates the methods of one AMQP channel into calls of the model: the exchanges and queues of package
// exchange, which knows no wire format. The connection's lock, conn.turn, guards the fields outside mu.
type channel struct {
	c       *conn
	number  uint16
	model   *exchange.Channel
	closing bool    // the model's channel is closed, and only the closing handshake is left
	content content // the message that the client is in the middle of publishing

	// mu guards the consumers whose basic.cancel waits for the response to this channel's queue.delete.
	mu struct {
		sync.Mutex
		deleting  bool
		cancelled []string
	}
}

// handle handles a method on an open channel.
func (ch *channel) handle(m frame.Method) error {
	ctx := ch.c.ctx
	switch m := m.(type) {
	case *frame.Publish:
		return ch.begin(m)
	case *frame.Ack:
		return ch.model.Ack(ctx, m.Tag, m.Multiple)
	case *frame.Nack:
		return ch.model.Nack(ctx, m.Tag, m.Multiple, m.Requeue)
	case *frame.Reject:
		const multiple = false
		return ch.model.Nack(ctx, m.Tag, multiple, m.Requeue)
	case *frame.Get:
		return ch.get(m)
	case *frame.Consume:
		return ch.consume(m)
	case *frame.Cancel:
		return ch.respondUnless(m.NoWait, &frame.CancelOK{Consumer: m.Consumer}, ch.model.Cancel(ctx, m.Consumer))
	case *frame.Recover:
		return ch.respond(frame.RecoverOK, ch.model.Recover(ctx, m.Requeue))
	case *frame.RecoverAsync:
		return ch.model.Recover(ctx, m.Requeue)
	case *frame.Qos:
		if m.PrefetchSize != 0 {
			return exchange.Refuse(exchange.NotImplemented, "prefetch_size!=0 (%d)", m.PrefetchSize)
		}
		ch.model.Qos(int(m.PrefetchCount), m.Global)
		return ch.respond(frame.QosOK, nil)
	case *frame.ConfirmSelect:
		return ch.respondUnless(m.NoWait, frame.ConfirmSelectOK, ch.model.SelectConfirms())
	case frame.ID: // a method without arguments
		return ch.handleTransaction(m)
	case *frame.ChannelOpen:
		return exchange.Refuse(exchange.ChannelError, "second 'channel.open' seen")
	case *frame.ChannelClose:
		ch.close(frame.ChannelCloseOK)
		ch.forget()
		return nil
	case *frame.Flow:
		if !m.Active {
			return exchange.Refuse(exchange.NotImplemented, "active=false")
		}
		return ch.respond(&frame.FlowOK{Active: true}, nil)
	case *frame.AccessRequest: // of AMQP 0-8, and without effect
		return ch.respond(&frame.AccessRequestOK{Ticket: 1}, nil)
	}
	return ch.handleTopology(m)
}

var errUnimplemented = exchange.Refuse(exchange.CommandInvalid, "unimplemented method")

func (ch *channel) handleTransaction(m frame.ID) error {
	switch m {
	case frame.TxSelect:
		return ch.respond(frame.TxSelectOK, ch.model.SelectTransactions())
	case frame.TxCommit:
		return ch.respond(frame.TxCommitOK, ch.model.Commit(ch.c.ctx))
	case frame.TxRollback:
		return ch.respond(frame.TxRollbackOK, ch.model.Rollback())
	}
	return errUnimplemented
}

// handleTopology handles the methods of exchanges and queues.
func (ch *channel) handleTopology(m frame.Method) error {
	ctx := ch.c.ctx
	switch m := m.(type) {
	case *frame.ExchangeDeclare:
		return ch.respondUnless(m.NoWait, frame.ExchangeDeclareOK, ch.declareExchange(m))
	case *frame.ExchangeDelete:
		return ch.respondUnless(m.NoWait, frame.ExchangeDeleteOK, ch.model.DeleteExchange(ctx, m.Exchange, m.IfUnused))
	case *frame.ExchangeBind:
		spec := exchange.BindingSpec{Source: m.Source, Destination: m.Destination, Key: m.Key, ToExchange: true}
		return ch.respondUnless(m.NoWait, frame.ExchangeBindOK, ch.changeBinding(ch.model.Bind, spec, m.Arguments))
	case *frame.ExchangeUnbind:
		spec := exchange.BindingSpec{Source: m.Source, Destination: m.Destination, Key: m.Key, ToExchange: true}
		return ch.respondUnless(m.NoWait, frame.ExchangeUnbindOK, ch.changeBinding(ch.model.Unbind, spec, m.Arguments))
	case *frame.QueueDeclare:
		return ch.declareQueue(m)
	case *frame.QueueBind:
		spec := exchange.BindingSpec{Source: m.Exchange, Destination: m.Queue, Key: m.Key}
		return ch.respondUnless(m.NoWait, frame.QueueBindOK, ch.changeBinding(ch.model.Bind, spec, m.Arguments))
	case *frame.QueueUnbind:
		spec := exchange.BindingSpec{Source: m.Exchange, Destination: m.Queue, Key: m.Key}
		return ch.respond(frame.QueueUnbindOK, ch.changeBinding(ch.model.Unbind, spec, m.Arguments))
	case *frame.QueuePurge:
		n, err := ch.model.Purge(ctx, m.Queue)
		return ch.respondUnless(m.NoWait, &frame.QueuePurgeOK{Messages: count(n)}, err)
	case *frame.QueueDelete:
		return ch.deleteQueue(m)
	}
	return errUnimplemented
}

// count clamps a number of messages or consumers to 31 bits, because some clients read it as signed.
func count(n int) uint32 { return uint32(min(max(n, 0), math.MaxInt32)) }

// respond sends the response to a request, unless the request has failed with err. It returns err.
func (ch *channel) respond(response frame.Method, err error) error {
	if err != nil {
		return err
	}
	ch.c.out.reply(ch.number, response)
	return nil
}

// respondUnless is respond for a request with the flag no-wait, by which the client declines the response.
func (ch *channel) respondUnless(noWait bool, response frame.Method, err error) error {
	if noWait {
		return err
	}
	return ch.respond(response, err)
}

func (ch *channel) declareExchange(m *frame.ExchangeDeclare) error {
	arguments, err := decodeTable(m.Arguments)
	if err != nil {
		return err
	}
	return ch.model.DeclareExchange(ch.c.ctx, exchange.ExchangeSpec{
		Name: m.Exchange, Type: m.Type, Passive: m.Passive, Durable: m.Durable, AutoDelete: m.AutoDelete,
		Internal: m.Internal, Arguments: arguments,
	})
}

func (ch *channel) declareQueue(m *frame.QueueDeclare) error {
	arguments, err := decodeTable(m.Arguments)
	if err != nil {
		return err
	}
	q, err := ch.model.DeclareQueue(ch.c.ctx, exchange.QueueSpec{
		Name: m.Queue, Passive: m.Passive, Durable: m.Durable, Exclusive: m.Exclusive, AutoDelete: m.AutoDelete,
		Arguments: arguments,
	})
	return ch.respondUnless(m.NoWait, &frame.QueueDeclareOK{Queue: q.Name, Messages: count(q.Messages), Consumers: count(q.Consumers)}, err)
}

// deleteQueue responds before it cancels the channel's own consumers, as RabbitMQ does. py-amqp raises an exception for
// a basic.cancel that comes while it waits.
func (ch *channel) deleteQueue(m *frame.QueueDelete) error {
	ch.holdCancels()
	defer ch.sendHeldCancels()
	n, err := ch.model.DeleteQueue(ch.c.ctx, m.Queue, m.IfUnused, m.IfEmpty)
	return ch.respondUnless(m.NoWait, &frame.QueueDeleteOK{Messages: count(n)}, err)
}

func (ch *channel) holdCancels() {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	ch.mu.deleting = true
}

func (ch *channel) sendHeldCancels() {
	ch.mu.Lock()
	held := ch.mu.cancelled
	ch.mu.deleting = false
	ch.mu.cancelled = nil
	ch.mu.Unlock()
	for _, consumer := range held {
		ch.Cancel(consumer)
	}
}

// changeBinding makes or removes a binding.
func (ch *channel) changeBinding(change func(context.Context, exchange.BindingSpec) error, spec exchange.BindingSpec, arguments frame.Table) (err error) {
	if spec.Arguments, err = decodeTable(arguments); err != nil {
		return err
	}
	return change(ch.c.ctx, spec)
}

// consume starts a consumer. Like RabbitMQ it pays no heed to no-local.
func (ch *channel) consume(m *frame.Consume) error {
	arguments, err := decodeTable(m.Arguments)
	if err != nil {
		return err
	}
	spec := exchange.ConsumerSpec{Queue: m.Queue, Tag: m.Consumer, NoAck: m.NoAck, Exclusive: m.Exclusive, Arguments: arguments}
	return ch.model.Consume(ch.c.ctx, spec, func(tag string) { _ = ch.respondUnless(m.NoWait, &frame.ConsumeOK{Consumer: tag}, nil) })
}

func (ch *channel) get(m *frame.Get) error {
	found, err := ch.model.Get(ch.c.ctx, m.Queue, m.NoAck, func(d exchange.Delivery, left int) {
		ok := &frame.GetOK{Tag: d.Tag, Redelivered: d.Redelivered, Exchange: d.Exchange, Key: d.RoutingKey, Messages: count(left)}
		ch.c.out.replyWith(ch.number, ok, d.Message)
	})
	if found {
		return err
	}
	return ch.respond(&frame.GetEmpty{}, err)
}

// fail begins to close the channel for an error.
func (ch *channel) fail(e *exchange.Error, cause frame.ID) {
	if !ch.closing {
		ch.close((*frame.ChannelClose)(closeMethod(e, cause)))
	}
}

// close ends the channel's work before it sends the last method, so that the method follows all confirms.
func (ch *channel) close(last frame.Method) {
	ch.closing = true
	ch.takeContent()         // discards a half-received message
	ch.c.g.release(ch.model) // closes it, and waits for its last publications and acknowledgements
	ch.c.out.reply(ch.number, last)
}

// handleClosing handles a method that the client may have sent before it knew of the error.
func (ch *channel) handleClosing(m frame.Method) {
	if _, crossed := m.(*frame.ChannelClose); crossed { // both sides have sent channel.close at once
		ch.c.out.reply(ch.number, frame.ChannelCloseOK)
	} else if m == frame.ChannelCloseOK {
		ch.forget()
	}
}

// forget frees the number of a channel that is closed in the model.
func (ch *channel) forget() {
	ch.closing = true
	ch.takeContent() // discards a half-received message
	delete(ch.c.channels, ch.number)
	ch.c.channelMemory.Release(exchange.ChannelBytes)
	ch.c.g.channels.Add(-1)
}

// The methods below implement exchange.Handler. The model calls them from any goroutine, so they must not rely on
// conn.turn being held.

func (ch *channel) Deliver(d exchange.Delivery) (more bool) { return ch.c.out.deliver(ch.number, d) }

func (ch *channel) Confirm(number uint64, multiple, ok bool) {
	if ok {
		ch.c.out.confirm(ch.number, number, multiple)
	} else {
		ch.c.out.reply(ch.number, &frame.Nack{Tag: number, Multiple: multiple})
	}
}

func (ch *channel) Return(m *exchange.Message) {
	ch.c.out.replyWith(ch.number, &frame.Return{Code: uint16(exchange.NoRoute), Text: exchange.NoRoute.String(), Exchange: m.Exchange, Key: m.RoutingKey}, m)
}

func (ch *channel) Cancel(consumer string) {
	ch.mu.Lock()
	held := ch.mu.deleting
	if held {
		ch.mu.cancelled = append(ch.mu.cancelled, consumer)
	}
	ch.mu.Unlock()
	if !held && ch.c.supportsCancel {
		ch.c.out.reply(ch.number, &frame.Cancel{Consumer: consumer, NoWait: true})
	}
}

func (ch *channel) Fail(e *exchange.Error) {
	go ch.c.inTurn(func() {
		if !ch.closing {
			ch.c.failChannelOrConn(ch.number, e, noMethod)
		}
	})
}

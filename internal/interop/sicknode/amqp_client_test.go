package sicknode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/go-stomp/stomp/v3/frame"
	amqp091 "github.com/rabbitmq/amqp091-go"
)

const (
	// batchSize is how many messages a publisher has in flight, and batchPause follows their confirms.
	batchSize, batchPause = 4, 400 * time.Millisecond
	prefetch              = 8
	// rejections is how often a job goes around the retry loop.
	rejections = 2
	// declaredQueues stands in the accounts for all the queues of the declarer, each of which has one message.
	declaredQueues = "declared"
)

func amqpPort(p ports) int  { return p.amqp }
func stompPort(p ports) int { return p.stomp }

var errConsumerEnded = errors.New("the consumer has ended")

// customer is a device that speaks AMQP or STOMP. Its methods with a context each make one connection. A client of AMQP
// has no timeout but its heartbeats, so a gateway that cannot serve has to close the connection.
type customer struct {
	*device
	orders   *orders
	accounts *accounts
	holding  atomic.Bool // its connection has an unacknowledged delivery
	declared []string    // the queues that have a confirmed message
}

func (c *customer) channel(ctx context.Context) (*amqp091.Channel, error) {
	conn, err := amqp091.DialConfig("amqp://guest:guest@127.0.0.1:0/", amqp091.Config{
		Heartbeat: silenceMax,
		Dial: func(string, string) (net.Conn, error) {
			conn, err := c.dial(ctx)
			if err != nil {
				return nil, err
			}
			return conn, conn.SetDeadline(time.Now().Add(silenceMax)) // for the handshake
		},
	})
	if err != nil {
		return nil, err
	}
	return conn.Channel()
}

// publishBatches calls publish with new bodies until the orders say stop. publish returns those that were confirmed.
func (c *customer) publishBatches(key string, publish func(bodies [][]byte) (confirmed [][]byte, _ error)) error {
	for !c.orders.stop.Load() {
		var bodies [][]byte
		for range batchSize {
			bodies = append(bodies, c.accounts.begin(c.id))
		}
		confirmed, err := publish(bodies)
		for _, body := range confirmed {
			c.accounts.confirm(body, routes[key]...)
		}
		if err != nil {
			return err
		}
		if len(confirmed) > 0 {
			c.flow.note(nil)
		}
		for range batchPause / clockTick {
			if !c.orders.hurry.Load() {
				wait(nil, clockTick)
			}
		}
	}
	return nil
}

func persistent(body []byte) amqp091.Publishing {
	return amqp091.Publishing{DeliveryMode: amqp091.Persistent, Body: body}
}

func (c *customer) publishOrders(ctx context.Context) error { return c.publishConfirmed(ctx, orderKey) }

func (c *customer) publishJobs(ctx context.Context) error { return c.publishConfirmed(ctx, jobKey) }

func (c *customer) publishConfirmed(ctx context.Context, key string) error {
	ch, err := c.channel(ctx)
	if err != nil {
		return err
	}
	if err := ch.Confirm(false); err != nil {
		return err
	}
	return c.publishBatches(key, func(bodies [][]byte) (confirmed [][]byte, err error) {
		var outcomes []*amqp091.DeferredConfirmation
		for _, body := range bodies {
			var outcome *amqp091.DeferredConfirmation
			if outcome, err = ch.PublishWithDeferredConfirm(shopExchange, key, false, false, persistent(body)); err != nil {
				break
			}
			outcomes = append(outcomes, outcome)
		}
		for i, outcome := range outcomes {
			if outcome.Wait() { // false also at the end of the connection
				confirmed = append(confirmed, bodies[i])
			}
		}
		return confirmed, err
	})
}

func (c *customer) commitOrders(ctx context.Context) error {
	ch, err := c.channel(ctx)
	if err != nil {
		return err
	}
	if err := ch.Tx(); err != nil {
		return err
	}
	return c.publishBatches(orderKey, func(bodies [][]byte) ([][]byte, error) {
		for _, body := range bodies {
			if err := ch.Publish(shopExchange, orderKey, false, false, persistent(body)); err != nil {
				return nil, err
			}
		}
		if err := ch.TxCommit(); err != nil {
			return nil, err
		}
		return bodies, nil
	})
}

// consume calls handle for each delivery of a durable queue.
func (c *customer) consume(ctx context.Context, queue string, prefetch int, handle func(amqp091.Delivery) error) error {
	ch, err := c.channel(ctx)
	if err != nil {
		return err
	}
	if err := ch.Qos(prefetch, 0, false); err != nil {
		return err
	}
	deliveries, err := ch.Consume(queue, "", false, false, false, false, nil)
	if e, ok := errors.AsType[*amqp091.Error](err); ok && e.Code == amqp091.NotFound {
		c.accounts.fail(err)
	}
	if err != nil {
		return err
	}
	for d := range deliveries {
		if err := handle(d); err != nil {
			return err
		}
	}
	return errConsumerEnded
}

func (c *customer) acknowledge(queue string, d amqp091.Delivery) error {
	c.accounts.acknowledge(queue, d.Body)
	c.flow.note(nil)
	return d.Ack(false)
}

func (c *customer) work(ctx context.Context) error {
	return c.consume(ctx, workQueue, prefetch, func(d amqp091.Delivery) error { return c.acknowledge(workQueue, d) })
}

func (c *customer) drain(ctx context.Context) error {
	return c.consume(ctx, backlogQueue, 500, func(d amqp091.Delivery) error { return c.acknowledge(backlogQueue, d) })
}

// hold acknowledges nothing, so its deliveries have to come again after its connection.
func (c *customer) hold(ctx context.Context) error {
	defer c.holding.Store(false)
	if c.orders.stop.Load() {
		return nil
	}
	return c.consume(ctx, workQueue, prefetch, func(d amqp091.Delivery) error {
		c.accounts.deliver(workQueue, d.Body)
		c.holding.Store(true)
		if c.orders.stop.Load() { // the connection may have begun after the test closed the previous one
			return errConsumerEnded
		}
		return nil
	})
}

// retry rejects a job until its header x-death has counted enough rejections.
func (c *customer) retry(ctx context.Context) error {
	return c.consume(ctx, jobsQueue, prefetch, func(d amqp091.Delivery) error {
		deaths, _ := d.Headers["x-death"].([]any)
		for _, entry := range deaths {
			death, _ := entry.(amqp091.Table)
			if count, _ := death["count"].(int64); death["queue"] == jobsQueue && death["reason"] == "rejected" && count >= rejections {
				return c.acknowledge(jobsQueue, d)
			}
		}
		c.accounts.deliver(jobsQueue, d.Body)
		return d.Reject(false)
	})
}

// listen binds an exclusive queue. Such a queue promises no message, but it has to get some again after each fault, and
// the bindings of dead connections must not hinder publishers.
func (c *customer) listen(ctx context.Context) error {
	ch, err := c.channel(ctx)
	if err != nil {
		return err
	}
	q, err := ch.QueueDeclare("", false, true, true, false, nil)
	if err != nil {
		return err
	}
	if err := ch.QueueBind(q.Name, orderKey, shopExchange, false, nil); err != nil {
		return err
	}
	deliveries, err := ch.Consume(q.Name, "", true, false, false, false, nil)
	if err != nil {
		return err
	}
	for range deliveries {
		c.flow.note(nil)
	}
	return errConsumerEnded
}

// declare makes a durable queue with one message now and then, also while nodes are missing.
func (c *customer) declare(ctx context.Context) error {
	if c.orders.stop.Load() {
		return nil
	}
	ch, err := c.channel(ctx)
	if err != nil {
		return err
	}
	if err := ch.Confirm(false); err != nil {
		return err
	}
	for !c.orders.stop.Load() && wait(ctx.Done(), 3*time.Second) {
		body := c.accounts.begin(c.id)
		name := string(body)
		if _, err := ch.QueueDeclare(name, true, false, false, false, nil); err != nil {
			return err
		}
		if err := ch.QueueBind(name, name, shopExchange, false, nil); err != nil {
			return err
		}
		outcome, err := ch.PublishWithDeferredConfirm(shopExchange, name, false, false, persistent(body))
		if err != nil {
			return err
		}
		if outcome.Wait() {
			c.accounts.confirm(body, declaredQueues)
			c.declared = append(c.declared, name)
		}
	}
	return nil
}

// collect gets the messages of declare, which has ended.
func (c *customer) collect(ch *amqp091.Channel) error {
	for ; len(c.declared) > 0; c.declared = c.declared[1:] {
		d, ok, err := ch.Get(c.declared[0], false)
		if !ok {
			return cmp.Or(err, fmt.Errorf("the queue %q is empty", c.declared[0]))
		}
		_ = c.acknowledge(declaredQueues, d) // the accounts have the message
	}
	return nil
}

// stompLink is a connection of go-stomp's codec. After an error its methods do nothing.
type stompLink struct {
	conn   net.Conn
	reader *frame.Reader
	writer *frame.Writer
	err    error
}

func (c *customer) connectSTOMP(ctx context.Context) *stompLink {
	l := new(stompLink)
	l.conn, l.err = c.dial(ctx)
	l.reader, l.writer = frame.NewReader(l.conn), frame.NewWriter(l.conn)
	l.send(nil, frame.CONNECT, "accept-version", "1.2", "host", "/", "login", "guest", "passcode", "guest")
	l.receive(frame.CONNECTED)
	return l
}

func (l *stompLink) send(body []byte, command string, headers ...string) {
	if l.err == nil {
		f := frame.New(command, headers...)
		f.Body = body
		_ = l.conn.SetWriteDeadline(time.Now().Add(silenceMax))
		l.err = l.writer.Write(f)
	}
}

// receive returns the next frame, or nil if that has another command.
func (l *stompLink) receive(command string) (f *frame.Frame) {
	for f == nil && l.err == nil { // nil is a heartbeat
		_ = l.conn.SetReadDeadline(time.Now().Add(silenceMax))
		f, l.err = l.reader.Read()
	}
	if l.err == nil && f.Command != command {
		l.err = fmt.Errorf("%s: %s %s", f.Command, f.Header.Get("message"), f.Body)
	}
	if l.err != nil {
		return nil
	}
	return f
}

func (c *customer) sendOrders(ctx context.Context) error {
	l := c.connectSTOMP(ctx)
	if l.err != nil {
		return l.err
	}
	return c.publishBatches(orderKey, func(bodies [][]byte) (confirmed [][]byte, _ error) {
		for _, body := range bodies {
			l.send(body, frame.SEND, "destination", "/exchange/"+shopExchange+"/"+orderKey, "persistent", "true", "receipt", string(body))
		}
		for range bodies {
			if f := l.receive(frame.RECEIPT); f != nil {
				confirmed = append(confirmed, []byte(f.Header.Get("receipt-id")))
			}
		}
		return confirmed, l.err
	})
}

func (c *customer) subscribe(ctx context.Context) error {
	l := c.connectSTOMP(ctx)
	l.send(nil, frame.SUBSCRIBE, "id", "1", "destination", "/amq/queue/"+copiesQueue, "ack", "client-individual", "prefetch-count", fmt.Sprint(prefetch))
	for l.err == nil {
		if f := l.receive(frame.MESSAGE); f != nil {
			c.accounts.acknowledge(copiesQueue, f.Body)
			c.flow.note(nil)
			l.send(nil, frame.ACK, "id", f.Header.Get("ack"))
		}
	}
	return l.err
}

package stomp

import (
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/mq/stomp/internal/frame"
)

// declaredMax bounds the queues that a connection remembers having declared.
const declaredMax = 10_000

func destinationOf(f *frame.Frame) (destination, error) {
	text, err := required(f, "destination", "Missing destination")
	if err != nil {
		return destination{}, err
	}
	d, err := parseDestination(text)
	if err == nil && d.kind == kindTemp {
		err = refusal("Invalid destination", "destination %.300q can only be a reply-to", text)
	}
	return d, err
}

func (c *conn) send(f *frame.Frame) error {
	d, err := destinationOf(f)
	if err != nil {
		return err
	}

	tx, err := c.namedTransaction(f)
	if err != nil {
		return err
	}

	m := &exchange.Message{Exchange: d.exchange, RoutingKey: d.key, Body: f.Body}
	if m.Properties, err = propertiesOf(f); err != nil {
		return err
	}

	mandatory := d.kind == kindQueue // see Return
	if mandatory {
		if err := c.declare(f, d.key); err != nil {
			return err
		}
	}

	if m.Properties.ReplyTo, err = c.resolveReplyTo(m.Properties.ReplyTo); err != nil {
		return err
	}
	id, wantsReceipt := f.Get("receipt")
	m.Retain(len(id))
	if tx != nil {
		if wantsReceipt {
			tx.receipts = append(tx.receipts, id)
		}
		return c.publishIn(tx, m, mandatory)
	}

	if wantsReceipt && len(c.deferred) > 0 { // receipts keep the order of their frames
		if err := c.sendReceipts(c.ctx); err != nil {
			return err
		}
	}

	c.published++
	if wantsReceipt {
		c.mu.Lock()
		c.mu.receipts = append(c.mu.receipts, receipt{c.published, id})
		c.mu.Unlock()
	}
	return c.channel.Publish(c.ctx, m, mandatory)
}

// Confirm sends the receipts that are due. A failed publication gets an ERROR even if it has asked for no receipt.
func (c *conn) Confirm(number uint64, _, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for ; c.mu.confirmed < number; c.mu.confirmed++ {
		var ids []frame.Header
		if r := c.mu.receipts; len(r) > 0 && r[0].publication == c.mu.confirmed+1 {
			ids = []frame.Header{{Name: "receipt-id", Value: r[0].id}}
			c.mu.receipts = r[1:]
		}
		if !ok {
			c.g.counts.refusedFrames.Add(1)
			why := failure{summary: "Message not confirmed", detail: "a queue is full, or the brokers may not have stored the message", headers: ids}
			c.replyLocked(why.frame())
		} else if ids != nil {
			c.receiptLocked(ids[0].Value)
		}
	}
}

// Return ends a connection whose SEND went to a declared queue that has since been deleted. The client's next
// connection declares the queue again. RabbitMQ instead drops the message, and sends a receipt.
func (c *conn) Return(m *exchange.Message) {
	c.Fail(exchange.Refuse(exchange.NotFound, "queue '%s' has been deleted", m.RoutingKey))
}

// Fail ends the connection.
func (c *conn) Fail(e *exchange.Error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.loseLocked(e)
}

// declare declares the queue of a /queue destination. A frame without headers about the queue reuses this connection's
// earlier declaration.
func (c *conn) declare(f *frame.Frame, name string) error {
	spec, err := queueSpec(f, exchange.QueueSpec{Name: name, Durable: true})
	if err != nil {
		return err
	}
	before, known := c.declared[name]
	if known && !describesQueue(f) {
		spec = before
	}
	same := spec.Durable == before.Durable && spec.Exclusive == before.Exclusive && spec.AutoDelete == before.AutoDelete
	alreadyDeclared := known && same && spec.Arguments.Equal(before.Arguments)
	if alreadyDeclared && f.Command == "SEND" {
		return nil
	}
	if _, err := c.channel.DeclareQueue(c.ctx, spec); err != nil {
		return err
	}
	c.remember(spec)
	return nil
}

// remember notes a declared queue. Without space for it, the connection forgets the others.
func (c *conn) remember(spec exchange.QueueSpec) {
	c.forget(spec.Name)
	if len(c.declared) >= declaredMax || c.declaredMemory.Grant(specBytes(spec)) != nil {
		c.declared = map[string]exchange.QueueSpec{}
		c.declaredMemory.Release(c.declaredMemory.Bytes())
		if c.declaredMemory.Grant(specBytes(spec)) != nil {
			return
		}
	}
	c.declared[spec.Name] = spec
}

func (c *conn) forget(queue string) {
	if spec, known := c.declared[queue]; known {
		c.declaredMemory.Release(specBytes(spec))
		delete(c.declared, queue)
	}
}

// specBytes estimates the memory of a remembered queue.
func specBytes(spec exchange.QueueSpec) int { return 128 + len(spec.Name) + 4*spec.Arguments.Size() }

// queueSpec applies a frame's headers to the defaults of a queue. A queue that is not durable is by default exclusive
// and auto-delete, unless the defaults set one of the two.
func queueSpec(f *frame.Frame, spec exchange.QueueSpec) (_ exchange.QueueSpec, err error) {
	if spec.Arguments, err = argumentsOf(f, queueArguments); err != nil {
		return spec, err
	}
	if spec.Durable, err = isDurable(f, spec.Durable); err != nil {
		return spec, err
	}
	if !spec.Durable && !spec.Exclusive && !spec.AutoDelete {
		spec.Exclusive = true
		spec.AutoDelete = true
	}
	if queueType, _ := spec.Arguments.Get("x-queue-type"); queueType.String() == "quorum" {
		spec.Durable = true
		spec.Exclusive = false
	}
	if err := readBool(f, "exclusive", &spec.Exclusive); err != nil {
		return spec, err
	}
	err = readBool(f, "auto-delete", &spec.AutoDelete)
	return spec, err
}

// isDurable reads the header durable, or its old name persistent. In a SEND, persistent describes only the message and
// is not read here.
func isDurable(f *frame.Frame, durable bool) (bool, error) {
	if f.Command != "SEND" {
		if err := readBool(f, "persistent", &durable); err != nil {
			return false, err
		}
	}
	err := readBool(f, "durable", &durable)
	return durable, err
}

// describesQueue reports whether a frame has a header that queueSpec reads.
func describesQueue(f *frame.Frame) bool {
	for _, h := range f.Headers {
		switch _, argument := queueArguments[h.Name]; {
		case argument, h.Name == "durable", h.Name == "exclusive", h.Name == "auto-delete", h.Name == "persistent" && f.Command != "SEND":
			return true
		}
	}
	return false
}

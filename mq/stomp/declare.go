package stomp

import (
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/mq/stomp/internal/frame"
)

// STOMP has no frame that declares a queue. A SEND or SUBSCRIBE to /queue/NAME does so implicitly, with the settings in
// its headers. A connection caches its declarations, so that a later SEND need not repeat them.

// declaredMax bounds the queues that a connection remembers having declared.
const declaredMax = 10_000

// declare declares the queue of a /queue destination. A frame without headers about the queue reuses this connection's
// earlier declaration.
func (c *conn) declare(f *frame.Frame, name string) error {
	spec, err := queueSpec(f, exchange.QueueSpec{Name: name, Durable: true})
	if err != nil {
		return err
	}
	cached, known := c.declared[name]
	if known && !describesQueue(f) {
		spec = cached
	}
	sameFlags := spec.Durable == cached.Durable && spec.Exclusive == cached.Exclusive && spec.AutoDelete == cached.AutoDelete
	alreadyDeclared := known && sameFlags && spec.Arguments.Equal(cached.Arguments)
	if alreadyDeclared && f.Command == "SEND" {
		return nil
	}
	if _, err := c.channel.DeclareQueue(c.ctx, spec); err != nil {
		return err
	}
	c.remember(spec)
	return nil
}

// remember caches a declaration. If the cache is full or memory is short, it first empties the cache.
func (c *conn) remember(spec exchange.QueueSpec) {
	c.forgetDeclaration(spec.Name)
	if c.tryRemember(spec) {
		return
	}
	c.declared = map[string]exchange.QueueSpec{}
	c.declaredMemory.Release(c.declaredMemory.Bytes())
	c.tryRemember(spec)
}

func (c *conn) tryRemember(spec exchange.QueueSpec) bool {
	if len(c.declared) >= declaredMax {
		return false
	}
	if err := c.declaredMemory.Grant(specBytes(spec)); err != nil {
		return false
	}
	c.declared[spec.Name] = spec
	return true
}

func (c *conn) forgetDeclaration(queue string) {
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
	if queueType, _ := spec.Arguments.Get("x-queue-type"); queueType.String() == "quorum" { // RabbitMQ's quorum queues are durable and shared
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
		_, isArgument := queueArguments[h.Name]
		isFlag := h.Name == "durable" || h.Name == "exclusive" || h.Name == "auto-delete"
		meansDurable := h.Name == "persistent" && f.Command != "SEND"
		if isArgument || isFlag || meansDurable {
			return true
		}
	}
	return false
}

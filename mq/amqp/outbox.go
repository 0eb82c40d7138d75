package amqp

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
)

const (
	// deliveryBytesMax is how many bytes of deliveries may wait before the queues stop delivering. Reading goes on,
	// since a client may finish writing before it reads.
	deliveryBytesMax = 256 << 10
	// replyBytesMax is how many bytes of replies may wait before reading pauses.
	replyBytesMax = 4 << 20
	// itemBytes is what an item counts besides its message.
	itemBytes = 128
	// spareItemsMax bounds the capacity that an idle connection keeps of a burst.
	spareItemsMax = 64
	// writeBytes is about how much one write takes, and writeTimeout how long it may wait for the client.
	writeBytes   = 64 << 10
	writeTimeout = time.Minute
)

// An item is an AMQP method that waits to be sent, with its message if it has one.
type item struct {
	channel  uint16
	method   frame.Method // nil for basic.deliver
	delivery exchange.Delivery
}

func (it *item) size() int {
	if m := it.delivery.Message; m != nil {
		return itemBytes + m.Bytes()
	}
	return itemBytes
}

// outbox queues the methods that a connection has yet to send. Adding to it neither blocks nor copies a message, so
// package exchange can do that under its mutex. One goroutine takes all queued items, and writes them together.
//
// A client that does not read is slowed in two ways. Too many waiting deliveries make deliver return false, which
// pauses the connection's consumers. Too many waiting replies block the reading goroutine in awaitSpace. The writer
// ends both pauses when it takes the items.
type outbox struct {
	socket     net.Conn
	frameMax   int
	account    *gateway.Account // is charged for the items until they are written
	resume     func()           // restarts the paused deliveries
	ready      chan struct{}    // wakes the writer
	spaceFreed chan struct{}    // wakes the reader

	replyBytes atomic.Int64 // changes only under the mutex
	mu         struct {
		sync.Mutex
		items         []item
		deliveryBytes int
		paused        bool // deliver has returned false, so a call of resume is owed
		ended         bool // new items are dropped
	}
}

func newOutbox(socket net.Conn, frameMax int, account *gateway.Account, resume func()) *outbox {
	return &outbox{socket: socket, frameMax: frameMax, account: account, resume: resume, ready: make(chan struct{}, 1), spaceFreed: make(chan struct{}, 1)}
}

func (o *outbox) reply(channel uint16, m frame.Method) { o.replyWith(channel, m, nil) }

func (o *outbox) replyWith(channel uint16, m frame.Method, content *exchange.Message) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.addLocked(item{channel, m, exchange.Delivery{Message: content}})
}

// confirm acknowledges the publications up to number. If the last queued item is a basic.ack of the same channel,
// confirm extends that item.
func (o *outbox) confirm(channel uint16, number uint64, multiple bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if n := len(o.mu.items); n > 0 && o.mu.items[n-1].channel == channel {
		if last, ok := o.mu.items[n-1].method.(*frame.Ack); ok {
			last.Tag = number
			last.Multiple = true
			return
		}
	}
	o.addLocked(item{channel: channel, method: &frame.Ack{Tag: number, Multiple: multiple}})
}

// deliver takes a delivery. If it returns false, a call of resume follows, unless the connection ends.
func (o *outbox) deliver(channel uint16, d exchange.Delivery) (more bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.addLocked(item{channel: channel, delivery: d})
	o.mu.paused = o.mu.paused || o.exceeds(o.mu.deliveryBytes, deliveryBytesMax)
	return !o.mu.paused && !o.mu.ended
}

// exceeds reports whether the waiting bytes have reached a limit. While the gateway's memory budget is nearly used up,
// the limit is exchange.SmallBytes, which every connection may have.
func (o *outbox) exceeds(bytes, limit int) bool {
	return bytes >= limit || (bytes >= exchange.SmallBytes && o.account.Tight())
}

func (o *outbox) addLocked(it item) {
	if o.mu.ended {
		return
	}
	size := it.size()
	o.account.Charge(size)
	if it.method == nil {
		o.mu.deliveryBytes += size
	} else {
		o.replyBytes.Add(int64(size))
	}
	o.mu.items = append(o.mu.items, it)
	if len(o.mu.items) == 1 {
		wake.Up(o.ready)
	}
}

// overfull reports whether the client leaves too many replies unread.
func (o *outbox) overfull() bool { return o.exceeds(int(o.replyBytes.Load()), replyBytesMax) }

// awaitSpace waits while the outbox is overfull.
func (o *outbox) awaitSpace(ctx context.Context) error {
	for o.overfull() {
		select {
		case <-o.spaceFreed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// end makes run return once it has written what is there.
func (o *outbox) end() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.mu.ended = true
	wake.Up(o.ready)
}

// take returns the queued items, and reuses spare as the new queue.
func (o *outbox) take(spare []item) (items []item, bytes int, ended bool) {
	o.mu.Lock()
	items = o.mu.items
	o.mu.items = spare[:0]
	ended = o.mu.ended
	paused := o.mu.paused
	replyBytes := int(o.replyBytes.Swap(0))
	bytes = o.mu.deliveryBytes + replyBytes
	o.mu.deliveryBytes = 0
	o.mu.paused = false
	if replyBytes >= exchange.SmallBytes { // with fewer bytes the reader cannot be waiting
		wake.Up(o.spaceFreed)
	}
	o.mu.Unlock()
	if paused && !ended {
		o.resume()
	}
	return items, bytes, ended
}

// run writes until the outbox has ended or a write fails. It sends a heartbeat in each period, unless that is zero.
func (o *outbox) run(period time.Duration) error {
	defer o.account.Close()
	var beats <-chan time.Time
	if period > 0 {
		ticker := time.NewTicker(period)
		defer ticker.Stop()
		beats = ticker.C
	}

	var items []item
	for ended := false; !ended; {
		beat := false
		select {
		case <-o.ready:
			nowait.Gather() // yields, so that other goroutines can add to this write
		case <-beats:
			beat = true
		}
		var bytes int
		items, bytes, ended = o.take(items)
		if err := o.write(items, beat); err != nil {
			o.end()
			o.take(nil) // frees a reader that waits for space
			return err
		}
		o.account.Release(bytes)
		clear(items)
		if cap(items) > spareItemsMax {
			items = nil
		}
	}
	return nil
}

// An encoder is the memory for writing, which an idle connection does not keep.
type encoder struct {
	frame.Writer
	properties []byte
	deliver    frame.Deliver
}

var encoders = sync.Pool{New: func() any { return new(encoder) }}

func (o *outbox) write(items []item, beat bool) error {
	e := encoders.Get().(*encoder)
	defer encoders.Put(e) // it is empty after each flush, even one that fails
	if beat {
		e.Frame(frame.Frame{Type: frame.TypeHeartbeat})
	}
	for i := range items {
		if err := o.encode(e, &items[i]); err != nil {
			return err
		}
	}
	return o.flush(e, 1)
}

// encode encodes an item, and writes whenever enough is encoded. So a large message is never copied as a whole.
func (o *outbox) encode(e *encoder, it *item) error {
	method, d := it.method, it.delivery
	if method == nil {
		e.deliver = frame.Deliver{Consumer: d.Consumer, Tag: d.Tag, Redelivered: d.Redelivered, Exchange: d.Exchange, Key: d.RoutingKey}
		method = &e.deliver
	}
	e.Method(it.channel, method)
	if d.Message != nil {
		e.properties = d.Properties.Append(e.properties[:0])
		e.Header(it.channel, len(d.Body), e.properties)
		for body := d.Body; len(body) > 0; {
			body = e.Body(it.channel, body, o.frameMax)
			if err := o.flush(e, writeBytes); err != nil {
				return err
			}
		}
	}
	return o.flush(e, writeBytes)
}

// flush writes the encoder's bytes to the socket, unless it has fewer than bytesMin.
func (o *outbox) flush(e *encoder, bytesMin int) error {
	if e.Len() < bytesMin {
		return nil
	}
	b := e.Swap(nil)
	defer e.Swap(b)                                             // gives the buffer back, emptied
	_ = o.socket.SetWriteDeadline(time.Now().Add(writeTimeout)) // if it fails, so does the write
	_, err := o.socket.Write(b)
	return err
}

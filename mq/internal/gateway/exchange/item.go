package exchange

import (
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

// item is a message of a queue that is in the gateway's memory.
type item struct {
	*Message
	s      *source
	stored *mq.Message // the locked record; nil in an exclusive queue
	size   int         // in the budget of memory
	// priority and number give the item its place among the ready ones.
	priority int
	number   int64
	// deliveries counts the earlier deliveries of the message.
	deliveries int
	expires    time.Time // zero: never
}

func bytesOf(all []*item) (bytes int) {
	for _, it := range all {
		bytes += it.size
	}
	return bytes
}

// items is a heap, with the next one to deliver first.
type items []*item

func (h items) Len() int      { return len(h) }
func (h items) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *items) Push(x any)   { *h = append(*h, x.(*item)) }

func (h items) Less(i, j int) bool {
	return h[i].priority > h[j].priority || (h[i].priority == h[j].priority && h[i].number < h[j].number)
}

func (h *items) Pop() any {
	last := len(*h) - 1
	it := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	return it
}

// deliveryLocked counts a delivery of the item. The caller sets the result's Tag and Consumer.
func (it *item) deliveryLocked() Delivery {
	d := Delivery{Message: it.Message, Redelivered: it.deliveries > 0 || (it.stored != nil && it.stored.Suspect)}
	if it.deliveries > 0 && it.s.q.options().Quorum {
		d.Message = new(*it.Message)
		d.Properties.Headers = d.Properties.Headers.With("x-delivery-count", amqpfield.Int(int64(it.deliveries)))
	}
	it.deliveries++
	return d
}

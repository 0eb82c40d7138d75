package exchange

import (
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

// item is a message of a queue that is in the gateway's memory. An exclusive queue has all its messages there. A shared
// queue keeps them in topics, and its items are those that this gateway has fetched and locked.
type item struct {
	*Message
	s      *source     // hands the item to a consumer
	stored *mq.Message // the locked record; nil in an exclusive queue
	size   int         // the bytes that it takes of the gateway's memory budget
	// Items are delivered by descending priority, and then by number, which is their order of arrival at s.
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
	// A Suspect was in flight during a crash, so a client may have seen it although no delivery was counted.
	d := Delivery{Message: it.Message, Redelivered: it.deliveries > 0 || (it.stored != nil && it.stored.Suspect)}
	// RabbitMQ's quorum queues report the count in a header. It goes into a copy, so that the item stays unchanged.
	if it.deliveries > 0 && it.s.q.options().Quorum {
		d.Message = new(*it.Message)
		d.Properties.Headers = d.Properties.Headers.With("x-delivery-count", amqpfield.Int(int64(it.deliveries)))
	}
	it.deliveries++
	return d
}

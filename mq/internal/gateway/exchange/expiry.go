package exchange

import (
	"context"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// expiredLocked reports whether a record is older than the queue's x-message-ttl. It judges only records without their
// own time to live, such as a Kafka client writes. The brokers expire the others.
func (q *queue) expiredLocked(stored *mq.Message) bool {
	ttl := q.options().TTLMillis
	if stored.TTL != 0 || ttl == topology.None {
		return false
	}
	if !q.sawRecordWithoutTTL {
		// A topic from an earlier release has the senders' timestamps, which may give a wrong age. Marking the queue as
		// broken has it provisioned again, which switches the topic to LogAppendTime.
		q.sawRecordWithoutTTL = true
		q.markBrokenLocked()
	}
	return stored.Age() > max(millis(ttl), transitTime) // even a TTL of 0 leaves the time to reach a consumer
}

// Brokers look for expired messages once a second, and whenever a receiver fetches. So the gateway that has stored a
// message polls the queue when the message expires, unless consumers fetch anyway. queue.expiries has the times of the
// planned polls in order, and the timer queue.expiry is set for the first.

const (
	// expiryStep is the least time between two such polls of a queue.
	expiryStep = 20 * time.Millisecond
	// expiriesMax bounds the polls that a gateway plans for a queue.
	expiriesMax = 128
)

// noteExpiryLocked plans a poll of the queue for when a message with this time to live has expired.
func (q *queue) noteExpiryLocked(ttl time.Duration) {
	// Nearby expiries share a poll. The margin keeps the rounded time after the expiry. The distance to the first poll
	// is rounded, because Time.Round would drop the monotonic clock.
	at := time.Now().Add(ttl + 2*time.Millisecond + expiryStep/2)
	if len(q.expiries) > 0 {
		at = q.expiries[0].Add(at.Sub(q.expiries[0]).Round(expiryStep))
	}

	i, found := slices.BinarySearchFunc(q.expiries, at, time.Time.Compare)
	if found || q.gone || i >= expiriesMax {
		return
	}

	// A full list drops its latest poll.
	q.expiries = slices.Insert(q.expiries[:min(len(q.expiries), expiriesMax-1)], i, at)
	if i > 0 { // the timer is set for an earlier poll
		return
	}

	wait := max(time.Until(at), time.Millisecond)
	if q.expiry != nil {
		q.expiry.Reset(wait)
		return
	}

	q.expiry = time.AfterFunc(wait, q.onExpiry)
}

// onExpiry starts the poll that is due, and sets the timer for the next.
func (q *queue) onExpiry() {
	q.b.mu.Lock()
	defer q.b.mu.Unlock()
	q.expiries = slices.DeleteFunc(q.expiries, func(at time.Time) bool { return time.Until(at) <= 0 })
	if len(q.expiries) > 0 && !q.gone {
		q.expiry.Reset(max(time.Until(q.expiries[0]), time.Millisecond))
	}
	if q.consumersLocked() == 0 && !q.expiring {
		q.expiring = true
		q.b.goLocked(q.expire)
	}
}

// expire polls the queue once, which makes the brokers give up the expired messages at its head.
func (q *queue) expire() {
	b := q.b
	ctx, cancel := context.WithTimeout(b.ctx, time.Second)
	defer cancel()
	taken, _ := q.take(ctx, b.own, 1) // on failure the brokers expire the message
	b.mu.Lock()
	defer b.mu.Unlock()
	q.expiring = false
	if len(taken) > 0 { // the poll has got a live message, which goes back without using up a delivery
		taken[0].s.giveBackLocked(taken, nil)
	}
}

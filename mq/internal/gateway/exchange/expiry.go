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
// message polls the queue when the message expires, unless consumers fetch anyway.

const (
	// expiryStep is the least time between two such polls of a queue.
	expiryStep = 20 * time.Millisecond
	// expiryPollsMax bounds the polls that a gateway plans for a queue.
	expiryPollsMax = 128
)

// noteExpiryLocked plans a poll of the queue for when a message with this time to live has expired.
func (q *queue) noteExpiryLocked(ttl time.Duration) {
	const margin = 2*time.Millisecond + expiryStep/2 // keeps the rounded time after the expiry
	at := time.Now().Add(ttl + margin)
	if len(q.expiryPolls) > 0 {
		// Rounding lets nearby expiries share a poll. Time.Round would drop the monotonic clock.
		first := q.expiryPolls[0]
		at = first.Add(at.Sub(first).Round(expiryStep))
	}

	i, found := slices.BinarySearchFunc(q.expiryPolls, at, time.Time.Compare)
	if found || q.gone || i >= expiryPollsMax {
		return
	}

	// A full list drops its latest poll.
	q.expiryPolls = slices.Insert(q.expiryPolls[:min(len(q.expiryPolls), expiryPollsMax-1)], i, at)
	if i > 0 { // the timer is set for an earlier poll
		return
	}

	wait := max(time.Until(at), time.Millisecond)
	if q.expiryTimer != nil {
		q.expiryTimer.Reset(wait)
		return
	}

	q.expiryTimer = time.AfterFunc(wait, q.onExpiry)
}

// onExpiry starts the poll that is due, and sets the timer for the next.
func (q *queue) onExpiry() {
	q.b.mu.Lock()
	defer q.b.mu.Unlock()
	q.expiryPolls = slices.DeleteFunc(q.expiryPolls, func(at time.Time) bool { return time.Until(at) <= 0 })
	if len(q.expiryPolls) > 0 && !q.gone {
		q.expiryTimer.Reset(max(time.Until(q.expiryPolls[0]), time.Millisecond))
	}
	if q.consumersLocked() == 0 && !q.pollingExpired {
		q.pollingExpired = true
		q.b.goLocked(q.pollExpired)
	}
}

// pollExpired polls the queue once, which makes the brokers give up the expired messages at its head.
func (q *queue) pollExpired() {
	b := q.b
	ctx, cancel := context.WithTimeout(b.ctx, time.Second)
	defer cancel()
	taken, _ := q.take(ctx, b.own, 1) // on failure the brokers expire the message
	b.mu.Lock()
	defer b.mu.Unlock()
	q.pollingExpired = false
	if len(taken) > 0 { // the poll has got a live message, which goes back without using up a delivery
		taken[0].s.giveBackLocked(taken, noWaiter)
	}
}

package topology

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

// The reasons for which a message becomes a dead letter.
const (
	Rejected      = "rejected"
	Expired       = "expired"
	MaxLength     = "maxlen"
	DeliveryLimit = "delivery_limit"
)

const deathsHeader = "x-death"

// Death is the end of a message in one queue.
type Death struct {
	Queue, Reason, Exchange string
	RoutingKeys             []string
	// Expiration is the message's property, which a dead letter loses.
	Expiration string
	Seconds    int64 // since 1970
}

func deathsOf(headers amqpfield.Table) []amqpfield.Value {
	v, _ := headers.Get(deathsHeader)
	deaths, _ := v.Array()
	return deaths
}

func queueAndReason(death amqpfield.Value) (queue, reason string) {
	t, _ := death.Table()
	q, _ := t.Get("queue")
	r, _ := t.Get("reason")
	return q.String(), r.String()
}

// Record returns a message's headers with the death first in x-death. If an earlier entry has the same queue and
// reason, its count is raised instead. again says that the message is a dead letter already. Otherwise any x-death
// header comes from a client, and is replaced.
func (d Death) Record(headers amqpfield.Table, again bool) amqpfield.Table {
	var deaths []amqpfield.Value
	if again {
		deaths = deathsOf(headers)
	} else {
		headers = d.withSummary(headers, "x-first-death-")
	}
	headers = d.withSummary(headers, "x-last-death-")

	entry := d.entry()
	if i := slices.IndexFunc(deaths, d.repeats); i >= 0 {
		earlier, _ := deaths[i].Table()
		v, _ := earlier.Get("count")
		count, _ := v.Int()
		entry = earlier.With("count", amqpfield.Int(count+1))
		deaths = slices.Delete(deaths, i, i+1)
	}
	deaths = slices.Insert(deaths, 0, amqpfield.Nested(entry))
	return headers.With(deathsHeader, amqpfield.Array(deaths...))
}

func (d Death) withSummary(headers amqpfield.Table, prefix string) amqpfield.Table {
	return headers.With(prefix+"exchange", amqpfield.String(d.Exchange)).
		With(prefix+"queue", amqpfield.String(d.Queue)).
		With(prefix+"reason", amqpfield.String(d.Reason))
}

func (d Death) repeats(earlier amqpfield.Value) bool {
	queue, reason := queueAndReason(earlier)
	return queue == d.Queue && reason == d.Reason
}

func (d Death) entry() amqpfield.Table {
	var keys []amqpfield.Value
	for _, key := range d.RoutingKeys {
		keys = append(keys, amqpfield.String(key))
	}
	entry := amqpfield.Table{
		{Name: "count", Value: amqpfield.Int(1)},
		{Name: "reason", Value: amqpfield.String(d.Reason)},
		{Name: "queue", Value: amqpfield.String(d.Queue)},
		{Name: "time", Value: amqpfield.Timestamp(d.Seconds)},
		{Name: "exchange", Value: amqpfield.String(d.Exchange)},
		{Name: "routing-keys", Value: amqpfield.Array(keys...)},
	}
	if d.Expiration != "" {
		return entry.With("original-expiration", amqpfield.String(d.Expiration))
	}
	return entry
}

// Cycles reports whether a dead letter has died in a queue before, and no client has rejected it since. It would then
// go round for ever.
func Cycles(headers amqpfield.Table, target string) bool {
	for _, death := range deathsOf(headers) {
		if queue, reason := queueAndReason(death); reason == Rejected {
			return false
		} else if queue == target {
			return true
		}
	}
	return false
}

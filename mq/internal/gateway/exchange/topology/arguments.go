package topology

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

// None is the value of a number in Options that is not set.
const None = -1

// millisMax bounds times to live, as in RabbitMQ: ten years.
const millisMax = 315_360_000_000

// The values of x-overflow.
const (
	DropHead         = "drop-head"
	RejectPublish    = "reject-publish"
	RejectPublishDLX = "reject-publish-dlx"
)

// levelsMax is how many levels of priority a queue has at most, unless it is exclusive.
const levelsMax = 8

// Options are what a queue's arguments mean.
type Options struct {
	TTLMillis, ExpiresMillis, LengthMax, BytesMax, DeliveryLimit, PriorityMax int64
	// ConsumerTimeoutMillis is how long a delivery may stay unacknowledged.
	ConsumerTimeoutMillis int64
	Overflow              string
	// DeadLetterExchange and DeadLetterKey are nil if they are not set.
	DeadLetterExchange, DeadLetterKey *string
	SingleActive, Quorum              bool
}

// Limited reports whether the queue has a limit of length.
func (o *Options) Limited() bool { return o.LengthMax != None || o.BytesMax != None }

// Exceeded reports whether so many messages with so many bytes are too many.
func (o *Options) Exceeded(messages, bytes int64) bool {
	return (o.LengthMax != None && messages > o.LengthMax) || (o.BytesMax != None && bytes > o.BytesMax)
}

// Levels returns the number of the queue's topics.
func (o *Options) Levels() int { return int(min(max(o.PriorityMax, 0)+1, levelsMax)) }

// Priority returns what a message's priority counts as.
func (o *Options) Priority(p uint8) int { return int(min(int64(p), max(o.PriorityMax, 0))) }

// Level returns the level of a message's priority. If there are too few levels, neighbours share one.
func (o *Options) Level(p uint8) int {
	if most := int(o.PriorityMax); most >= levelsMax {
		return (o.Priority(p)*(levelsMax-1) + most - 1) / most
	}
	return o.Priority(p)
}

// An ArgumentError is an argument that a declaration cannot have.
type ArgumentError struct{ Name, Reason string }

// Error returns both fields.
func (e *ArgumentError) Error() string { return e.Name + ": " + e.Reason }

// reader reads arguments, and keeps the first error.
type reader struct {
	amqpfield.Table
	err *ArgumentError
}

func (r *reader) fail(name, format string, args ...any) {
	r.err = cmp.Or(r.err, &ArgumentError{name, fmt.Sprintf(format, args...)})
}

func (r *reader) has(name string) bool {
	_, ok := r.Get(name)
	return ok
}

func (r *reader) number(name string, least, most int64) int64 {
	v, ok := r.Get(name)
	if !ok {
		return None
	}
	switch n, ok := v.Int(); {
	case !ok:
		r.fail(name, "expected integer, got %s", v.Kind())
	case n < least || n > most:
		r.fail(name, "%d is not within %d and %d", n, least, most)
	default:
		return n
	}
	return None
}

// text returns a string, which must be one of the choices if there are any.
func (r *reader) text(name string, choices ...string) *string {
	v, ok := r.Get(name)
	if !ok {
		return nil
	}
	switch s, ok := v.Text(); {
	case !ok:
		r.fail(name, "expected a string, got %s", v.Kind())
	case len(s) > amqpfield.ShortMax:
		r.fail(name, "it has more than %d bytes", amqpfield.ShortMax)
	case len(choices) > 0 && !slices.Contains(choices, s):
		r.fail(name, "'%s' is not one of %s", s, strings.Join(choices, ", "))
	default:
		return &s
	}
	return nil
}

func (r *reader) forbid(reason string, names ...string) {
	for _, name := range names {
		if r.has(name) {
			r.fail(name, "%s", reason)
		}
	}
}

// quorumDeliveryLimit is the default of x-delivery-limit.
const quorumDeliveryLimit = 20

// Options interprets the queue's arguments. Unknown ones mean nothing, as in RabbitMQ.
func (q *Queue) Options() (Options, *ArgumentError) {
	const most = 1<<63 - 1
	r := reader{Table: q.Arguments.Table}
	o := Options{
		TTLMillis: r.number("x-message-ttl", 0, millisMax), ExpiresMillis: r.number("x-expires", 1, millisMax),
		LengthMax: r.number("x-max-length", 0, most), BytesMax: r.number("x-max-length-bytes", 0, most),
		DeliveryLimit: max(r.number("x-delivery-limit", -most, most), None), PriorityMax: r.number("x-max-priority", 0, 255),
		ConsumerTimeoutMillis: r.number(consumerTimeout, 0, millisMax),
		Overflow:              *cmp.Or(r.text("x-overflow", DropHead, RejectPublish, RejectPublishDLX), new(DropHead)),
		DeadLetterExchange:    r.text("x-dead-letter-exchange"), DeadLetterKey: r.text("x-dead-letter-routing-key"),
		Quorum: *cmp.Or(r.text("x-queue-type", "classic", "quorum"), new("")) == "quorum",
	}
	r.number("x-quorum-initial-group-size", 1, most)
	r.text("x-queue-mode", "default", "lazy")
	r.text("x-dead-letter-strategy", "at-most-once") // the other one would keep the dead letters that no queue takes
	if v, ok := r.Get("x-single-active-consumer"); ok {
		if o.SingleActive, ok = v.Bool(); !ok {
			r.fail("x-single-active-consumer", "expected a boolean, got %s", v.Kind())
		}
	}
	r.forbid("it is not supported", "x-max-age", "x-stream-max-segment-size-bytes", "x-stream-filter-size-bytes", "x-message-deduplication",
		"x-delayed-retry-type", "x-delayed-retry-min", "x-delayed-retry-max")
	if o.DeadLetterExchange == nil {
		r.forbid("routing_key_but_no_dlx_defined", "x-dead-letter-routing-key")
	}
	if q.Connection == "" && o.Levels() > 1 {
		r.forbid("only an exclusive queue can have it together with x-max-priority", "x-max-length-bytes")
	}
	if !o.Quorum {
		r.forbid("it needs a quorum queue", "x-delivery-limit", "x-dead-letter-strategy")
		return o, r.err
	}
	r.forbid("it needs a classic queue", "x-max-priority", "x-queue-mode")
	if !r.has("x-delivery-limit") {
		o.DeliveryLimit = quorumDeliveryLimit
	}
	if !q.Durable || q.AutoDelete || q.Connection != "" || strings.HasPrefix(q.Name, "amq.") {
		r.fail("x-queue-type", "a quorum queue is durable and has a name, and is neither exclusive nor auto-delete")
	}
	return o, r.err
}

const alternateExchange = "alternate-exchange"

// Check checks the exchange's arguments.
func (x *Exchange) Check() *ArgumentError {
	r := reader{Table: x.Arguments.Table}
	r.text(alternateExchange)
	return r.err
}

// Alternate returns the name of the exchange that takes what this one cannot route, and whether there is one.
func (x *Exchange) Alternate() (string, bool) {
	v, _ := x.Arguments.Get(alternateExchange)
	return v.Text()
}

// CheckHeadersBinding checks the arguments of a binding from a headers exchange.
func CheckHeadersBinding(arguments amqpfield.Table) *ArgumentError {
	r := reader{Table: arguments}
	r.text("x-match", "all", "any", "all-with-x", "any-with-x")
	return r.err
}

const consumerTimeout = "x-consumer-timeout"

// ConsumerOptions returns a consumer's x-priority, and its x-consumer-timeout or else that of its queue.
func (o *Options) ConsumerOptions(arguments amqpfield.Table) (priority, timeoutMillis int64, _ *ArgumentError) {
	r := reader{Table: arguments}
	r.forbid("it needs a stream", "x-stream-offset", "x-stream-filter")
	if r.has("x-priority") {
		priority = r.number("x-priority", -1<<63, 1<<63-1)
	}
	timeoutMillis = o.ConsumerTimeoutMillis
	if r.has(consumerTimeout) {
		timeoutMillis = r.number(consumerTimeout, 0, millisMax)
	}
	return priority, timeoutMillis, r.err
}

// Expiration returns the milliseconds in a message's property of that name, or None.
func Expiration(p *amqpfield.Properties) (int64, error) {
	if p.Expiration == "" && p.Zero&amqpfield.HasExpiration == 0 {
		return None, nil
	}
	n, err := strconv.ParseInt(p.Expiration, 10, 64)
	if err != nil || n < 0 || n > millisMax {
		return None, errors.New("want milliseconds from 0 to ten years")
	}
	return n, nil
}

// A Difference is what a repeated declaration has changed, in the words of RabbitMQ's error.
type Difference struct{ Name, Received, Current string }

func differs[T comparable](name string, received, current T) *Difference {
	if received == current {
		return nil
	}
	return &Difference{name, fmt.Sprintf("'%v'", received), fmt.Sprintf("'%v'", current)}
}

func argumentsDiffer(received, current Arguments, names ...string) *Difference {
	describe := func(v amqpfield.Value, ok bool) string {
		if !ok {
			return "none"
		}
		return fmt.Sprintf("the value '%s' of type '%s'", v, v.Kind())
	}
	for _, name := range names {
		v, has := received.Get(name)
		if w, had := current.Get(name); has != had || !v.Equal(w) {
			return &Difference{name, describe(v, has), describe(w, had)}
		}
	}
	return nil
}

// Differs returns how a declaration differs from the current exchange, or nil.
func (x *Exchange) Differs(current *Exchange) *Difference {
	return cmp.Or(differs("type", x.Type, current.Type), differs("durable", x.Durable, current.Durable),
		differs("auto_delete", x.AutoDelete, current.AutoDelete), differs("internal", x.Internal, current.Internal),
		argumentsDiffer(x.Arguments, current.Arguments, alternateExchange))
}

// Differs returns how a declaration differs from the current queue, or nil.
func (q *Queue) Differs(current *Queue) *Difference {
	kind := func(q *Queue) string {
		v, _ := q.Arguments.Get("x-queue-type")
		return cmp.Or(v.String(), "classic")
	}
	var timeout *Difference // a declaration may leave it out
	if _, ok := q.Arguments.Get(consumerTimeout); ok {
		timeout = argumentsDiffer(q.Arguments, current.Arguments, consumerTimeout)
	}
	exclusive := q.Connection != "" // such a queue is never durable, whatever was asked for
	return cmp.Or(differs("durable", q.Durable && !exclusive, current.Durable && !exclusive), differs("auto_delete", q.AutoDelete, current.AutoDelete),
		argumentsDiffer(q.Arguments, current.Arguments, "x-expires", "x-message-ttl", "x-dead-letter-exchange", "x-dead-letter-routing-key",
			"x-dead-letter-strategy", "x-max-length", "x-max-length-bytes", "x-max-priority", "x-overflow", "x-queue-mode",
			"x-single-active-consumer", "x-delivery-limit"),
		differs("x-queue-type", kind(q), kind(current)), timeout)
}

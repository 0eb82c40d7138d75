package exchange

import (
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

// This file converts between an AMQP message and a Kafka record. The header amqp.properties holds all properties in
// AMQP's encoding, and gateways read those. For Kafka clients, further headers repeat some properties and the message's
// own headers (its "table") as text.

// The headers of a record.
const (
	headerPrefix     = "amqp."
	headerExchange   = headerPrefix + "exchange"
	headerRoutingKey = headerPrefix + "routing-key"
	headerProperties = headerPrefix + "properties"
	headerBCC        = headerPrefix + "bcc"
	headerDead       = headerPrefix + "dead" // the table's x-death, a dead letter's history, is from a gateway

	// The brokers define these, for expiry and for dead letters.
	brokersPrefix = "vivarium."
	headerTTL     = brokersPrefix + "ttl.ms"
	headerQuiet   = brokersPrefix + "ttl.quiet" // expiry is routine, and no broker logs it
	letterPrefix  = "__dlq."
	letterGroup   = letterPrefix + "errors.group"
	letterCause   = letterPrefix + "errors.message"
)

// textBytesMax bounds the headers that repeat a message's table as text.
const textBytesMax = 16 << 10

// textProperty is a property that has a header of its own.
type textProperty struct {
	header string
	value  *string
}

func textProperties(p *amqpfield.Properties) [7]textProperty {
	return [...]textProperty{
		{headerPrefix + "content-type", &p.ContentType},
		{headerPrefix + "content-encoding", &p.ContentEncoding},
		{headerPrefix + "correlation-id", &p.CorrelationID},
		{headerPrefix + "reply-to", &p.ReplyTo},
		{headerPrefix + "message-id", &p.MessageID},
		{headerPrefix + "type", &p.Type},
		{headerPrefix + "app-id", &p.AppID},
	}
}

// reserved reports whether gateways or brokers define a header. Such a header is not copied to or from a table.
func reserved(header string) bool {
	return strings.HasPrefix(header, headerPrefix) || strings.HasPrefix(header, brokersPrefix) || strings.HasPrefix(header, letterPrefix)
}

// recordHeaders returns the headers of the message's record.
func (m *Message) recordHeaders() []mq.Header {
	headers := make([]mq.Header, 0, 6+len(m.Properties.Headers))
	add := func(key, value string) { headers = append(headers, mq.Header{Key: key, Value: []byte(value)}) }
	space := textBytesMax
	for _, e := range m.Properties.Headers {
		text := e.Value.String()
		size := len(e.Name) + len(text) + 8 // with an allowance for the two lengths
		if !reserved(e.Name) && size <= space {
			space -= size
			add(e.Name, text)
		}
	}

	for _, p := range textProperties(&m.Properties) {
		if *p.value != "" {
			add(p.header, *p.value)
		}
	}

	add(headerExchange, m.Exchange)
	add(headerRoutingKey, m.RoutingKey)
	for _, key := range m.bcc {
		add(headerBCC, key)
	}

	if m.dead {
		add(headerDead, "true")
	}
	return append(headers, mq.Header{Key: headerProperties, Value: m.Properties.Append(nil)})
}

// withTTL returns a copy of headers with which the brokers let the record expire.
func withTTL(headers []mq.Header, millis int64) []mq.Header {
	return append(slices.Clip(headers), mq.Header{Key: headerTTL, Value: strconv.AppendInt(nil, millis, 10)}, mq.Header{Key: headerQuiet, Value: []byte("true")})
}

// plainHeadersBytesMax bounds the headers that a message takes from the record of a Kafka client. All properties must
// fit into one frame.
const plainHeadersBytesMax = 64 << 10

// messageOf returns the message in a record of a queue. A record that no gateway has written looks as if it had come
// through the default exchange, and its headers are strings.
func messageOf(queue string, headers []mq.Header, body []byte) *Message {
	m := &Message{RoutingKey: queue, Body: body}
	short := func(b []byte) string { return string(b[:min(len(b), amqpfield.ShortMax)]) }
	decoded := false
	for _, h := range headers {
		switch h.Key {
		case headerExchange:
			m.Exchange = short(h.Value)
		case headerRoutingKey:
			m.RoutingKey = short(h.Value)
		case headerBCC:
			m.bcc = append(m.bcc, short(h.Value))
		case headerDead:
			m.dead = true
		case headerProperties:
			p, err := amqpfield.DecodeProperties(h.Value)
			if err == nil {
				m.Properties = p
				decoded = true
			}
		}
	}

	if decoded {
		return m
	}

	// Without a valid amqp.properties, the properties and the table come from the text headers.
	m.Properties.DeliveryMode = 2 // persistent
	space := plainHeadersBytesMax
	for _, h := range headers {
		for _, p := range textProperties(&m.Properties) {
			if p.header == h.Key {
				*p.value = short(h.Value)
			}
		}
		size := len(h.Key) + len(h.Value) + 6 // in a table: the name's length (1), the type (1), the value's length (4)
		if !reserved(h.Key) && len(h.Key) <= amqpfield.ShortMax && size <= space {
			space -= size
			m.Properties.Headers = append(m.Properties.Headers, amqpfield.Entry{Name: h.Key, Value: amqpfield.String(string(h.Value))})
		}
	}
	return m
}

// copiesMax bounds each of the table's entries CC and BCC. They list further routing keys, which get copies of the
// message. As in mail, receivers see CC but not BCC.
const copiesMax = 100

// copyKeys returns the routing keys in the header CC or BCC.
func copyKeys(headers amqpfield.Table, name string) (keys []string, _ error) {
	v, ok := headers.Get(name)
	if !ok {
		return nil, nil
	}
	values, ok := v.Array()
	if !ok || len(values) > copiesMax {
		return nil, Refuse(PreconditionFailed, "invalid message: the header %s is a %s, want an array of %d routing keys at most", name, v.Kind(), copiesMax)
	}
	for _, v := range values {
		if key, ok := v.Text(); ok && len(key) <= amqpfield.ShortMax {
			keys = append(keys, key)
		}
	}
	return keys, nil
}

// visibleKeys returns the message's routing key and those of CC.
func (m *Message) visibleKeys() []string {
	cc, _ := copyKeys(m.Properties.Headers, "CC") // checked when it was published
	return append([]string{m.RoutingKey}, cc...)
}

package stomp

import (
	"math"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/stomp/internal/frame"
)

// STOMP and AMQP clients share their queues, which store messages with AMQP's properties. This file converts between
// STOMP's headers and AMQP's properties and arguments.

// persistentMode is AMQP's delivery mode for the header "persistent:true".
const persistentMode = 2

// textProperty pairs a header with the string property of AMQP that has the same value.
type textProperty struct {
	header string
	flag   amqpfield.Flags
	value  *string
}

func textProperties(p *amqpfield.Properties) [9]textProperty {
	return [...]textProperty{
		{"content-type", amqpfield.HasContentType, &p.ContentType},
		{"content-encoding", amqpfield.HasContentEncoding, &p.ContentEncoding},
		{"correlation-id", amqpfield.HasCorrelationID, &p.CorrelationID},
		{"reply-to", amqpfield.HasReplyTo, &p.ReplyTo},
		{"expiration", amqpfield.HasExpiration, &p.Expiration},
		{"amqp-message-id", amqpfield.HasMessageID, &p.MessageID},
		{"type", amqpfield.HasType, &p.Type},
		{"user-id", amqpfield.HasUserID, &p.UserID},
		{"app-id", amqpfield.HasAppID, &p.AppID},
	}
}

// propertiesOf returns the properties of a SEND.
func propertiesOf(f *frame.Frame) (p amqpfield.Properties, err error) {
	for _, h := range f.Headers {
		if err := setProperty(&p, h); err != nil {
			return p, err
		}
	}
	return p, nil
}

// setProperty stores one header of a SEND. It flags a property in p.Zero so that an empty or zero value is sent on.
func setProperty(p *amqpfield.Properties, h frame.Header) error {
	for _, text := range textProperties(p) {
		if text.header != h.Name {
			continue
		}
		*text.value = h.Value
		if h.Value == "" {
			p.Zero |= text.flag
		} else if len(h.Value) > amqpfield.ShortMax {
			return refusal(invalidHeader, "header %s has more than %d bytes", h.Name, amqpfield.ShortMax)
		}
		return nil
	}

	switch h.Name {
	case "destination":
		return nil // it becomes the exchange and the routing key
	case "message-id":
		return refusal(invalidHeader, "the gateway chooses message-id; a SEND may have amqp-message-id")
	case "persistent":
		persistent, err := parseBool(h)
		if persistent {
			p.DeliveryMode = persistentMode
		}
		return err
	case "priority":
		n, err := parseNumber(h, 0, math.MaxUint8)
		p.Priority = uint8(n)
		p.Zero |= amqpfield.HasPriority
		return err
	case "timestamp":
		n, err := parseNumber(h, 0, math.MaxInt64)
		p.Timestamp = uint64(n)
		p.Zero |= amqpfield.HasTimestamp
		return err
	default:
		if len(h.Name) > amqpfield.ShortMax {
			return refusal(invalidHeader, "the name of header %.64q has more than %d bytes", h.Name, amqpfield.ShortMax)
		}
		p.Headers = append(p.Headers, amqpfield.Entry{Name: h.Name, Value: amqpfield.String(h.Value)})
	}
	return nil
}

// addProperties adds the properties to a MESSAGE as headers. It replaces no header that the gateway has set.
func addProperties(f *frame.Frame, p amqpfield.Properties) {
	present := p.Present()
	if present&amqpfield.HasReplyTo != 0 {
		p.ReplyTo = formatReplyTo(p.ReplyTo)
	}

	for _, text := range textProperties(&p) {
		if present&text.flag != 0 {
			f.Add(text.header, *text.value)
		}
	}

	if p.DeliveryMode == persistentMode {
		f.Add("persistent", "true")
	}
	if present&amqpfield.HasPriority != 0 {
		f.Add("priority", strconv.Itoa(int(p.Priority)))
	}

	if present&amqpfield.HasTimestamp != 0 {
		f.Add("timestamp", strconv.FormatUint(p.Timestamp, 10))
	}
	if len(p.Headers) == 0 {
		return
	}

	// Receivers trust user-id because the gateway has checked that property, so the table must not supply it.
	taken := map[string]bool{"user-id": true}
	for _, h := range f.Headers {
		taken[h.Name] = true
	}

	for _, e := range p.Headers {
		if !taken[e.Name] { // Frame.Add would take quadratic time, and a table may have thousands of entries
			taken[e.Name] = true
			f.Headers = append(f.Headers, frame.Header{Name: e.Name, Value: e.Value.String()})
		}
	}
}

// queueArguments are the headers that become arguments of a queue, with the types that AMQP's clients give them.
// Package exchange honours or refuses each.
var queueArguments = map[string]amqpfield.Kind{
	"x-message-ttl":                   amqpfield.KindInt64,
	"x-expires":                       amqpfield.KindInt64,
	"x-max-length":                    amqpfield.KindInt64,
	"x-max-length-bytes":              amqpfield.KindInt64,
	"x-overflow":                      amqpfield.KindString,
	"x-max-priority":                  amqpfield.KindInt64,
	"x-dead-letter-exchange":          amqpfield.KindString,
	"x-dead-letter-routing-key":       amqpfield.KindString,
	"x-dead-letter-strategy":          amqpfield.KindString,
	"x-delivery-limit":                amqpfield.KindInt64,
	"x-single-active-consumer":        amqpfield.KindBool,
	"x-queue-type":                    amqpfield.KindString,
	"x-message-deduplication":         amqpfield.KindBool,
	"x-stream-filter-size-bytes":      amqpfield.KindInt64,
	"x-max-age":                       amqpfield.KindString,
	"x-stream-max-segment-size-bytes": amqpfield.KindInt64,
}

// consumerArguments are the headers that become arguments of a consumer.
var consumerArguments = map[string]amqpfield.Kind{
	"x-priority":         amqpfield.KindInt64,
	"x-consumer-timeout": amqpfield.KindInt64,
	"x-stream-offset":    amqpfield.KindString,
	"x-stream-filter":    amqpfield.KindString,
}

// argumentsOf returns those headers of a frame that known lists.
func argumentsOf(f *frame.Frame, known map[string]amqpfield.Kind) (arguments amqpfield.Table, _ error) {
	for _, h := range f.Headers {
		var value amqpfield.Value
		switch known[h.Name] {
		case amqpfield.KindString:
			value = amqpfield.String(strings.TrimSpace(h.Value))
		case amqpfield.KindInt64:
			n, err := parseNumber(h, math.MinInt64, math.MaxInt64)
			if err != nil {
				return nil, err
			}
			value = amqpfield.Int(n)
		case amqpfield.KindBool:
			b, err := parseBool(h)
			if err != nil {
				return nil, err
			}
			value = amqpfield.Bool(b)
		default:
			continue
		}
		arguments = append(arguments, amqpfield.Entry{Name: h.Name, Value: value})
	}
	return arguments, nil
}

func parseNumber(h frame.Header, least, most int64) (int64, error) {
	n, err := strconv.ParseInt(strings.TrimSpace(h.Value), 10, 64)
	if err != nil || n < least || n > most {
		return 0, refusal(invalidHeader, "header %s is %.64q, want a whole number from %d to %d", h.Name, h.Value, least, most)
	}
	return n, nil
}

func parseBool(h frame.Header) (bool, error) {
	switch strings.ToLower(strings.TrimSpace(h.Value)) {
	case "true":
		return true, nil
	case "false":
		return false, nil
	}
	return false, refusal(invalidHeader, "header %s is %.64q, want true or false", h.Name, h.Value)
}

// readBool sets *value if the frame has the header.
func readBool(f *frame.Frame, name string, value *bool) (err error) {
	if text, found := f.Get(name); found {
		*value, err = parseBool(frame.Header{Name: name, Value: text})
	}
	return err
}

// required returns the value of a header. If the header is missing, it returns a refusal with the given summary.
func required(f *frame.Frame, name, summary string) (string, error) {
	value, found := f.Get(name)
	if !found {
		return "", refusal(summary, "%s needs the header %s", f.Command, name)
	}
	return value, nil
}

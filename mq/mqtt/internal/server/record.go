package server

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// This file converts an MQTT publication to a Kafka record, and a record to the message that subscribers get.
//
// A gateway knows two dates, its machine's and the ZooKeeper ensemble's, and either may be wrong. Where they differ, a
// message that expires carries both in headerClocks.

// The headers of a publication's record. The documentation of package mqtt describes them.
const (
	headerPrefix      = "mqtt."
	headerQoS         = headerPrefix + "qos"
	headerClient      = headerPrefix + "client"
	headerRetain      = headerPrefix + "retain"
	headerExpiry      = headerPrefix + "expiry"
	headerClocks      = headerPrefix + "clocks"
	headerUTF8        = headerPrefix + "utf8"
	headerContentType = headerPrefix + "content-type"
	headerResponse    = headerPrefix + "response-topic"
	headerCorrelation = headerPrefix + "correlation-data"
	headerUser        = headerPrefix + "user." // escapes a user property whose name looks like a reserved header

	queuePrefix     = "vivarium."
	headerSubject   = queuePrefix + "subject"
	headerQueueOnly = queuePrefix + "queue.only"
)

const (
	// subjectBytesMax is the longest topic that is repeated in headerSubject, by which job queues can filter records.
	subjectBytesMax = 1024
	// messageBytes is the memory for a message beyond its topic and payload. It is also more than a PUBLISH packet's
	// overhead, so Message.Size bounds the packet.
	messageBytes = 192
)

// digits is sliced for the values of one-digit headers, which then need no allocation.
var digits = []byte("012")

func isReserved(header string) bool {
	return strings.HasPrefix(header, headerPrefix) || strings.HasPrefix(header, queuePrefix)
}

// route returns the Kafka topic for an MQTT topic.
func (g *Gateway) route(name string) string {
	for _, route := range g.cfg.Routes {
		if filter.Match(route.Filter, name) {
			return route.Topic
		}
	}
	return g.topics[0] // the default topic
}

// recordOf returns a publication as a record of a Kafka topic. It shares memory with p.
func recordOf(topic string, p *packet.Publish, sender []byte, clocks *dates) mq.Record {
	n := len(p.Topic)
	texts := append(make([]byte, 0, 2*n), p.Topic...) // one allocation for the key and the subject
	r := mq.Record{Topic: topic, Key: texts[:n:n], Value: p.Payload, Headers: make([]mq.Header, 0, 3+len(p.Properties.User))}
	if r.Value == nil {
		r.Value = []byte{} // nil would be a tombstone
	}

	add := func(key string, value []byte) { r.Headers = append(r.Headers, mq.Header{Key: key, Value: value}) }
	add(headerQoS, digits[p.QoS:p.QoS+1])
	add(headerClient, sender)
	if n <= subjectBytesMax {
		add(headerSubject, appendSubject(texts[n:], p.Topic))
	}

	if p.Retain {
		add(headerRetain, digits[1:2])
	}
	props := &p.Properties
	if props.MessageExpiry.Present {
		add(headerExpiry, strconv.AppendUint(nil, uint64(props.MessageExpiry.Value), 10))
		if now := clocks.now(); now.Local != now.Ensemble {
			add(headerClocks, fmt.Append(nil, now.Local, now.Ensemble))
		}
	}

	switch props.PayloadIsUTF8 {
	case packet.Some(false):
		add(headerUTF8, digits[0:1])
	case packet.Some(true):
		add(headerUTF8, digits[1:2])
	}

	if props.ContentType.Present {
		add(headerContentType, []byte(props.ContentType.Value))
	}
	if props.ResponseTopic != "" {
		add(headerResponse, []byte(props.ResponseTopic))
	}

	if props.CorrelationData != nil {
		add(headerCorrelation, props.CorrelationData)
	}
	for _, user := range props.User {
		if isReserved(user.Name) {
			user.Name = headerUser + user.Name
		}
		add(user.Name, []byte(user.Value))
	}
	return r
}

// appendSubject appends a topic with its slashes and dots exchanged, so that each level is one word of a subject.
func appendSubject(dst []byte, topic string) []byte {
	for _, c := range []byte(topic) {
		switch c {
		case '/':
			c = '.'
		case '.':
			c = '/'
		}
		dst = append(dst, c)
	}
	return dst
}

// nameOf returns the MQTT topic of a record: its key if that is a valid topic name, and otherwise its Kafka topic.
func nameOf(r *mq.Record) string {
	if name := string(r.Key); packet.ValidString(name) && filter.CheckName(name) == nil {
		return name
	}
	return r.Topic
}

// messageOf converts a record to a message whose MQTT topic is name. It leaves out the headers that no packet can
// carry. It copies all data, because a reference to the record would keep its whole batch in memory.
// log is the name under which sessions keep their position. A record without headerQoS gets QoS 2.
func messageOf(log, name string, r *mq.Record, clocks *dates) *session.Message {
	m := &session.Message{
		Log: log, Partition: r.Partition, Offset: r.Offset,
		Topic: name, Payload: bytes.Clone(r.Value), QoS: 2, Epoch: r.LeaderEpoch, Size: messageBytes + len(name) + len(r.Value),
	}

	for _, h := range r.Headers {
		switch h.Key {
		case headerQoS:
			if len(h.Value) == 1 && bytes.Contains(digits, h.Value) {
				m.QoS = h.Value[0] - '0'
			}
		case headerClient:
			m.Sender = string(h.Value)
			m.Size += len(h.Value)
		case headerRetain:
			m.Retain = string(h.Value) == "1"
		case headerExpiry:
			if seconds, err := strconv.ParseUint(string(h.Value), 10, 32); err == nil {
				m.Expiry = expiryOf(r, int64(seconds), clocks)
			}
		case headerSubject, headerClocks:
			continue // these are not for subscribers
		default:
			addProperty(m, h)
		}
	}
	return m
}

// expiryOf returns the expiry of a record that has just been read.
func expiryOf(r *mq.Record, seconds int64, clocks *dates) *session.Expiry {
	published := r.Timestamp.UnixMilli()
	since := session.Time{Local: published, Ensemble: published, Steady: clocks.local.Steady()}
	if text, found := r.Header(headerClocks); found {
		_, _ = fmt.Sscan(string(text), &since.Local, &since.Ensemble) // a malformed header leaves the timestamp in place
	}
	return &session.Expiry{Millis: 1000 * max(seconds, 1), Since: since} // 0 would expire on its way through the log
}

// addProperty converts a record's header to a property of the message, unless MQTT cannot carry the header.
func addProperty(m *session.Message, h mq.Header) {
	if m.Properties == nil {
		m.Properties = new(packet.Properties)
		m.Size += 2 * messageBytes // an estimate of the struct's memory
	}
	m.Size += 32 + len(h.Key) + len(h.Value) // 32 for the two string headers
	p, text := m.Properties, string(h.Value)
	if h.Key == headerCorrelation && len(text) < 1<<16 { // the only property that may be binary
		p.CorrelationData = []byte(text)
		return
	}
	if !packet.ValidString(text) {
		return
	}

	name, escaped := strings.CutPrefix(h.Key, headerUser)
	switch {
	case h.Key == headerUTF8:
		p.PayloadIsUTF8 = packet.Some(text == "1")
	case h.Key == headerContentType:
		p.ContentType = packet.Some(text)
	case h.Key == headerResponse && filter.CheckName(text) == nil:
		p.ResponseTopic = text
	case (escaped || !isReserved(name)) && packet.ValidString(name):
		p.User = append(p.User, packet.UserProperty{Name: strings.Clone(name), Value: text})
	}
}

// redrivenForQueue reports whether r is a copy that Queue.Redrive has sent for one queue. Devices had the original.
func redrivenForQueue(r *mq.Record) bool {
	topic, marked := r.Header(headerQueueOnly)
	return marked && string(topic) == r.Topic
}

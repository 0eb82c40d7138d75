package exchange

import (
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

// The gateway estimates a message's memory in two ways. sizeIn is the content of its Kafka record plus overhead().
// Bytes needs no record: it is the content of the message's fields plus the variable part of overhead().

const (
	// overheadBytes is roughly the memory of a message beyond its body and its properties.
	overheadBytes = 512
	// entryBytes is roughly the memory of an entry of its table of headers, which may have only two bytes on the wire.
	entryBytes = 96
)

// Bytes returns roughly the memory of the message's parts, without the fixed overheadBytes.
func (m *Message) Bytes() int {
	return len(m.Exchange) + len(m.RoutingKey) + m.Properties.Size() + len(m.Body) + m.overhead() - overheadBytes
}

// overhead returns the message's memory beyond its content: a fixed part, the headers' entries, and the bytes that
// Retain and setHeaders have counted. Quotas do not count it.
func (m *Message) overhead() int {
	return overheadBytes + entryBytes*len(m.Properties.Headers) + m.retained
}

// Retain counts bytes that the caller keeps for as long as the publication has no outcome.
func (m *Message) Retain(bytes int) { m.retained += bytes }

// setHeaders replaces the table. The bytes of the former one stay in memory, since the other properties share them.
func (m *Message) setHeaders(headers amqpfield.Table) {
	m.retained += max(m.Properties.Headers.Size()-headers.Size(), 0)
	m.Properties.Headers = headers
}

// sizeIn returns roughly the memory of the message in a record with some headers.
func (m *Message) sizeIn(headers []mq.Header) int {
	size := m.overhead() + len(m.Body)
	for _, h := range headers {
		size += len(h.Key) + len(h.Value)
	}
	return size
}

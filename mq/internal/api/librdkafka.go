package api

import (
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// This file works around a hang in librdkafka 2.16. To commit offsets in a transaction, a producer sends
// AddOffsetsToTxn to the transaction coordinator, and then TxnOffsetCommit to the group coordinator. librdkafka caches
// which broker the group coordinator is. If that broker has left the metadata since, even for a restart, the library
// waits forever. It looks the coordinator up again only when one of its connections opens or closes.
//
// So the transaction coordinator's broker closes one:
//  1. At AddOffsetsToTxn, noteOffsets sets owesOffsets on the producer's connection.
//  2. EndTxn or InitProducerID ends the transaction, and clears the flag.
//  3. The janitor, a goroutine that checks all connections once a second, closes a connection that has the flag and has
//     been silent for more than offsetsTicks of those checks.
//
// A producer that was merely slow reconnects, and its transaction goes on.

// offsetsTicks is for how many checks of the janitor a connection with owesOffsets may be silent.
const offsetsTicks = 3

// isLibrdkafka reports whether the software name in a client's ApiVersions request is that of librdkafka, or of one of
// Confluent's bindings, which wrap the library and send their own names.
func isLibrdkafka(software string) bool {
	return strings.Contains(software, "rdkafka") || strings.HasPrefix(software, "confluent-kafka-")
}

// noteOffsets updates owesOffsets for a request with this key. Only the goroutine that reads the connection calls it.
func (c *conn) noteOffsets(key kmsg.Key) {
	changesTxn := key == kmsg.AddOffsetsToTxn || key == kmsg.EndTxn || key == kmsg.InitProducerID
	if c.librdkafka && changesTxn {
		c.owesOffsets.Store(key == kmsg.AddOffsetsToTxn)
	}
}

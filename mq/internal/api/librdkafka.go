package api

import (
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// After AddOffsetsToTxn librdkafka sends the offsets to the group's coordinator as it remembers it. If that broker has left the metadata since, also for
// a restart only, version 2.16 waits for ever, beyond the caller's timeout. It looks again only when one of its connections goes up or down. So the
// server closes the idle connection to the transaction's coordinator. A producer that was merely slow connects again, and its transaction goes on.

// offsetsTicks is for how many of the janitor's rounds such a producer may be silent.
const offsetsTicks = 3

// isLibrdkafka goes by the name in ApiVersions, which Confluent's bindings replace by their own.
func isLibrdkafka(software string) bool {
	return strings.Contains(software, "rdkafka") || strings.HasPrefix(software, "confluent-kafka-")
}

// noteOffsets notes whether the open transaction has announced offsets. Only the goroutine that reads calls it.
func (c *conn) noteOffsets(key kmsg.Key) {
	if c.librdkafka && (key == kmsg.AddOffsetsToTxn || key == kmsg.EndTxn || key == kmsg.InitProducerID) {
		c.owesOffsets.Store(key == kmsg.AddOffsetsToTxn)
	}
}

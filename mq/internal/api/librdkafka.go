package api

import (
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// After AddOffsetsToTxn, librdkafka sends the offsets to the group coordinator that it has cached. If that broker has
// left the metadata since, even for a restart, version 2.16 waits forever, beyond the caller's timeout. It looks again
// only when one of its connections goes up or down. So the server closes the idle connection to the transaction
// coordinator. A producer that was merely slow reconnects, and its transaction goes on.

// offsetsTicks is for how many ticks of the janitor such a producer may be idle.
const offsetsTicks = 3

// isLibrdkafka checks the software name in ApiVersions, which Confluent's bindings replace by their own.
func isLibrdkafka(software string) bool {
	return strings.Contains(software, "rdkafka") || strings.HasPrefix(software, "confluent-kafka-")
}

// noteOffsets records whether the open transaction has sent AddOffsetsToTxn. Only the reader calls it.
func (c *conn) noteOffsets(key kmsg.Key) {
	changesTxn := key == kmsg.AddOffsetsToTxn || key == kmsg.EndTxn || key == kmsg.InitProducerID
	if c.librdkafka && changesTxn {
		c.owesOffsets.Store(key == kmsg.AddOffsetsToTxn)
	}
}

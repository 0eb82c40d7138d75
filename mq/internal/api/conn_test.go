package api

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestSilenceBehindOffsets(t *testing.T) {
	const offsets, partitions = kmsg.AddOffsetsToTxn, kmsg.AddPartitionsToTxn
	for _, tt := range []struct {
		software string
		requests []kmsg.Key
		closed   bool
	}{
		{"librdkafka", []kmsg.Key{partitions, offsets}, true},
		{"confluent-kafka-python", []kmsg.Key{offsets, partitions, kmsg.Metadata}, true},
		{"librdkafka", []kmsg.Key{offsets, kmsg.EndTxn, partitions}, false},
		{"librdkafka", []kmsg.Key{offsets, kmsg.InitProducerID}, false},
		{"apache-kafka-java", []kmsg.Key{offsets}, false},
	} {
		c := &conn{librdkafka: isLibrdkafka(tt.software)}
		for _, key := range tt.requests {
			c.noteOffsets(key)
		}
		why, _ := c.overdue(offsetsTicks, 600, 30)
		require.Empty(t, why, tt)
		why, _ = c.overdue(offsetsTicks+1, 600, 30)
		require.Equal(t, tt.closed, why != "", tt)
	}
}

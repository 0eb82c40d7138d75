package mq

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// The caller may reuse its buffers once Send has returned, also if the batch has to be divided later.
func TestDividedBatchHasWhatWasSent(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.topic("t", 1)
		f.hook = func(_ int32, req kmsg.Request) fakeAction {
			if r, ok := req.(*kmsg.ProduceRequest); ok {
				records, err := DecodeBatch(r.Topics[0].Partitions[0].Records, 1<<20)
				if err != nil || len(records) > 30 {
					return fakeAction{code: ErrMessageTooLarge}
				}
			}
			return fakeAction{}
		}
		c := f.connect()
		p, err := c.NewProducer(ProducerConfig{Linger: time.Second, Compression: CompressionGzip})
		require.NoError(t, err)
		buffer, headers := make([]byte, 0, 100), make([]Header, 1)
		for i := range 100 {
			buffer = fmt.Append(buffer[:0], i)
			headers[0] = Header{string(buffer), buffer}
			require.NoError(t, p.Send(t.Context(), &Record{Topic: "t", Key: buffer, Value: buffer, Headers: headers, Timestamp: time.UnixMilli(int64(1000 - i))}, nil))
		}
		require.NoError(t, p.Flush(t.Context()))
		require.Zero(t, p.buffered.used.Load())
		k, err := c.NewConsumer(ConsumerConfig{Topics: []string{"t"}})
		require.NoError(t, err)
		for r, err := range k.Records(t.Context()) {
			require.NoError(t, err)
			require.Equal(t, fmt.Sprintf("%d %[1]d [{%[1]d %[1]d}] %[1]d", r.Offset), fmt.Sprintf("%s %s %s %d", r.Key, r.Value, r.Headers, 1000-r.Timestamp.UnixMilli()))
			if r.Offset == 99 {
				break
			}
		}
	})
}

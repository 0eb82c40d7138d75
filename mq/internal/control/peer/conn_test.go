//go:build integration

package peer

import (
	"bytes"
	"encoding/binary"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// repeater returns the same response again and again, and counts the reads.
type repeater struct {
	net.Conn
	frame, rest []byte
	reads       int
}

func (r *repeater) Read(p []byte) (int, error) {
	r.reads++
	if len(r.rest) == 0 {
		r.rest = r.frame
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

func TestStream(t *testing.T) {
	far, req := &repeater{}, &kmsg.FetchRequest{Version: 15}
	c := NewConn(far, "test", 1<<20)
	c.Stream()
	receive := func() kmsg.Response {
		resp, err := c.Receive(req, 0)
		if err != nil {
			t.Fatal(err)
		}
		return resp
	}
	for _, step := range []struct {
		size      int
		diverging int32
	}{{100, -1}, {100, 3}, {48 << 10, -1}, {1, -1}} {
		p := kmsg.NewFetchResponseTopicPartition()
		p.RecordBatches, p.DivergingEpoch.Epoch = bytes.Repeat([]byte{7}, step.size), step.diverging
		want := kmsg.FetchResponse{Version: req.Version, Topics: []kmsg.FetchResponseTopic{{Partitions: []kmsg.FetchResponseTopicPartition{p}}}}
		body := want.AppendTo(make([]byte, 5)) // behind the correlation id and the header's tags
		far.frame, far.reads = append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...), 0
		require.Equal(t, body[5:], receive().AppendTo(nil))
		require.Equal(t, 1, far.reads)
	}
	require.LessOrEqual(t, testing.AllocsPerRun(10, func() { receive() }), 1.0, "for a small response")
}

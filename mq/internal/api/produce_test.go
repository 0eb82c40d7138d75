package api

import (
	"bytes"
	"encoding/binary"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// countedConn counts the reads that have returned.
type countedConn struct {
	net.Conn
	reads atomic.Int32
}

func (c *countedConn) Read(p []byte) (int, error) {
	defer c.reads.Add(1)
	return c.Conn.Read(p)
}

// TestProduceReads sends batches of the size that Apache's producer makes. One read takes the requests that are there,
// and the reader responds to the followers itself only if no other request follows: they then get all in one response.
func TestProduceReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		img, _ := metadata.NewBuilder().Image()
		f := &fakeBackend{img: img}
		s := New(Config{
			RequestBytesMax: 1 << 20, ConnectionsMax: func() (int, int) { return 9, 9 }, InFlightMax: 9, QueuedBytesMax: 1 << 20,
			IdleMax: time.Hour, StallMax: time.Hour, Logger: slog.New(slog.DiscardHandler),
		}, backend.Backend{Metadata: f, Logs: f})
		defer s.Close()
		near, far := net.Pipe()
		counted := &countedConn{Conn: far}
		s.admit(counted, &Listener{})

		records := make([]byte, 15_000)
		binary.BigEndian.PutUint32(records[8:], uint32(len(records)-12))
		req := &kmsg.ProduceRequest{Version: 9, Acks: -1, TimeoutMillis: 5000, Topics: []kmsg.ProduceRequestTopic{
			{Topic: "t", Partitions: []kmsg.ProduceRequestTopicPartition{{Records: records}}},
		}}
		send := func(requests int) (reads, alone int32) {
			_, err := near.Write(bytes.Repeat(kmsg.NewRequestFormatter().AppendRequest(nil, req, 42), requests))
			require.NoError(t, err)
			for range requests {
				require.EqualValues(t, kerr.None, receive(t, near, req).(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorCode)
			}
			synctest.Wait()
			return counted.reads.Swap(0), f.alone.Swap(0)
		}
		send(2) // the buffer must not be replaced while it holds the second request
		reads, alone := send(1)
		require.EqualValues(t, 1, reads)
		require.EqualValues(t, 1, alone)
		reads, alone = send(4)
		require.EqualValues(t, 1, reads)
		require.Zero(t, alone)
	})
}

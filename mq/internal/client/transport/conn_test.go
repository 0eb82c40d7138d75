package transport

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// narrowConn accepts only limit bytes without blocking, and calls meanwhile during the write.
type narrowConn struct {
	net.Conn
	limit     int
	meanwhile func()
}

func (c narrowConn) WriteNow(p []byte) (int, error) {
	c.meanwhile()
	return c.Write(p[:min(len(p), c.limit)])
}

// TestRequestWrittenInPart sends a second request while the caller writes none, some or all of the first.
func TestRequestWrittenInPart(t *testing.T) {
	for _, limit := range []int{0, 5, 1000} {
		near, far := net.Pipe()
		c := &Conn{pool: openPool(t, nil)}
		request := func() *Frame { return c.Encode(kmsg.NewPtrApiVersionsRequest()) }
		send := func() { _ = c.Send(request(), time.Hour, func([]byte, error) {}) }
		c.conn = narrowConn{near, limit, send}
		c.start()
		c.pool.wg.Go(send)
		for id := range uint32(2) {
			want, got := request().b, request().b
			binary.BigEndian.PutUint32(want, uint32(len(want)-frameHeaderBytes))
			binary.BigEndian.PutUint32(want[correlationOffset:], id+1)
			_, err := io.ReadFull(far, got)
			require.NoError(t, err)
			require.Equal(t, want, got)
		}
		c.Fail(net.ErrClosed)
		c.pool.Close()
	}
}

// The first request has reached the broker. Then the broker closes the connection, which no reader has noticed yet.
func TestRequestOnAClosedConnectionWasNotSent(t *testing.T) {
	near, far := net.Pipe()
	c := &Conn{pool: openPool(t, nil), conn: near}
	defer c.pool.Close()
	results := make(chan error, 2)
	send := func() {
		request := c.Encode(kmsg.NewPtrApiVersionsRequest())
		require.NoError(t, c.Send(request, time.Hour, func(_ []byte, err error) { results <- err }))
	}

	send()
	_, err := far.Read(make([]byte, 1000))
	require.NoError(t, err)
	require.NoError(t, far.Close())
	send()

	first, second := <-results, <-results
	require.ErrorIs(t, first, io.ErrClosedPipe)
	require.True(t, WasSent(first))
	require.ErrorIs(t, second, io.ErrClosedPipe)
	require.False(t, WasSent(second))
}

// FuzzResponses decodes arbitrary bytes as the response to any request, in any version. Nothing may panic.
func FuzzResponses(f *testing.F) {
	var all []kmsg.Request
	for key := range int16(kmsg.MaxKey + 1) {
		for version := int16(0); kmsg.RequestForKey(key) != nil && version <= kmsg.RequestForKey(key).MaxVersion(); version++ {
			req := kmsg.RequestForKey(key)
			req.SetVersion(version)
			resp := req.ResponseKind()
			b := []byte(nil)
			if resp.IsFlexible() {
				b = []byte{0}
			}
			f.Add(uint16(len(all)), resp.AppendTo(b))
			all = append(all, req)
		}
	}
	f.Fuzz(func(t *testing.T, which uint16, b []byte) {
		c := &Conn{pool: &Pool{cfg: Config{Logger: slog.New(slog.DiscardHandler)}}} // a long throttle is logged
		for _, alias := range []bool{false, true} {
			if _, err := c.decode(all[int(which)%len(all)], b, alias); err != nil {
				require.ErrorIs(t, err, ErrProtocol)
			}
		}
	})
}

func TestUnsupportedIsNotTemporary(t *testing.T) {
	require.False(t, Temporary(fmt.Errorf("pausing: %w", errors.ErrUnsupported)))
}

// The buffer that a frame of many batches begins with holds them all, and little more.
func TestLargeProduceFitsItsBuffer(t *testing.T) {
	c, req := &Conn{pool: openPool(t, nil)}, kmsg.NewPtrProduceRequest()
	req.SetVersion(12)
	batch := kmsg.ProduceRequestTopicPartition{Records: make([]byte, 4<<10)}
	req.Topics = []kmsg.ProduceRequestTopic{{Topic: "t", Partitions: slices.Repeat([]kmsg.ProduceRequestTopicPartition{batch}, 100)}}
	size := len(c.Encode(req).b)
	require.LessOrEqual(t, size, batchBytes(req))
	require.InEpsilon(t, size, batchBytes(req), 0.01)
}

package mq

import (
	"encoding/binary"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// narrowConn takes only so many bytes without waiting, and lets something else happen meanwhile.
type narrowConn struct {
	net.Conn
	room      int
	meanwhile func()
}

func (c narrowConn) WriteNow(p []byte) (int, error) {
	c.meanwhile()
	return c.Write(p[:min(len(p), c.room)])
}

// TestRequestWrittenInPart has a second request come while the caller writes none, some or all of the first.
func TestRequestWrittenInPart(t *testing.T) {
	for _, room := range []int{0, 5, 1000} {
		near, far := net.Pipe()
		c := &clientConn{wg: new(sync.WaitGroup), onFail: func(*clientConn, error) {}}
		request := func() []byte { return appendRequest(nil, kmsg.NewPtrApiVersionsRequest(), "id") }
		send := func() { _ = c.send(&frame{b: request()}, time.Hour, time.Hour, func([]byte, error) {}) }
		c.conn = narrowConn{near, room, send}
		c.start()
		c.wg.Go(send)
		for id := range uint32(2) {
			want, got := request(), request()
			binary.BigEndian.PutUint32(want, uint32(len(want)-frameHeaderBytes))
			binary.BigEndian.PutUint32(want[correlationOffset:], id+1)
			_, err := io.ReadFull(far, got)
			require.NoError(t, err)
			require.Equal(t, want, got)
		}
		c.fail(ErrClosed)
		c.wg.Wait()
	}
}

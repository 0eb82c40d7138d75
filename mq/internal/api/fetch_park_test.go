package api

import (
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
)

// narrowConn takes only so many bytes without waiting.
type narrowConn struct {
	net.Conn
	free int
}

func (c narrowConn) WriteNow(p []byte) (int, error) { return c.Write(p[:min(len(p), c.free)]) }

// TestServe responds to a parked request from another goroutine, over connections that accept none, some or all of the
// response without blocking.
func TestServe(t *testing.T) {
	for _, free := range []int{0, 9, 1000} {
		synctest.Test(t, func(t *testing.T) {
			p := &countedPartition{res: backend.ReadResult{DivergingEpoch: -1}}
			s := New(Config{
				RequestBytesMax: 1 << 20, FetchBytesMax: 1 << 20, ConnectionsMax: func() (int, int) { return 9, 9 }, InFlightMax: 9, QueuedBytesMax: 1 << 20,
				IdleMax: time.Hour, StallMax: time.Hour, Logger: slog.New(slog.DiscardHandler),
			}, backend.Backend{Logs: &countedLogs{parts: []*countedPartition{p}}})
			defer s.Close()
			near, far := net.Pipe()
			s.admit(narrowConn{far, free}, &Listener{})
			f := &follower{t: t, nc: near}
			f.ask(0, 0, 0)
			w := p.w
			for _, records := range []string{"first", "second"} {
				p.set(nil, 0)
				begin := time.Now()
				time.AfterFunc(time.Second, func() { backend.Serve(w) }) // nothing is there: the request is parked again
				time.AfterFunc(2*time.Second, func() {
					p.set([]byte(records), 0)
					backend.Serve(w)
				})
				got, _ := f.ask(time.Minute, 0, 0)
				require.Equal(t, records, string(got[0].RecordBatches))
				require.Equal(t, 2*time.Second, time.Since(begin))
			}
			begin := time.Now()
			got, _ := f.ask(time.Minute, 1, 0)
			require.Empty(t, got)
			require.WithinDuration(t, begin.Add(time.Minute), time.Now(), time.Second)
		})
	}
}

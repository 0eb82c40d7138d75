package transport

import (
	"context"
	"encoding/binary"
	"io"
	"log/slog"
	"net"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// rawBroker returns a pool that reaches b1:9092. The broker there writes response after the first request of each
// connection, and then closes the connection unless keepOpen is set.
func rawBroker(t *testing.T, response []byte, keepOpen bool) *Pool {
	n := memnet.New()
	l, err := n.Listen(context.Background(), "tcp", "b1:9092")
	require.NoError(t, err)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			var head [4]byte
			if _, err := io.ReadFull(conn, head[:]); err == nil {
				_, _ = io.CopyN(io.Discard, conn, int64(binary.BigEndian.Uint32(head[:])))
				_, _ = conn.Write(response)
			}
			if keepOpen {
				_, _ = io.Copy(io.Discard, conn)
			}
			conn.Close()
		}
	}()
	p := openPool(t, n.DialContext)
	t.Cleanup(func() {
		p.Close()
		l.Close()
		<-done
	})
	return p
}

func openPool(t *testing.T, dial func(context.Context, string, string) (net.Conn, error)) *Pool {
	p, _ := Open(t.Context(), Config{
		Dial: dial, DialTimeout: time.Hour, RequestTimeout: time.Hour, MetadataMaxAge: time.Hour, ResponseBytesMax: 1 << 20,
		Logger: slog.New(slog.DiscardHandler),
	})
	return p
}

// TestBadResponses sends what no broker sends; the connection is closed with an error that says what was wrong.
func TestBadResponses(t *testing.T) {
	for name, tc := range map[string]struct {
		response []byte
		want     string
	}{
		"too long":          {[]byte{0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 1}, "announced a response of 2147483647 bytes"},
		"negative":          {[]byte{0xff, 0xff, 0xff, 0xff}, "announced a response of -1 bytes"},
		"too short":         {[]byte{0, 0, 0, 3, 0, 0, 0}, "announced a response of 3 bytes"},
		"wrong correlation": {[]byte{0, 0, 0, 4, 0, 0, 0, 9}, "out of order"},
		"cut off":           {[]byte{0, 0, 0, 9, 0, 0, 0, 1, 0}, "EOF"},
		"count bomb":        {[]byte{0, 0, 0, 12, 0, 0, 0, 1, 0, 0, 0xff, 0xff, 0xff, 0xff, 0x7f, 0}, "ApiVersions response"},
		"empty":             {[]byte{0, 0, 0, 4, 0, 0, 0, 1}, "ApiVersions response"},
		"nothing":           {nil, "EOF"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := rawBroker(t, tc.response, false)
				_, err := p.Get(context.Background(), "b1:9092", QuickClass)
				require.ErrorContains(t, err, tc.want)
			})
		})
	}
}

// TestConnectionLostAtOnce loses a connection after it was made, but before the caller of Get has seen it.
func TestConnectionLostAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		resp := &kmsg.ApiVersionsResponse{Version: apiVersionsDefault}
		body := resp.AppendTo([]byte{0, 0, 0, 1})
		p := rawBroker(t, append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...), true)
		key, dialing := connKey{"b1:9092", p.NewClass()}, make(chan struct{})
		slot := &connSlot{dialing: dialing}
		p.mu.Lock()
		p.mu.slots[key] = slot
		p.mu.Unlock()
		errs := make(chan error, 1)
		go func() {
			_, err := p.Get(context.Background(), key.addr, key.class)
			errs <- err
		}()
		synctest.Wait()
		p.mu.Lock()
		slot.dialing = nil // and neither connection nor error: what connect and onFail leave behind
		close(dialing)
		p.mu.Unlock()
		require.ErrorIs(t, <-errs, net.ErrClosed)
		_, err := p.Get(context.Background(), key.addr, key.class)
		require.NoError(t, err)
	})
}

// A dial ends while its class is being closed. Close would wait for ever for a connection that the pool has forgotten.
func TestConnectionMadeWhileItsClassIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		body := (&kmsg.ApiVersionsResponse{Version: apiVersionsDefault}).AppendTo([]byte{0, 0, 0, 1})
		p := rawBroker(t, append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...), true)
		class := p.NewClass()
		first, err := p.Get(t.Context(), "b1:9092", class)
		require.NoError(t, err)
		synctest.Wait()
		var late *Conn
		var dialed atomic.Bool
		onLog := func(_ []string, a slog.Attr) slog.Attr { // first called for "connection lost"
			if dialed.CompareAndSwap(false, true) {
				late, err = p.Get(t.Context(), "b1:9092", class)
			}
			return a
		}
		p.cfg.Logger = slog.New(slog.NewTextHandler(io.Discard, &slog.HandlerOptions{Level: slog.LevelDebug, ReplaceAttr: onLog}))
		p.CloseClass(class)
		require.NoError(t, err)
		require.Error(t, first.Err())
		p.Close()
		require.Error(t, late.Err())
	})
}

// slowBroker returns a pool whose broker sends the response to its second request a byte each second, and falls
// silent after bytesMax bytes.
func slowBroker(t *testing.T, requestTimeout time.Duration, bytesMax int) *Pool {
	near, far := net.Pipe()
	go func() {
		for id := byte(1); ; id++ {
			var head [4]byte
			if _, err := io.ReadFull(far, head[:]); err != nil {
				return
			}
			_, _ = io.CopyN(io.Discard, far, int64(binary.BigEndian.Uint32(head[:])))
			body := (&kmsg.ApiVersionsResponse{Version: apiVersionsDefault}).AppendTo([]byte{0, 0, 0, id})
			response := append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...)
			if id == 1 {
				_, _ = far.Write(response)
				continue
			}
			for i := range min(len(response), bytesMax) {
				if retry.Sleep(t.Context(), time.Second) != nil {
					return
				}
				_, _ = far.Write(response[i : i+1])
			}
		}
	}()

	var dialed atomic.Bool
	dial := func(context.Context, string, string) (net.Conn, error) {
		if dialed.Swap(true) {
			return nil, net.ErrClosed
		}
		return near, nil
	}
	p, _ := Open(t.Context(), Config{
		Dial: dial, DialTimeout: time.Hour, RequestTimeout: requestTimeout, MetadataMaxAge: time.Hour, ResponseBytesMax: 1 << 20,
		Seeds: []string{"b2:9092"}, Logger: slog.New(slog.DiscardHandler),
		RefreshBackoff: func(int) time.Duration { return time.Second }, IntN: func(int) int { return 0 },
		Cure: func(error) string { return "" },
	})
	t.Cleanup(p.Close)
	return p
}

func TestArrivingResponseIsNotLate(t *testing.T) {
	const requestTimeout = 5 * time.Second
	for name, c := range map[string]struct {
		bytesMax int
		want     error
		after    time.Duration
	}{
		"it arrives":       {100, nil, 26 * time.Second},
		"it stops midway":  {10, os.ErrDeadlineExceeded, 10*time.Second + silentAfter},
		"it never arrives": {0, os.ErrDeadlineExceeded, requestTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := slowBroker(t, requestTimeout, c.bytesMax)
				conn, err := p.Get(t.Context(), "b1:9092", QuickClass)
				require.NoError(t, err)

				began := time.Now()
				result := make(chan error, 1)
				require.NoError(t, conn.SendNow(kmsg.NewPtrApiVersionsRequest(), 0, func(_ []byte, err error) { result <- err }))
				require.ErrorIs(t, <-result, c.want)
				require.InDelta(t, c.after.Seconds(), time.Since(began).Seconds(), 1)
			})
		})
	}
}

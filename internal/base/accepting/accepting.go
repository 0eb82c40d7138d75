// Package accepting has the loop in which a server accepts connections ([Loop]).
//
// It also notices when a listener no longer accepts connections although its server has not closed it ([Watch]). That
// happens when a tunnel or an overlay network goes down. The server's open connections may still work, so nothing else
// would show that nobody can connect.
package accepting

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// failureGapMax is the longest time between two failures of one series. Loop calls Accept again within a second.
const failureGapMax = 2 * time.Second

const cure = "if its Network has closed the listener, restore the Network and start the server again; if descriptors are short, raise ulimit -n"

// Listener is a net.Listener that logs and reports its own failure. It is safe for concurrent use.
//
// After net.ErrClosed a listener has failed for good. Any other error may concern only one connection, or pass, as a
// lack of descriptors does. Such errors count once Accept has returned nothing else for retry.LastingAfter.
type Listener struct {
	net.Listener
	log *slog.Logger

	mu struct {
		sync.Mutex
		closed      bool      // by its server
		first, last time.Time // of the latest series of failures
		fault       error     // nil unless that series counts
	}
}

// Watch wraps l. The server must accept and close through the result.
func Watch(l net.Listener, log *slog.Logger) *Listener { return &Listener{Listener: l, log: log} }

// Accept implements net.Listener.
func (l *Listener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if failsNow := l.record(err); failsNow {
		l.log.Error("a listener has stopped accepting connections", "address", l.Addr().String(), "err", err, "cure", cure)
	}
	return conn, err
}

// record notes the result of an Accept, and reports whether a fault begins with it.
func (l *Listener) record(err error) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil || l.mu.closed {
		l.mu.last = time.Time{}
		l.mu.fault = nil
		return false
	}

	now := time.Now()
	if now.Sub(l.mu.last) > failureGapMax {
		l.mu.first = now
		l.mu.fault = nil
	}
	l.mu.last = now
	if !errors.Is(err, net.ErrClosed) && now.Sub(l.mu.first) < retry.LastingAfter {
		return false
	}
	begins := l.mu.fault == nil
	l.mu.fault = err
	return begins
}

// Close implements net.Listener. A fault that has begun earlier stays.
func (l *Listener) Close() error {
	l.mu.Lock()
	l.mu.closed = true
	l.mu.Unlock()
	return l.Listener.Close()
}

// Fault returns why nobody can connect, or nil. It does not wrap the cause, which callers would take for their server's
// own end.
func (l *Listener) Fault() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	hasPassed := !errors.Is(l.mu.fault, net.ErrClosed) && time.Since(l.mu.last) > failureGapMax
	if l.mu.fault == nil || hasPassed {
		return nil
	}
	return fmt.Errorf("its listener at %s accepts no connections (%v): %s", l.Addr(), l.mu.fault, cure)
}

package transport

import (
	"io"
	"time"
)

// On a slow link, one large message may take longer than RequestTimeout to arrive, and the other responses of a shared
// connection wait behind it. A timeout would only make the broker send the message again, and count a crash against it.
// So no request on such a connection times out until RequestTimeout after the last bytes of a slow response.

const (
	largeResponseBytes = 64 << 10    // a smaller response is not watched
	slowResponseAfter  = time.Second // a response that arrives sooner postpones no timeout
)

// watchIfLarge returns the reader for the body of a response.
func (c *Conn) watchIfLarge(r io.Reader, size int) io.Reader {
	if size < largeResponseBytes || !c.key.class.isShared() {
		return r
	}
	return &watchedBody{Reader: r, conn: c, began: c.pool.Running().Now()}
}

// watchedBody tells its connection of the bytes that arrive long after the first.
type watchedBody struct {
	io.Reader
	conn  *Conn
	began time.Time
}

func (b *watchedBody) Read(p []byte) (int, error) {
	n, err := b.Reader.Read(p)
	c := b.conn
	if now := c.pool.Running().Now(); n > 0 && now.Sub(b.began) > slowResponseAfter {
		c.mu.Lock()
		c.mu.slowBytesAt = now
		c.mu.Unlock()
	}
	return n, err
}

// receivesSlowlyLocked reports whether a slow response postpones the connection's timeouts.
func (c *Conn) receivesSlowlyLocked(now time.Time) bool {
	return now.Before(c.mu.slowBytesAt.Add(c.pool.cfg.RequestTimeout))
}

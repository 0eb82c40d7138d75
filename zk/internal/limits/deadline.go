package limits

import (
	"net"
	"time"
)

// WriteDeadline sets a connection's write deadline at most once in writeDeadlineSlack, because setting it costs as much
// as a small write.
type WriteDeadline struct{ set time.Time }

const writeDeadlineSlack = time.Second

// Extend gives the next write timeout to complete, or up to writeDeadlineSlack less.
func (d *WriteDeadline) Extend(c net.Conn, timeout time.Duration) error {
	now := time.Now()
	if now.Sub(d.set) < writeDeadlineSlack {
		return nil
	}
	d.set = now
	return c.SetWriteDeadline(now.Add(timeout))
}

package harness

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Packer writes the protocol's records, independently of the product's own codec.
type Packer []byte

// I32 appends an int.
func (p Packer) I32(v int32) Packer { return binary.BigEndian.AppendUint32(p, uint32(v)) }

// I64 appends a long.
func (p Packer) I64(v int64) Packer { return binary.BigEndian.AppendUint64(p, uint64(v)) }

// Str appends a string or a buffer.
func (p Packer) Str(s string) Packer {
	return append(p.I32(int32(len(s))), s...)
}

// Flag appends a boolean.
func (p Packer) Flag(v bool) Packer {
	if v {
		return append(p, 1)
	}
	return append(p, 0)
}

// ACL appends an ACL of one entry.
func (p Packer) ACL(perms int32, scheme, id string) Packer {
	return p.I32(1).I32(perms).Str(scheme).Str(id)
}

// Open appends the ACL that permits everything to everyone.
func (p Packer) Open() Packer { return p.ACL(31, "world", "anyone") }

// Create appends the body of a create request.
func (p Packer) Create(path string, flags int32) Packer {
	return p.Str(path).Str("x").Open().I32(flags)
}

// Multi appends the header of an operation in a multi.
func (p Packer) Multi(op int32) Packer { return p.I32(op).Flag(false).I32(-1) }

// End appends the header that ends a multi.
func (p Packer) End() Packer { return p.I32(-1).Flag(true).I32(-1) }

// RawConn is a connection of a table's row.
type RawConn struct {
	net.Conn
	Session  int64
	Password []byte
}

// DialRaw connects to the target's first server and sends nothing.
func DialRaw(t testing.TB, tg *ZKTarget) *RawConn {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	nc, err := tg.Cutter().DialContext(ctx, "tcp", tg.Servers[0])
	require.NoError(t, err)
	t.Cleanup(func() { nc.Close() })
	require.NoError(t, nc.SetDeadline(time.Now().Add(10*time.Second)))
	return &RawConn{Conn: nc}
}

// Send writes a frame. It ignores errors: Recv tells whether the server has closed the connection.
func (c *RawConn) Send(payload []byte) {
	c.Write(append(Packer{}.I32(int32(len(payload))), payload...))
}

// Recv is the next frame, or nil when the server has closed the connection.
func (c *RawConn) Recv(t testing.TB) []byte {
	t.Helper()
	var head [4]byte
	if _, err := io.ReadFull(c, head[:]); err != nil {
		require.False(t, errors.Is(err, os.ErrDeadlineExceeded), "the server neither answers nor closes")
		return nil
	}
	b := make([]byte, binary.BigEndian.Uint32(head[:]))
	_, err := io.ReadFull(c, b)
	require.NoError(t, err)
	return b
}

// Hello starts a session.
func (c *RawConn) Hello(t testing.TB) {
	t.Helper()
	c.Send(Packer{}.I32(0).I64(0).I32(4000).I64(0).Str(strings.Repeat("\x00", 16)).Flag(false))
	b := c.Recv(t)
	require.Len(t, b, 37)
	c.Session = int64(binary.BigEndian.Uint64(b[8:]))
	c.Password = b[20:36]
}

// Answer is what became of a request, as text: events, the reply's error and the
// length of its body, and whether the connection was closed then.
func (c *RawConn) Answer(t testing.TB, op int32, body []byte) string {
	t.Helper()
	const xid = 7
	c.Send(append(Packer{}.I32(xid).I32(op), body...))
	var out []string
	for {
		b := c.Recv(t)
		if b == nil {
			return strings.Join(append(out, "closed"), " ")
		}
		switch got := int32(binary.BigEndian.Uint32(b)); got {
		case xid, -4, -8:
			out = append(out, fmt.Sprintf("%d+%d", int32(binary.BigEndian.Uint32(b[12:])), len(b)-16))
		case -1:
			out = append(out, fmt.Sprintf("event%d:%s", b[19], b[28:]))
			continue
		case -2:
			return strings.Join(append(out, "open"), " ")
		default:
			t.Fatalf("a reply to %d", got)
		}
		c.Send(Packer{}.I32(-2).I32(11)) // does it live?
	}
}

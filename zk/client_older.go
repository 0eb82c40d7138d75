package zk

import (
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// A server hangs up on a request that it does not know: ZooKeeper 3.4 says
// ErrUnimplemented before, ClickHouse Keeper says nothing. Whatever else is on the
// connection is lost with it. It is tempting to find that out by the first create, but
// where nothing is said nobody knows whether it was executed. So a client asks on its first
// connection, before anything else, a harmless question that came to ZooKeeper with
// create2, and keeps to what older servers know.

// knowledge is what the servers of a client know.
type knowledge = int32

const (
	unasked      knowledge = iota
	knowsCreate2           // and the question: ZooKeeper 3.5 and later
	knows34                // the requests of ZooKeeper 3.4
	knowsSome              // those, and perhaps others: it hangs up on the question
)

const (
	// unansweredMax is how many connections in a row servers may close instead of an
	// answer, until that is one.
	unansweredMax = 3

	// hangUpsMax is how many connections may break under a read that came after
	// ZooKeeper 3.4, where servers hang up on what they do not know.
	hangUpsMax = 2
)

var errOlder = errors.New("the server knows the requests of ZooKeeper 3.4 only")

// ask finds out what the server knows. If that is less than the question it is about to
// close the connection: the next one is for use.
func (cn *clientConn) ask() error {
	c := cn.c
	if c.servers.Load() != unasked {
		return nil
	}
	cn.xid++
	q := (&jute.RequestHeader{Xid: cn.xid, Op: jute.OpCheckWatches}).Append(jute.BeginFrame(nil))
	q = (&jute.PathTypeRequest{Path: "/", Type: int32(AnyWatches)}).Append(q)
	_, err := cn.nc.Write(jute.EndFrame(q, 0))
	var answer []byte
	if err == nil {
		answer, err = cn.readFrame()
	}
	if nowait.HungUp(err) {
		cn.keepSession()
		if c.unanswered++; c.unanswered == unansweredMax {
			c.servers.Store(knowsSome)
		}
	}
	if err != nil {
		return fmt.Errorf("first request: %w", err)
	}
	d := jute.NewReader(answer)
	var h jute.ReplyHeader
	h.Decode(&d)
	switch {
	case d.Err() != nil:
		return fmt.Errorf("first request: %w", d.Err())
	case h.Err == jute.CodeUnimplemented:
		cn.keepSession()
		c.servers.Store(knows34)
		return errOlder
	}
	c.servers.Store(knowsCreate2)
	if h.Err == jute.CodeSessionClosedSASL { // so it ends every connection: the program's first request is to hear of it
		return fmt.Errorf("first request: %w", Error(h.Err))
	}
	return nil
}

// keepSession has the next connection take up the session instead of starting another.
func (cn *clientConn) keepSession() {
	cn.c.mu.Lock()
	defer cn.c.mu.Unlock()
	cn.c.mu.seenWritable = cn.c.mu.seenWritable || !cn.readOnly
}

// fit gives the code under which the servers know a request. They would hang up on one
// that they are known to lack: it is refused.
func (c *Client) fit(op jute.OpCode) (jute.OpCode, error) {
	servers := c.servers.Load()
	lacks := false
	switch {
	case servers <= knowsCreate2:
	case op == jute.OpCreate2:
		return jute.OpCreate, nil
	case op == jute.OpCreateContainer || op == jute.OpCreateTTL:
		lacks = true
	default:
		lacks = servers == knows34 && (laterRead(op) || op == jute.OpReconfig)
	}
	if lacks {
		return op, fmt.Errorf("%w: %w", ErrUnimplemented, errOlder)
	}
	return op, nil
}

// laterRead says whether a request is a read that ZooKeeper 3.4 lacks.
func laterRead(op jute.OpCode) bool {
	switch op {
	case jute.OpMultiRead, jute.OpAddWatch, jute.OpRemoveWatches, jute.OpCheckWatches, jute.OpGetEphemerals, jute.OpGetAllChildrenNumber, jute.OpWhoAmI:
		return true
	}
	return false
}

// hangsUp says whether servers seem to hang up on a request, under which connections
// have broken.
func (c *Client) hangsUp(r *request) bool {
	return r.lost >= hangUpsMax && laterRead(r.typ) && c.servers.Load() == knowsSome
}

// foretold is what can be said of a znode whose create tells no Stat; its reply adds
// the zxid.
func (c *Client) foretold(o Op) Stat {
	s := Stat{DataLength: int32(len(o.data))}
	if o.mode.Ephemeral() {
		s.EphemeralOwner = c.SessionID()
	}
	return s
}

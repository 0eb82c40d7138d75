package zk

import (
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// A server closes the connection on a request that it does not know, and every other request in flight is lost too. It
// is tempting to detect an older server with the first create2, but without a response the client cannot know whether
// the create was executed. So a connection begins with a harmless probe: checkWatches, which came to ZooKeeper together
// with create2.
//
//	the server                                    level           later connections
//	responds                                      knowsCreate2    probe again
//	responds with Unimplemented (ZooKeeper 3.4)   knowsOnly34     do not probe
//	keeps hanging up (ClickHouse Keeper)          knowsAtLeast34  do not probe
//
// The probe is repeated because, by naming jute.LeasePath, it also asks for leases: this project's extension by which a
// server tells the client when its session was last renewed. One server may send them while another does not.

// featureLevel says which requests a client's servers support.
type featureLevel = int32

const (
	featuresUnknown featureLevel = iota
	knowsCreate2                 // create2 and the probe: ZooKeeper 3.5 and later
	knowsOnly34                  // the requests of ZooKeeper 3.4
	knowsAtLeast34               // the requests of 3.4, and perhaps others: the server hangs up on the probe
)

const (
	// probeHangUpsMax is how many connections in a row must close during the probe before it counts as unsupported.
	probeHangUpsMax = 3

	// readHangUpsMax applies at the level knowsAtLeast34, to a read that ZooKeeper 3.4 lacks. The read counts as
	// unsupported once this many connections have broken while it was the oldest outstanding one.
	readHangUpsMax = 2
)

func lacksProbe(level featureLevel) bool { return level == knowsOnly34 || level == knowsAtLeast34 }

var errOlder = errors.New("the server supports only the requests of ZooKeeper 3.4")

// detectFeatures sends the probe, unless the servers are known to refuse it. A server that does not support the probe
// closes the connection, so detectFeatures then fails and the client uses the next connection.
func (cn *clientConn) detectFeatures() error {
	c := cn.c
	level := c.features.Load()
	if lacksProbe(level) || c.skipNextProbe {
		c.skipNextProbe = false // set below, for one connection
		return nil
	}

	cn.xid++
	probe := (&jute.RequestHeader{Xid: cn.xid, Op: jute.OpCheckWatches}).Append(jute.BeginFrame(nil))
	probe = (&jute.PathTypeRequest{Path: jute.LeasePath, Type: int32(AnyWatches)}).Append(probe)
	sentAt := cn.age()
	response, err := cn.roundTrip(jute.EndFrame(probe, 0))
	if level == featuresUnknown && nowait.HungUp(err) {
		cn.keepSession()
		c.probeHangUps++
		if c.probeHangUps == probeHangUpsMax {
			c.features.Store(knowsAtLeast34)
		}
	}
	if err != nil {
		return fmt.Errorf("first request: %w", err)
	}

	d := jute.NewReader(response)
	var h jute.ReplyHeader
	h.Decode(&d)
	switch {
	case d.Err() != nil:
		return fmt.Errorf("first request: %w", d.Err())
	case h.Err == jute.CodeUnimplemented:
		cn.keepSession()
		c.features.Store(knowsOnly34)
		return errOlder
	}

	c.features.Store(knowsCreate2)
	if h.Err == jute.CodeSessionClosedSASL {
		// The server demands a login. The next connection skips the probe, so that the program can log in there, or
		// else gets this error for a request of its own.
		c.skipNextProbe = true
		return fmt.Errorf("first request: %w", Error(h.Err))
	}
	return cn.startLeases(sentAt, &d)
}

// keepSession makes the next connection resume the session instead of starting another. That does not apply to a
// session that only a read-only server knows.
func (cn *clientConn) keepSession() {
	cn.c.mu.Lock()
	defer cn.c.mu.Unlock()
	cn.c.mu.sessionResumable = cn.c.mu.sessionResumable || !cn.readOnly
}

// supportedOp returns the opcode under which the servers support op. It returns an error for one that they are known to
// lack, because they would close the connection.
func (c *Client) supportedOp(op jute.OpCode) (jute.OpCode, error) {
	level := c.features.Load()
	if !lacksProbe(level) {
		return op, nil
	}
	if op == jute.OpCreate2 {
		return jute.OpCreate, nil
	}

	newerCreate := op == jute.OpCreateContainer || op == jute.OpCreateTTL
	tooNew := level == knowsOnly34 && (isReadAfter34(op) || op == jute.OpReconfig)
	if newerCreate || tooNew {
		return op, fmt.Errorf("%w: %w", ErrUnimplemented, errOlder)
	}
	return op, nil
}

// isReadAfter34 reports whether op is a read that ZooKeeper 3.4 lacks.
func isReadAfter34(op jute.OpCode) bool {
	switch op {
	case jute.OpMultiRead, jute.OpAddWatch, jute.OpRemoveWatches, jute.OpCheckWatches, jute.OpGetEphemerals, jute.OpGetAllChildrenNumber, jute.OpWhoAmI:
		return true
	}
	return false
}

// seemsUnsupported reports whether r seems to be unsupported, judging by the connections that broke under it.
func (c *Client) seemsUnsupported(r *request) bool {
	return r.connsLost >= readHangUpsMax && isReadAfter34(r.typ) && c.features.Load() == knowsAtLeast34
}

// predictedStat returns the known part of the Stat for a create whose response has none. The reply adds the zxid.
func (c *Client) predictedStat(o Op) Stat {
	s := Stat{DataLength: int32(len(o.data))}
	if o.mode.Ephemeral() {
		s.EphemeralOwner = c.SessionID()
	}
	return s
}

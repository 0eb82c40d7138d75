package server

import (
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// A read must see its session's earlier writes, and none of the later ones. So a read that arrives behind a pending
// write waits in the connection's queue, and the server's event loop serves it as soon as that write is visible.
//
// The loop cannot wait for a slow client to take the response. The goroutine that reads the connection therefore queues
// only as many reads as the client may have unread output, and needs their sizes in advance.

// backlog estimates the output that a connection's queued reads will make. conn.queue guards it.
type backlog struct {
	readBytes    int // expected of the queued reads' responses
	writeBytes   int // of the queued writes
	largestWrite int // since the queue was last empty
}

const (
	// smallResponseBytes bounds a response without data or names.
	smallResponseBytes = 128
	// A child's name is estimated at 1/namesShare of the longest path, or of the queued write that creates it. Most
	// names are far shorter, and even a response with the longest names still fits into OutputBytesMax.
	namesShare = 16
)

func (b *backlog) add(op *operation) {
	if op.readBody != nil { // nil for a write
		b.readBytes += op.bytes
		return
	}
	b.writeBytes += op.bytes
	b.largestWrite = max(b.largestWrite, op.bytes)
}

func (b *backlog) remove(op *operation) {
	switch {
	case op.next == nil: // the queue becomes empty
		*b = backlog{}
	case op.readBody != nil:
		b.readBytes -= op.bytes
	default:
		b.writeBytes -= op.bytes
	}
}

// estimateReply returns the size that a read's response may have after the queued writes.
func (b *backlog) estimateReply(f *frontend, op jute.OpCode, body jute.Reader) int {
	f.publishMu.RLock()
	defer f.publishMu.RUnlock()
	bytes := 0
	switch op {
	case jute.OpGetData:
		if n, _ := f.tree.Load().Lookup(body.String()); n.Exists() {
			bytes = len(n.Data())
		}
		bytes = max(bytes, b.largestWrite) // any queued write may set this znode
	case jute.OpGetChildren, jute.OpGetChildren2:
		if n, _ := f.tree.Load().Lookup(body.String()); n.Exists() {
			bytes = n.NumChildren() * (tree.DefaultPathMax / namesShare)
		}
		bytes += b.writeBytes / namesShare // the queued writes may create children
	case jute.OpGetACL, jute.OpGetEphemerals: // rare, and their size is not at hand
		bytes = outputPauseBytes
	case jute.OpSetWatches, jute.OpSetWatches2: // each path may bring an event, which adds headers to the path
		bytes = 8 * body.Len()
	}
	return smallResponseBytes + bytes
}

// serveQueued serves a read that has waited for a write. Other clients may have enlarged its znode far beyond the
// estimate. A read that finds the output nearly at its limit fails, so that the client keeps its connection.
func (c *conn) serveQueued(op *operation) {
	limit := c.front.cfg.OutputBytesMax
	canGrow := op.op == jute.OpGetData || op.op == jute.OpGetChildren || op.op == jute.OpGetChildren2
	if canGrow && c.unsentBytes() > limit/4*3 {
		c.reply(op.xid, jute.CodeBadArguments, &jute.TooLarge{Limit: "OutputBytesMax", Bytes: int64(limit)})
		return
	}

	body := jute.NewAliasReader(op.readBody)
	c.serveRead(op.xid, op.op, &body, cannotWait) // does nothing once the connection is closed
}

func (c *conn) unsentBytes() int {
	c.output.Lock()
	defer c.output.Unlock()
	return len(c.output.buf)
}

package server

import (
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/watch"
)

// A read is served from this server's tree, and its reply is built directly in the connection's output buffer.
//
//  1. serveRead locks out changes of the tree (publishMu), so the read sees one zxid and its watch misses no change.
//  2. readOp.reply appends the header, and a method for each operation appends the body and arms the watch. A reply
//     that exceeds a limit by itself is replaced with an error.
//  3. reserveOutput charges a large reply to the output budget, which bounds all connections' buffers together. If the
//     budget is short, the reply is discarded, and the caller waits and repeats the read.
//
// A discarded reply should leave no watch behind, so getData and children do step 3 early, in watchIfReplyFits.

const noZxid = -1 // for a header whose zxid is unknown or meaningless, such as that of an event that a client missed

// readOp is a read in progress: its connection, the tree, and the reply so far. Its user holds frontend.publishMu for
// reading, and the connection's output lock.
type readOp struct {
	c     *conn
	tree  *tree.Tree
	out   []byte
	start int // of the reply in out

	canWait bool  // the caller can wait for output budget, and then repeat the read
	missing int64 // the bytes that out still needs from the output budget
}

// isRead reports whether the server can serve an operation from its own state, by readOp.body.
func isRead(op jute.OpCode) bool {
	switch op {
	case jute.OpExists, jute.OpGetData, jute.OpGetACL, jute.OpGetChildren, jute.OpGetChildren2, jute.OpGetAllChildrenNumber,
		jute.OpGetEphemerals, jute.OpMultiRead, jute.OpAddWatch, jute.OpCheckWatches, jute.OpRemoveWatches, jute.OpSetWatches,
		jute.OpSetWatches2, jute.OpWhoAmI, jute.OpPing:
		return true
	}
	return false
}

// body executes a read, and appends the reply's body. If it returns an error code, the caller discards that body.
func (r *readOp) body(op jute.OpCode, body *jute.Reader) jute.Code {
	switch op {
	case jute.OpExists:
		return r.exists(body)
	case jute.OpGetData:
		return r.getData(body)
	case jute.OpGetACL:
		return r.getACL(body)
	case jute.OpGetChildren:
		return r.getChildren(body)
	case jute.OpGetChildren2:
		return r.getChildren2(body)
	case jute.OpGetAllChildrenNumber:
		return r.getAllChildrenNumber(body)
	case jute.OpGetEphemerals:
		return r.getEphemerals(body)
	case jute.OpMultiRead:
		return r.multiRead(body)
	case jute.OpAddWatch:
		return r.addWatch(body)
	case jute.OpCheckWatches:
		return r.checkWatches(body)
	case jute.OpRemoveWatches:
		return r.removeWatches(body)
	case jute.OpWhoAmI:
		return r.whoAmI()
	case jute.OpSetWatches, jute.OpSetWatches2, jute.OpPing: // their replies have no body
		return jute.CodeOK
	}
	return jute.CodeUnimplemented
}

// The values of serveRead's argument canWait.
const (
	mayWaitForBudget = true
	cannotWait       = false
)

// serveRead executes a read and queues the reply. full reports that the client's next request must wait for the output
// to drain. If canWait is set and a large reply does not fit the output budget, serveRead queues nothing and returns
// the missing bytes. The caller then retries after waitForGrant.
func (c *conn) serveRead(xid int32, op jute.OpCode, body *jute.Reader, canWait bool) (full bool, missing int64) {
	c.front.publishMu.RLock()
	defer c.front.publishMu.RUnlock()
	c.output.Lock()
	defer c.output.Unlock()
	if c.output.closed {
		return true, 0
	}
	r := readOp{c: c, tree: c.front.tree.Load(), out: c.output.buf, canWait: canWait}
	bytes := r.reply(xid, op, body)
	if c.output.closed || !r.reserveOutput() { // setWatches closes a connection with too many watches
		return true, r.missing
	}
	c.output.buf = r.out
	c.output.largestReadReply = max(c.output.largestReadReply, bytes)
	c.countReplyLocked(bytes)
	c.enforceLimitsLocked()
	return c.outputFullLocked(), 0
}

// reserveOutput reports whether the reply may be sent. If the reply is large and can wait, it first reserves output
// budget for it, and sets r.missing if that fails. It may be called twice for one reply.
func (r *readOp) reserveOutput() bool {
	if r.exceededLimit() != nil {
		return false
	}
	covered := cap(r.out) <= r.c.output.allowedCap // the buffer needs no more budget than it has
	small := len(r.out)-len(r.c.output.buf) <= smallReplyBytes
	if !r.canWait || covered || small {
		return true
	}
	if r.missing != 0 { // watchIfReplyFits has tried already, and has armed no watch
		return false
	}
	r.missing = r.c.tryReserveLocked(r.out)
	return r.missing == 0
}

// watchIfReplyFits arms the one-shot watch of a read whose reply is built, and returns the read's code. A reply that
// cannot be sent arms no watch, since its read is refused or repeated.
func (r *readOp) watchIfReplyFits(path string, kind watch.Kind) jute.Code {
	if !r.reserveOutput() {
		return jute.CodeOK // never reaches the client
	}
	if !r.armOrWarn(path, kind) {
		return jute.CodeQuotaExceeded
	}
	return jute.CodeOK
}

// reply appends a reply frame and returns its length. For setWatches, the missed events precede the frame.
func (r *readOp) reply(xid int32, op jute.OpCode, body *jute.Reader) (bytes int) {
	if op == jute.OpSetWatches || op == jute.OpSetWatches2 {
		r.renewWatches(op, body)
	}
	start := len(r.out)
	r.start = start
	header := jute.ReplyHeader{Xid: xid, Zxid: r.tree.Published()}
	r.out = header.Append(jute.BeginFrame(r.out))
	code := r.body(op, body)
	if body.Err() != nil {
		code = jute.CodeMarshallingError
	}
	if limit := r.exceededLimit(); limit != nil {
		r.logRefusal(op, limit)
		header.Err = jute.CodeBadArguments     // no disconnect: the client would only repeat the read
		earlier := slices.Clone(r.out[:start]) // lets go of the oversized buffer
		r.out = limit.Append(header.Append(jute.BeginFrame(earlier)))
	} else if code != jute.CodeOK {
		header.Err = code
		r.out = header.Append(r.out[:start+4]) // replaces everything after the frame's length
	}
	r.out = jute.EndFrame(r.out, start)
	return len(r.out) - start
}

// exceededLimit returns the configured limit that the reply already exceeds by itself, or nil.
func (r *readOp) exceededLimit() *jute.TooLarge {
	f := r.c.front
	bytes := len(r.out) - r.start
	switch {
	case bytes <= smallReplyBytes:
		return nil
	case bytes > f.cfg.OutputBytesMax:
		return &jute.TooLarge{Limit: "OutputBytesMax", Bytes: int64(f.cfg.OutputBytesMax)}
	case int64(cap(r.out)-outputFreeBytes) > f.outputBudget.Max: // a buffer's first outputFreeBytes are not charged
		return &jute.TooLarge{Limit: "OutputBytesTotalMax", Bytes: f.outputBudget.Max}
	}
	return nil
}

// logRefusal logs the first read of a connection whose result is too large.
func (r *readOp) logRefusal(op jute.OpCode, limit *jute.TooLarge) {
	if c := r.c; !c.readRefused {
		c.readRefused = true
		c.log.Warn("read refused: its result is too large", "session", sessionID(c.session), "op", op, limit.Limit, limit.Bytes,
			"cure", "read less at once, or raise the limit that this line names"+servercfg.WhereLimitsAreSet)
	}
}

// allowed reports whether the client has one of the permissions perm on n.
func (r *readOp) allowed(n tree.Node, perm int32) bool {
	return r.c.front.cfg.SkipACL || r.tree.Allowed(n.ACL(), perm, r.c.identity())
}

// find looks up a znode and checks that the client has one of the permissions in perm.
func (r *readOp) find(path string, perm int32) (tree.Node, jute.Code) {
	n, _ := r.tree.Lookup(path)
	if !n.Exists() {
		return n, jute.CodeNoNode
	}
	if !r.allowed(n, perm) {
		return n, jute.CodeNoAuth
	}
	return n, jute.CodeOK
}

func (r *readOp) exists(body *jute.Reader) jute.Code {
	path := body.String()
	watching := body.Bool()
	if body.Err() != nil {
		return jute.CodeMarshallingError
	}
	if strings.IndexByte(path, 0) >= 0 {
		return jute.CodeBadArguments
	}
	n, code := r.find(path, jute.PermRead)
	if watching && code != jute.CodeNoAuth && !r.armOrWarn(path, watch.Data) {
		return jute.CodeQuotaExceeded
	}
	if code == jute.CodeOK {
		stat := n.Stat()
		r.out = stat.Append(r.out)
	}
	return code
}

func (r *readOp) getData(body *jute.Reader) jute.Code {
	path := body.String()
	watching := body.Bool()
	if body.Err() != nil {
		return jute.CodeMarshallingError
	}
	n, code := r.find(path, jute.PermRead)
	if code != jute.CodeOK {
		return code
	}
	stat := r.dataStat(n)
	r.out = stat.Append(jute.AppendBuffer(r.out, n.Data()))
	if watching {
		return r.watchIfReplyFits(path, watch.Data)
	}
	return jute.CodeOK
}

// dataStat returns the Stat that goes with a znode's data.
func (r *readOp) dataStat(n tree.Node) jute.Stat {
	stat := n.Stat()
	if r.c.showKinds { // the client has asked to tell containers and TTL znodes by this field
		stat.EphemeralOwner = n.StoredOwner()
	}
	return stat
}

func (r *readOp) getACL(body *jute.Reader) jute.Code {
	path := body.String()
	if body.Err() != nil {
		return jute.CodeMarshallingError
	}
	n, code := r.find(path, jute.PermRead|jute.PermAdmin)
	if code != jute.CodeOK {
		return code
	}
	entries := n.ACL().Entries()
	if !r.allowed(n, jute.PermAdmin) {
		entries = n.ACL().Masked() // without the hashes of passwords
	}
	stat := n.Stat()
	r.out = stat.Append(jute.AppendACLs(r.out, entries))
	return jute.CodeOK
}

func (r *readOp) getChildren(body *jute.Reader) jute.Code {
	_, code := r.children(body)
	return code
}

func (r *readOp) getChildren2(body *jute.Reader) jute.Code {
	n, code := r.children(body)
	if code == jute.CodeOK {
		stat := n.Stat()
		r.out = stat.Append(r.out)
	}
	return code
}

func (r *readOp) children(body *jute.Reader) (tree.Node, jute.Code) {
	path := body.String()
	watching := body.Bool()
	if body.Err() != nil {
		return tree.Node{}, jute.CodeMarshallingError
	}
	n, code := r.find(path, jute.PermRead)
	if code != jute.CodeOK {
		return n, code
	}
	r.out = n.AppendChildrenRecord(r.out)
	if watching {
		return n, r.watchIfReplyFits(path, watch.Child)
	}
	return n, jute.CodeOK
}

func (r *readOp) getAllChildrenNumber(body *jute.Reader) jute.Code {
	path := body.String()
	if body.Err() != nil {
		return jute.CodeMarshallingError
	}
	if _, code := r.find(path, jute.PermRead); code != jute.CodeOK {
		return code
	}
	n, _, ok := r.tree.CountDescendants(path)
	if !ok {
		return jute.CodeNoNode
	}
	r.out = jute.AppendInt32(r.out, int32(n))
	return jute.CodeOK
}

func (r *readOp) getEphemerals(body *jute.Reader) jute.Code {
	prefix := body.String()
	if body.Err() != nil {
		return jute.CodeMarshallingError
	}
	paths, _ := r.tree.Ephemerals(r.c.session, strings.TrimSpace(prefix))
	r.out = jute.AppendStrings(r.out, paths)
	return jute.CodeOK
}

func (r *readOp) multiRead(body *jute.Reader) jute.Code {
	q := jute.MultiRequest{Read: true}
	q.Decode(body)
	if body.Err() != nil {
		return jute.CodeMarshallingError
	}

	// A reply that cannot be sent arms no watch, since its read is refused or repeated. So the watches are armed in a
	// second pass. That builds the reply again, and no longer, because a refused watch makes a result an error.
	bodyAt := len(r.out)
	code := r.readEach(q.Ops, false)
	watching := slices.ContainsFunc(q.Ops, func(op jute.Op) bool { return op.Watch })
	if code != jute.CodeOK || !watching || !r.reserveOutput() {
		return code
	}
	r.out = r.out[:bodyAt]
	return r.readEach(q.Ops, true)
}

// readEach appends the body of a multiRead's reply.
func (r *readOp) readEach(ops []jute.Op, armWatches bool) jute.Code {
	for i := range ops {
		r.readOne(&ops[i], armWatches)
		if r.exceededLimit() != nil {
			return jute.CodeBadArguments
		}
	}
	r.out = jute.AppendMultiEnd(r.out)
	return jute.CodeOK
}

func (r *readOp) readOne(op *jute.Op, armWatch bool) {
	n, code := r.find(op.Path, jute.PermRead)
	kind := watch.Data
	if op.Type == jute.OpGetChildren {
		kind = watch.Child
	}
	watching := armWatch && op.Watch
	if code == jute.CodeOK && watching && !r.armOrWarn(op.Path, kind) {
		code = jute.CodeQuotaExceeded
	}
	switch {
	case code != jute.CodeOK:
		r.out = (&jute.OpResult{Type: jute.OpError, Err: code}).Append(r.out)
	case op.Type == jute.OpGetChildren:
		r.out = (&jute.OpResult{Type: op.Type}).Append(r.out)
		r.out = n.AppendChildrenRecord(r.out[:len(r.out)-4]) // overwrites the length of the result's empty list
	default:
		r.out = (&jute.OpResult{Type: op.Type, Data: n.Data(), Stat: r.dataStat(n)}).Append(r.out)
	}
}

func (r *readOp) whoAmI() jute.Code {
	var who jute.WhoAmIResponse
	for _, id := range r.c.identity() {
		if id.Scheme == "digest" {
			id.ID, _, _ = strings.Cut(id.ID, ":") // the user, without the password's hash
		}
		who.Clients = append(who.Clients, id)
	}
	r.out = who.Append(r.out)
	return jute.CodeOK
}

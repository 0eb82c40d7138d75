package zk

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// This file handles the server's frames. The connection's reader, holding Client.mu, matches each reply to its request
// and each event to its watches, and collects both in clientConn.items for delivery. A reply's body is decoded later,
// outside the lock (request.decode).
//
// After a reconnect the client asks for the events since answeredZxid, so that zxid may advance only when all events up
// to it have arrived. Three kinds of frame do not prove that: an event, because its transaction may cause more events;
// the reply to a setWatches, because more setWatches may follow; and a lease (client_lease.go), which may overtake
// a setWatches.

// handleFrameLocked handles one frame from the server.
func (cn *clientConn) handleFrameLocked(frame []byte) error {
	c := cn.c
	d := jute.NewReader(frame)
	var h jute.ReplyHeader
	h.Decode(&d)
	if h.Zxid > c.lastZxid.Load() {
		c.lastZxid.Store(h.Zxid)
	}
	if h.Xid == jute.XidNotification {
		return cn.handleEventLocked(h.Zxid, &d)
	}
	cn.gotReply = true
	return cn.handleReplyLocked(h, &d)
}

// handleReplyLocked handles one reply, whose body d reads.
func (cn *clientConn) handleReplyLocked(h jute.ReplyHeader, d *jute.Reader) error {
	c := cn.c
	if h.Xid == jute.XidSetWatches {
		if h.Err != jute.CodeOK {
			return fmt.Errorf("watches could not be set again: %w", Error(h.Err))
		}
		return nil
	}
	if h.Xid == jute.XidPing && cn.lease.enabled {
		isLease := cn.extendLease(d)
		if isLease {
			return nil // a lease must not advance answeredZxid
		}
	}
	c.mu.answeredZxid = max(c.mu.answeredZxid, h.Zxid)
	switch h.Xid {
	case jute.XidPing:
		return nil
	case jute.XidAuth:
		return cn.handleAuthLocked(h)
	}

	r, err := cn.popAnsweredLocked(h)
	if err != nil {
		return err
	}
	r.err = nil
	if h.Err != jute.CodeOK {
		r.err = responseError(h.Err, *d)
	}
	if r.abandoned && r.typ != jute.OpRemoveWatches { // a removal of watches takes effect even if nobody waits
		return nil
	}

	r.buf = append(r.buf[:0], d.Rest()...)
	cn.updateWatchesLocked(r)
	cn.items = appendFinished(cn.items, r)
	if r.typ == jute.OpCloseSession {
		return ErrClosed
	}
	return nil
}

// responseError returns the error of a response. The body names a limit if our server found a result too large.
func responseError(code jute.Code, body jute.Reader) error {
	if code != jute.CodeBadArguments || body.Len() == 0 {
		return Error(code)
	}
	var limit jute.TooLarge
	limit.Decode(&body)
	if body.Err() != nil {
		return Error(code)
	}
	return fmt.Errorf("%w: reply %w: the server's %s is %d", Error(code), ErrTooLarge, limit.Limit, limit.Bytes)
}

// popAnsweredLocked removes and returns the request that a reply answers, which must be the oldest.
func (cn *clientConn) popAnsweredLocked(h jute.ReplyHeader) (*request, error) {
	r := cn.c.mu.sent.head
	if r == nil || r.xid != h.Xid {
		return nil, fmt.Errorf("malformed frame: a reply to request %d, which is not the oldest", h.Xid)
	}
	cn.c.mu.sent.pop()
	cn.c.mu.lastReadReplies++
	cn.c.answeredLocked(r)
	r.zxid = h.Zxid
	return r, nil
}

// handleOversizeLocked fails the request whose reply is too large.
func (cn *clientConn) handleOversizeLocked(header []byte, n int) error {
	d := jute.NewReader(header)
	var h jute.ReplyHeader
	h.Decode(&d)
	r, err := cn.popAnsweredLocked(h)
	if err != nil {
		return err
	}
	r.err = fmt.Errorf("reply %w: %d bytes, ReplyBytesMax is %d", ErrTooLarge, n, cn.c.cfg.ReplyBytesMax)
	r.outcomeUnknown = !r.resendable // a write may have taken effect
	cn.items = appendFinished(cn.items, r)
	return nil
}

// handleEventLocked passes an event to its watches.
func (cn *clientConn) handleEventLocked(zxid int64, d *jute.Reader) error {
	var e jute.WatcherEvent
	e.Decode(d)
	if err := d.Err(); err != nil {
		return fmt.Errorf("event: %w", err)
	}
	ws := cn.c.mu.watches.fire(EventType(e.Type), e.Path)
	if len(ws) == 0 {
		return nil // the watches have fired already or were abandoned
	}
	cn.items = append(cn.items, deliveryItem{})
	it := &cn.items[len(cn.items)-1]
	it.ev = Event{Type: EventType(e.Type), State: cn.c.State(), Path: clientPath(cn.chroot, e.Path), Zxid: max(zxid, 0)}
	it.watchers = ws
	return nil
}

// updateWatchesLocked arms or removes the request's watch in the client's table, if the reply shows that the server
// did.
func (cn *clientConn) updateWatchesLocked(r *request) {
	t := &cn.c.mu.watches
	switch {
	case r.watcher != nil && r.err == nil:
		t.add(r.watchKind, r.watchPath, r.watcher)
	case r.watcher != nil && r.typ == jute.OpExists && r.err == error(ErrNoNode): //nolint:errorlint // never wrapped
		t.add(watchExist, r.watchPath, r.watcher)
	case r.typ == jute.OpRemoveWatches && r.err == nil:
		if ws := t.remove(r.removeKind, r.watchPath); len(ws) > 0 {
			ev := Event{Type: EventWatchRemoved, State: cn.c.State(), Path: r.path}
			cn.items = append(cn.items, deliveryItem{ev: ev, watchers: ws})
		}
	}
}

// handleAuthLocked handles the reply to an AddAuth.
func (cn *clientConn) handleAuthLocked(h jute.ReplyHeader) error {
	c := cn.c
	r := cn.authSent.pop()
	if r == nil {
		return errors.New("malformed frame: an auth reply without a request")
	}

	c.answeredLocked(r)
	r.zxid = h.Zxid
	r.buf = r.buf[:0]
	if h.Err != jute.CodeOK {
		r.err = Error(h.Err)
		cn.items = appendFinished(cn.items, r)
		return fmt.Errorf("scheme %q: %w", r.auth.Scheme, ErrAuthFailed)
	}

	// Later connections send the accepted credential again. An equal one is dropped from their list.
	auths := slices.DeleteFunc(slices.Clone(c.mu.auths), func(a Auth) bool {
		return a.Scheme == r.auth.Scheme && bytes.Equal(a.Data, r.auth.Data)
	})
	c.mu.auths = append(auths, *r.auth)
	cn.items = appendFinished(cn.items, r)
	return nil
}

// decode reads the reply's body, which is r.buf, into the result. What the result keeps is copied.
func (r *request) decode(chroot string) {
	if r.err != nil {
		return
	}
	d := jute.NewReader(r.buf)
	r.res.Path = r.path
	switch r.typ {
	case jute.OpCreate:
		var p jute.CreateResponse
		p.Decode(&d)
		r.res.Path = clientPath(chroot, p.Path)
		r.res.Stat.Czxid = r.zxid // this reply has no Stat, but a new znode's zxids are that of its creation
		r.res.Stat.Mzxid = r.zxid
		r.res.Stat.Pzxid = r.zxid
	case jute.OpCreate2, jute.OpCreateContainer, jute.OpCreateTTL:
		var p jute.Create2Response
		p.Decode(&d)
		r.res.Path = clientPath(chroot, p.Path)
		r.res.Stat = Stat(p.Stat)
	case jute.OpSetData, jute.OpExists, jute.OpSetACL:
		var p jute.Stat
		p.Decode(&d)
		r.res.Stat = Stat(p)
	case jute.OpGetData, jute.OpReconfig:
		var p jute.DataResponse
		p.Decode(&d)
		r.res.Data = bytes.Clone(p.Data)
		r.res.Stat = Stat(p.Stat)
	case jute.OpGetChildren2:
		var p jute.Children2Response
		p.Decode(&d)
		r.res.Children = p.Children
		r.res.Stat = Stat(p.Stat)
		slices.Sort(r.res.Children)
	case jute.OpGetACL:
		var p jute.ACLResponse
		p.Decode(&d)
		r.res.Stat = Stat(p.Stat)
		for _, a := range p.ACL {
			r.acl = append(r.acl, ACL{Perm(a.Perms), ID(a.ID)})
		}
	case jute.OpWhoAmI:
		var p jute.WhoAmIResponse
		p.Decode(&d)
		for _, id := range p.Clients {
			r.ids = append(r.ids, ID(id))
		}
	case jute.OpGetEphemerals:
		var p jute.StringsResponse
		p.Decode(&d)
		for i, path := range p.Strings {
			p.Strings[i] = clientPath(chroot, path)
		}
		r.res.Children = p.Strings
		slices.Sort(r.res.Children)
	case jute.OpGetAllChildrenNumber:
		r.count = int(d.Int32())
	case jute.OpMulti, jute.OpMultiRead:
		r.decodeMulti(&d, chroot)
	}
	if err := d.Err(); err != nil {
		r.err = fmt.Errorf("reply of the server: %w", err)
		r.outcomeUnknown = !r.resendable // a write may have taken effect
	}
}

// decodeMulti reads the results of a multi and, if one failed, which.
func (r *request) decodeMulti(d *jute.Reader, chroot string) {
	results := make([]OpResult, len(r.ops))
	failed := false
	var from jute.OpResult
	for i := range results {
		if !from.DecodeNext(d) {
			d.Fail(fmt.Sprintf("%d results for %d operations", i, len(r.ops)))
			return
		}
		to := &results[i]
		*to = OpResult{Path: r.ops[i].path, Stat: Stat(from.Stat), Data: bytes.Clone(from.Data), Children: from.Children}
		slices.Sort(to.Children)
		if from.Path != "" {
			to.Path = clientPath(chroot, from.Path)
		}
		if from.Type != jute.OpError {
			continue
		}
		to.Err = Error(from.Err)
		if r.typ == jute.OpMultiRead {
			to.Err = &OpError{Op: "multi read " + r.ops[i].name(), Path: to.Path, Err: to.Err}
			continue
		}
		failed = true
		if from.Err == jute.CodeOK {
			to.Err = ErrRuntimeInconsistency // executed, then undone
		}
		causedFailure := !errors.Is(to.Err, ErrRuntimeInconsistency) // the other operations have this error
		if r.err == nil && causedFailure {
			r.err = &OpError{Op: "multi " + r.ops[i].name(), Path: to.Path, Err: to.Err}
		}
	}
	if from.DecodeNext(d) {
		d.Fail(fmt.Sprintf("too many results for %d operations", len(r.ops)))
	}
	if d.Err() != nil {
		return
	}

	r.results = results
	if failed && r.err == nil {
		r.err = ErrRuntimeInconsistency
	}
}

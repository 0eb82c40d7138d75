package server

import (
	"strings"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/limits"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/watch"
)

// This file arms, checks and removes a connection's watches. These requests are reads (conn_read.go): they hold the
// publication lock, so no change can be published between looking at a znode and arming its watch.

// tryArm arms a watch, unless the client's watches would then take more than WatchBytesMax.
func (r *readOp) tryArm(path string, kind watch.Kind) bool {
	f := r.c.front
	w := &r.c.watcher
	f.watchesMu.Lock()
	defer f.watchesMu.Unlock()
	overLimit := w.Bytes()+watch.Cost(path) > limits.WatchBytesMax(f.cfg.WatchBytesMax, f.watches.Stats().Bytes)
	// A path that the client already watches is not refused.
	if overLimit && !f.watches.Contains(path, jute.WatcherAny, w) {
		return false
	}
	f.watches.Add(strings.Clone(path), kind, w)
	return true
}

// armOrWarn arms a watch, or returns false if the request must be refused. Disconnecting would not help, because the
// client would reconnect and ask again forever.
func (r *readOp) armOrWarn(path string, kind watch.Kind) bool {
	c := r.c
	armed := r.tryArm(path, kind)
	if !armed && !c.watchRefused {
		c.watchRefused = true
		c.log.Warn("watches refused", "session", sessionID(c.session), "err", errWatchesMany, "limit", c.front.cfg.WatchBytesMax,
			"cure", "remove watches, use one recursive watch for many znodes, or raise WatchBytesMax"+servercfg.WhereLimitsAreSet)
	}
	return armed
}

// armOrClose arms a watch that the client had on its last connection. If the watch exceeds the limit, it closes the
// connection, because clients ignore an error in the reply to setWatches.
func (r *readOp) armOrClose(path string, kind watch.Kind) {
	if !r.tryArm(path, kind) {
		r.c.closeLocked(errWatchesMany)
	}
}

func (r *readOp) addWatch(body *jute.Reader) jute.Code {
	path := body.String()
	mode := body.Int32()
	kind := watch.Persistent
	switch {
	case body.Err() != nil:
		return jute.CodeMarshallingError
	case mode == jute.AddWatchPersistentRecursive:
		kind = watch.PersistentRecursive
	case mode != jute.AddWatchPersistent:
		return jute.CodeMarshallingError
	}
	if !r.armOrWarn(path, kind) {
		return jute.CodeQuotaExceeded
	}
	r.out = jute.AppendInt32(r.out, 0) // the body of ZooKeeper's reply is an error code
	return jute.CodeOK
}

func (r *readOp) checkWatches(body *jute.Reader) jute.Code {
	return r.onWatches(body, func(t *watch.Table[*conn], path string, typ int32) bool {
		return t.Contains(path, typ, &r.c.watcher)
	})
}

func (r *readOp) removeWatches(body *jute.Reader) jute.Code {
	return r.onWatches(body, func(t *watch.Table[*conn], path string, typ int32) bool {
		return t.Remove(path, typ, &r.c.watcher)
	})
}

// onWatches decodes a path and a watcher type, and runs do, which reports whether the client had such a watch.
func (r *readOp) onWatches(body *jute.Reader, do func(*watch.Table[*conn], string, int32) bool) jute.Code {
	path := body.String()
	typ := body.Int32()
	if body.Err() != nil || !watch.ValidWatcherType(typ) {
		return jute.CodeMarshallingError
	}
	f := r.c.front
	f.watchesMu.Lock()
	defer f.watchesMu.Unlock()
	if !do(f.watches, path, typ) {
		return jute.CodeNoWatcher
	}
	return jute.CodeOK
}

// renewWatches handles setWatches. For each watch of a reconnected client, it either sends the event that the client
// has missed, or arms the watch again.
func (r *readOp) renewWatches(op jute.OpCode, body *jute.Reader) {
	q := jute.SetWatchesRequest{Two: op == jute.OpSetWatches2}
	q.Decode(body)
	if body.Err() != nil {
		return
	}
	for _, l := range []struct {
		kind  watch.Kind
		paths []string
	}{{watch.Data, q.Data}, {watch.Exist, q.Exist}, {watch.Child, q.Child}} {
		for _, path := range l.paths {
			r.renewWatch(l.kind, path, q.RelativeZxid)
		}
	}
	for _, path := range q.Persistent {
		r.armOrClose(path, watch.Persistent)
	}
	for _, path := range q.PersistentRecursive {
		r.armOrClose(path, watch.PersistentRecursive)
	}
}

// renewWatch renews a one-shot watch. seen is the last zxid that the client has seen.
func (r *readOp) renewWatch(kind watch.Kind, path string, seen int64) {
	var mzxid, pzxid int64
	n, _ := r.tree.Lookup(path)
	if n.Exists() {
		if !r.allowed(n, jute.PermRead) {
			r.armOrClose(path, kind) // the client may not learn what it missed; notify filters later events
			return
		}
		mzxid = n.Mzxid()
		pzxid = n.Pzxid()
	}
	if typ, missed := watch.Missed(kind, n.Exists(), mzxid, pzxid, seen); missed {
		r.out = jute.AppendNotification(r.out, noZxid, typ, path)
		return
	}
	r.armOrClose(path, kind)
}

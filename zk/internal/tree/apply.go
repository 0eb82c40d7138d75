package tree

import (
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/invariant"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// One goroutine, the writer, applies transactions while readers and snapshots see earlier states. So each path has an
// entry with a list of versions, the newest at its head. Versions up to frozenZxid may be visible to readers, and are
// never changed in place. Each Apply also sweeps: it unlinks a few versions that no reader can reach any more.

// Apply applies a transaction and stores its outcome in res, whose slices it reuses. It accepts any transaction; a
// failed one changes nothing but Applied. The caller must pass a zxid above Applied: zxids are the keys of the log.
// Apply keeps no reference into txn: res.Path is empty after a failure, and the tree's own string after a success. Only
// the writer may call Apply.
func (t *Tree) Apply(zxid int64, txn *Txn, res *Result) {
	if zxid <= t.applied {
		invariant.Check(false, "applying zxid %#x after %#x", zxid, t.applied)
	}
	if len(t.sweepReady)+len(t.sweepPending)+len(t.openSnapshots) > 0 {
		t.Sweep(sweepPerApply)
	}

	t.zxid = zxid
	*res = Result{Ops: res.Ops[:0], Events: res.Events[:0]}
	switch txn.Kind {
	case KindNone:
		res.Err = jute.CodeOK
	case KindError:
		res.Err = txn.Code
		if res.Err == jute.CodeOK {
			res.Err = jute.CodeSystemError
		}
	case KindCreateSession:
		res.Err = t.createSession(txn)
	case KindAttachSession:
		res.Err = t.attachSession(txn)
	case KindCloseSession:
		t.closeSession(txn.Session, res)
	case KindOp:
		res.Err = t.applyOp(txn, &txn.Op, res)
	case KindMulti:
		t.applyMulti(txn, res)
	case KindSetProperty:
		res.Err = t.setProperty(txn)
	default:
		res.Err = jute.CodeUnimplemented
	}
	t.applied = zxid
}

// applyOp applies one operation. Besides returning its code it sets res.Path and res.Stat, and appends to res.Events.
func (t *Tree) applyOp(txn *Txn, op *jute.Op, res *Result) jute.Code {
	switch op.Type {
	case jute.OpCreate, jute.OpCreate2, jute.OpCreateContainer, jute.OpCreateTTL:
		return t.create(txn, op, res)
	case jute.OpDelete:
		return t.delete(txn, op, res)
	case jute.OpDeleteContainer:
		return t.deleteContainer(txn, op, res)
	case jute.OpSetData:
		return t.setData(txn, op, res)
	case jute.OpSetACL:
		return t.setACL(txn, op, res)
	case jute.OpCheck:
		return t.check(txn, op)
	}
	return jute.CodeUnimplemented
}

// applyMulti applies all operations or none. Each sees the effects of the earlier ones. If one fails, every result has
// the type error: the earlier ones with code 0, the failed one with its cause, and the later ones with
// CodeRuntimeInconsistency.
func (t *Tree) applyMulti(txn *Txn, res *Result) {
	frozenBefore := t.frozenZxid
	digestBefore := t.digest
	statsBefore := t.stats
	t.inMulti = true
	// Frozen versions are copied and not changed in place, so each change makes a version that rollBack can remove.
	t.frozenZxid = max(t.frozenZxid, t.zxid-1)

	failed := -1 // the index of the failed operation, if any
	for i := range txn.Ops {
		op := &txn.Ops[i]
		res.Path = ""
		res.Stat = jute.Stat{}
		if code := t.applyOp(txn, op, res); code != jute.CodeOK {
			res.Ops = append(res.Ops, jute.OpResult{Type: jute.OpError, Err: code})
			failed = i
			break
		}
		res.Ops = append(res.Ops, jute.OpResult{Type: op.Type, Path: res.Path, Stat: res.Stat})
	}

	res.Path = ""
	res.Stat = jute.Stat{}
	t.inMulti = false
	t.frozenZxid = frozenBefore
	if failed >= 0 {
		t.rollBackQuotas()
		t.rollBack()
		t.digest = digestBefore
		t.stats = statsBefore
		res.failMulti(failed, len(txn.Ops))
	}

	t.quotasUndo = nil
	clear(t.changedByMulti)
	t.changedByMulti = t.changedByMulti[:0]
}

// failMulti rewrites the result of a multi of total operations, in which the one with the index failed has failed.
func (res *Result) failMulti(failed, total int) {
	res.Failed = true
	res.Events = res.Events[:0]
	res.OverQuota = ""
	for i := range failed {
		res.Ops[i] = jute.OpResult{Type: jute.OpError}
	}
	for range total - failed - 1 {
		res.Ops = append(res.Ops, jute.OpResult{Type: jute.OpError, Err: jute.CodeRuntimeInconsistency})
	}
}

// rollBack removes the versions that the current multi created.
func (t *Tree) rollBack() {
	for _, e := range slices.Backward(t.changedByMulti) {
		old := e.head.Load().prev.Load()
		if old == nil { // the multi has created the entry
			t.table.remove(e)
		}
		e.head.Store(old)
	}
}

// checkSession reports whether the caller's session may write.
func (t *Tree) checkSession(txn *Txn) jute.Code {
	needsNoSession := txn.Features&(FeatureInternal|FeatureLocalSession) != 0 || txn.Session == 0
	if needsNoSession || txn.Session == t.lastOpenSession { // saves the lookup, since a session's writes come in runs
		return jute.CodeOK
	}
	if t.session(txn.Session) == nil {
		return jute.CodeSessionExpired
	}
	t.lastOpenSession = txn.Session
	return jute.CodeOK
}

// checkACL reports whether the caller has perm under a.
func (t *Tree) checkACL(txn *Txn, a *ACL, perm int32) jute.Code {
	if txn.Features&(FeatureInternal|FeatureSkipACL) != 0 || t.Allowed(a, perm, txn.Auth) {
		return jute.CodeOK
	}
	return jute.CodeNoAuth
}

// nextVersion checks current against the version that a request wants (-1: any), and returns its successor, which is
// never -1.
func nextVersion(current, want int32) (int32, jute.Code) {
	if want != -1 && want != current {
		return 0, jute.CodeBadVersion
	}
	if current == -2 { // the counter has wrapped around
		return 0, jute.CodeOK
	}
	return current + 1, jute.CodeOK
}

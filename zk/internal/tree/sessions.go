package tree

import (
	"bytes"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// Sessions and the server's properties are stored as hidden entries of the tree, so that versions, snapshots and the
// digest cover them. A property is a named value that the servers replicate for their own use. A session reuses a
// znode's fields: owner holds Txn.Timeout, aversion holds Txn.Owner (its server's id), and children its ephemerals.
//
// An entry holds the versions of one path, and head is the newest. The entry may outlast a deletion for the sake of
// readers, and is then reused; e.live returns nil for such an entry, and for a nil one.

// createSession adds a session, or changes the timeout and the server of one.
func (t *Tree) createSession(txn *Txn) jute.Code {
	if txn.Session == 0 {
		return jute.CodeBadArguments
	}
	if t.session(txn.Session) != nil {
		return t.attachSession(txn)
	}
	timeout := int64(max(txn.Timeout, 0))
	var path [9]byte // sessionPath fills it
	e := t.table.find(string(sessionPath(&path, txn.Session)))
	if e == nil {
		e = t.newEntry(string(path[:]))
	}
	t.insert(e, &version{kind: kindSession, owner: timeout, aversion: int32(txn.Owner), czxid: t.zxid, ctime: txn.Time})
	return jute.CodeOK
}

// attachSession changes the timeout and the server of a session.
func (t *Tree) attachSession(txn *Txn) jute.Code {
	e := t.session(txn.Session)
	if e == nil {
		return jute.CodeSessionExpired
	}
	v := t.writable(e)
	v.owner = int64(max(txn.Timeout, 0))
	v.aversion = int32(txn.Owner)
	t.updateDigest(e, v)
	return jute.CodeOK
}

// closeSession removes a session, which need not exist, and its ephemerals, in the order of their paths.
func (t *Tree) closeSession(id int64, res *Result) {
	e := t.session(id)
	if e == nil {
		return
	}
	t.lastOpenSession = 0 // this cache of the last session that was found open may hold id

	// Copy the set first, because deleteNode removes from it.
	ephemerals := e.head.Load().children
	toDelete := ephemerals.appendAfter(t.toDelete[:0], nil, ephemerals.len())
	for _, d := range toDelete {
		t.deleteNode(d, d.head.Load(), res)
	}
	clear(toDelete)
	t.toDelete = toDelete[:0]
	t.remove(e)
}

// setProperty sets or, with nil, removes a property.
func (t *Tree) setProperty(txn *Txn) jute.Code {
	if txn.Name == "" {
		return jute.CodeBadArguments
	}
	key := propertiesRoot + txn.Name
	e := t.table.find(key)
	v := e.live()
	switch {
	case txn.Value == nil:
		if v != nil {
			t.remove(e)
		}
	case v == nil:
		if e == nil {
			e = t.newEntry(key)
		}
		t.insert(e, &version{kind: kindProperty, data: bytes.Clone(txn.Value), mzxid: t.zxid})
	default:
		v = t.writable(e)
		v.data = bytes.Clone(txn.Value)
		v.dataSum = hashData(v.data)
		v.mzxid = t.zxid
		t.updateDigest(e, v)
	}
	return jute.CodeOK
}

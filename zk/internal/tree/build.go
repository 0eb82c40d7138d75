package tree

import (
	"bytes"
	"fmt"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// The tree's table maps each path to an entry, which holds the versions of that znode. A Builder inserts one version
// for each path. It borrows the empty tree and the validation of a Loader, which otherwise reads snapshots.

// Znode is a znode in the form used for import, export and backups.
type Znode struct {
	Path    string
	Data    []byte     // nil means null data
	ACL     []jute.ACL // empty: open to anyone
	Czxid   int64
	Mzxid   int64
	Pzxid   int64
	Ctime   int64 // ms
	Mtime   int64 // ms
	Version int32
	Creates int32 // children ever created; the next sequence number
	Aver    int32 // aversion

	// At most one of these is set: the owner of an ephemeral, the container flag, or a time to live in ms.
	Session   int64
	Container bool
	TTL       int64
}

// Builder makes a Tree from imported sessions and znodes. One goroutine at a time uses it.
type Builder struct{ l *Loader }

// NewBuilder returns a Builder of a tree at a zxid.
func NewBuilder(cfg Config, zxid int64) *Builder {
	b := &Builder{l: NewLoader(cfg)}
	b.l.t.zxid = zxid
	b.l.t.applied = zxid
	return b
}

// Session adds a session, as a hidden entry whose owner field holds the timeout. Sessions come before their ephemerals.
func (b *Builder) Session(id int64, timeout int32) error {
	var key [9]byte
	t := b.l.t
	e := t.newEntry(string(sessionPath(&key, id)))
	if id == 0 || timeout < 0 || t.table.find(e.path) != nil {
		return fmt.Errorf("session 0x%x: invalid or duplicate", uint64(id))
	}
	t.insert(e, &version{kind: kindSession, owner: int64(timeout), czxid: t.zxid})
	return nil
}

// Znode adds a znode. Parents come before their children. It does not retain n.
func (b *Builder) Znode(n *Znode) error {
	t := b.l.t
	v := &version{
		data: bytes.Clone(n.Data), acl: openACL, czxid: n.Czxid, mzxid: n.Mzxid, pzxid: n.Pzxid, ctime: n.Ctime, mtime: n.Mtime,
		version: n.Version, childrenCreated: n.Creates, aversion: n.Aver,
	}
	switch {
	case n.Session != 0:
		v.kind = kindEphemeral
		v.owner = n.Session
	case n.Container:
		v.kind = kindContainer
	case n.TTL != 0:
		v.kind = kindTTL
		v.owner = n.TTL // for this kind, the field holds the time to live
	}

	if len(n.ACL) > aclEntriesMax {
		return fmt.Errorf("znode %.200q: %d access control entries, at most %d", n.Path, len(n.ACL), aclEntriesMax)
	}
	if len(n.ACL) > 0 {
		v.acl = t.internACL(n.ACL)
	}

	reason := b.l.invalidReason(n.Path, v)
	if reason == "" && t.table.find(n.Path) != nil {
		reason = "there already"
	}
	if reason == "" && len(n.Path) > pathBytesMax {
		reason = "path too long"
	}
	if reason != "" {
		return fmt.Errorf("znode %.200q: %s", n.Path, reason)
	}

	t.insert(t.newEntry(n.Path), v)
	return nil
}

// Finish adds any missing special znodes, and returns the tree with its state published. The Builder must not be used
// afterwards.
func (b *Builder) Finish() (*Tree, error) {
	t := b.l.t
	if t.root == nil {
		return nil, fmt.Errorf("no znode %s", rootPath)
	}
	t.insertSpecial()
	for _, q := range t.quotas {
		t.recountQuota(q.stats) // the imported log does not record quota usage, so count it again
	}
	t.frozenZxid = t.zxid // readers may see these versions from now on, so they must not change
	t.storePublished()
	return t, nil
}

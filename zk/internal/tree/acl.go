package tree

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// ACL is an immutable access control list, shared by the znodes that have it.
type ACL struct {
	entries []jute.ACL
	world   int32  // permissions that anyone has
	sum     uint64 // hash of the entries

	// These fields index a list longer than aclScanMax, so that a check does not scan it once for each of a caller's
	// ids.
	perms map[jute.ID]int32 // by id, "ip" excepted
	nets  []netACL          // the entries of "ip"
}

type netACL struct {
	perms int32
	net   netip.Prefix
}

const aclScanMax = 16

// index builds the index of a long list.
func (a *ACL) index() {
	if len(a.entries) <= aclScanMax {
		return
	}
	a.perms = make(map[jute.ID]int32, len(a.entries))
	for _, e := range a.entries {
		if e.ID.Scheme != schemeIP {
			a.perms[e.ID] |= e.Perms
		} else if p, ok := parsePrefix(e.ID.ID); ok {
			a.nets = append(a.nets, netACL{e.Perms, p})
		}
	}
}

// allows is Allowed for one id and an indexed list.
func (a *ACL) allows(s *Scheme, perm int32, id jute.ID) bool {
	switch {
	case id.Scheme == schemeIP:
		addr, ok := parseIP(id.ID)
		return ok && slices.ContainsFunc(a.nets, func(n netACL) bool { return n.perms&perm != 0 && n.net.Contains(addr) })
	case s.Matches == nil:
		return a.perms[id]&perm != 0
	}
	return slices.ContainsFunc(a.entries, func(e jute.ACL) bool {
		return e.Perms&perm != 0 && e.ID.Scheme == id.Scheme && s.Matches(id.ID, e.ID.ID)
	})
}

// Entries returns the entries, at least one; the caller must not change them.
func (a *ACL) Entries() []jute.ACL { return a.entries }

// Masked returns the entries as somebody without PermAdmin sees them: digests without their hashes.
func (a *ACL) Masked() []jute.ACL {
	m := slices.Clone(a.entries)
	for i := range m {
		if user, _, found := strings.Cut(m[i].ID.ID, ":"); found && m[i].ID.Scheme == "digest" {
			m[i].ID.ID = user + ":x"
		}
	}
	return m
}

// Allowed reports whether a caller with these ids has one of the permissions perm under a. A nil list allows
// everything. It is safe for concurrent use.
func (t *Tree) Allowed(a *ACL, perm int32, ids []jute.ID) bool {
	if a == nil || a.world&perm != 0 {
		return true
	}
	for i := range ids {
		if ids[i].Scheme == SchemeSuper {
			return true
		}
	}

	if indexed := a.perms != nil; indexed {
		return slices.ContainsFunc(ids, func(id jute.ID) bool {
			s, known := t.schemes[id.Scheme]
			return known && a.allows(&s, perm, id)
		})
	}

	for i := range a.entries {
		if e := &a.entries[i]; e.Perms&perm != 0 && t.namesCaller(e.ID, ids) {
			return true
		}
	}
	return false
}

// namesCaller reports whether the id in an ACL entry matches one of a caller's ids.
func (t *Tree) namesCaller(named jute.ID, ids []jute.ID) bool {
	s, known := t.schemes[named.Scheme]
	if !known {
		return false
	}
	if s.Matches == nil {
		return slices.Contains(ids, named)
	}
	return slices.ContainsFunc(ids, func(id jute.ID) bool { return id.Scheme == named.Scheme && s.Matches(id.ID, named.ID) })
}

// aclEntriesMax bounds a stored list, since every access looks through it; ZooKeeper bounds it by the frame only.
const aclEntriesMax = 1024

// resolveACL turns the list of a request into one to store: duplicates collapsed, "auth" expanded, entries checked.
func (t *Tree) resolveACL(list []jute.ACL, ids []jute.ID) (*ACL, jute.Code) {
	if len(list) > aclEntriesMax {
		return nil, jute.CodeInvalidACL
	}

	out := t.aclBuf[:0]
	var seen map[jute.ACL]struct{} // only for a long list; a short one is scanned for duplicates
	if len(list) > aclScanMax {
		seen = make(map[jute.ACL]struct{}, len(list))
	}
	for i := range list {
		e := list[i]
		if seen != nil {
			if _, twice := seen[e]; twice {
				continue
			}
			seen[e] = struct{}{}
		} else if slices.Contains(list[:i], e) {
			continue
		}
		switch s, known := t.schemes[e.ID.Scheme]; {
		case e.ID.Scheme == "world" && e.ID.ID == "anyone":
			out = append(out, e)
		case e.ID.Scheme == "auth":
			n := len(out)
			for _, id := range ids {
				if t.schemes[id.Scheme].Authenticated {
					out = append(out, jute.ACL{Perms: e.Perms, ID: id})
				}
			}
			if len(out) == n { // the caller has not authenticated
				return nil, jute.CodeInvalidACL
			}
		case !known || !s.accepts(e.ID.ID):
			return nil, jute.CodeInvalidACL
		default:
			out = append(out, e)
		}
	}

	t.aclBuf = out
	if len(out) == 0 || len(out) > aclEntriesMax {
		return nil, jute.CodeInvalidACL
	}
	return t.internACL(out), jute.CodeOK
}

// same reports whether two lists have the same entries.
func (a *ACL) same(b *ACL) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a == b || (a.sum == b.sum && slices.Equal(a.entries, b.entries))
}

// openACL is world:anyone with all permissions, what almost every znode has.
var openACL = newACL(jute.OpenACL())

func newACL(entries []jute.ACL) *ACL {
	a := &ACL{entries: entries, sum: mixC} // mixA, mixB and mixC are the constants of the hash
	for _, e := range entries {
		if e.ID.Scheme == "world" && e.ID.ID == "anyone" {
			a.world |= e.Perms
		}
		a.sum = mix(a.sum^uint64(uint32(e.Perms)), hashBytes(e.ID.Scheme)^mixA)
		a.sum = mix(a.sum, hashBytes(e.ID.ID)^mixB)
	}
	return a
}

const (
	internedMax      = 1024 // lists remembered for sharing
	internedBytesMax = 1024 // of one list; longer ones are not shared
)

// internACL returns an ACL with these entries, shared with other znodes if possible. It does not retain entries.
func (t *Tree) internACL(entries []jute.ACL) *ACL {
	if len(entries) == 1 && entries[0] == openACL.entries[0] {
		return openACL
	}
	t.keyBuf = jute.AppendACLs(t.keyBuf[:0], entries)
	if a := t.acls[string(t.keyBuf)]; a != nil {
		return a
	}

	own := slices.Clone(entries)
	for i := range own {
		own[i].ID.Scheme = strings.Clone(own[i].ID.Scheme)
		own[i].ID.ID = strings.Clone(own[i].ID.ID)
	}
	a := newACL(own)
	a.index()
	if len(t.keyBuf) > internedBytesMax {
		return a
	}

	if len(t.acls) >= internedMax {
		clear(t.acls)
	}
	t.acls[string(t.keyBuf)] = a
	return a
}

package tree

import "iter"

// Znodes iterates over the snapshot's znodes, parents first, as a Builder takes them. Each is valid until the next, and
// what it points to is not to be changed. It may be called again and again, by one goroutine at a time, and changes
// nothing about what Append encodes.
func (s *Snapshot) Znodes() iter.Seq[*Znode] {
	return func(yield func(*Znode) bool) {
		walk := &Snapshot{t: s.t, zxid: s.zxid}
		var z Znode
		for e := s.t.root; e != nil; e = walk.next() {
			v := walk.at(e)
			z = Znode{
				Path: e.path, Data: v.data, ACL: v.acl.Entries(), Czxid: v.czxid, Mzxid: v.mzxid, Pzxid: v.pzxid, Ctime: v.ctime, Mtime: v.mtime,
				Version: v.version, Creates: v.creates, Aver: v.aver, Container: v.kind == kindContainer,
			}
			switch v.kind {
			case kindEphemeral:
				z.Session = v.owner
			case kindTTL:
				z.TTL = v.owner
			}
			if !yield(&z) {
				return
			}
			walk.push(e)
		}
	}
}

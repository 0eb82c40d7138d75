package acl

import (
	"cmp"
	"iter"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/hashtrie"
)

// List is the ACLs of one resource. It is immutable, and the zero value has none.
type List struct {
	// byPrincipal has the entries by principal and canonical host.
	byPrincipal hashtrie.Map[string, hashtrie.Map[string, []Entry]]
}

// Change describes an update of a list: an optional filter for the entries to remove, and the entries to add.
type Change struct {
	Remove *Filter
	Add    []Entry
}

// edit adds an entry unless it is there, or removes it.
type edit struct {
	Entry
	add bool
}

// Select returns the entries that a filter selects, ordered by principal and host.
func (l List) Select(f *Filter) (found []Entry) {
	host := f.Host
	if host != nil {
		host = new(CanonicalHost(*host))
	}
	for _, hosts := range matching(l.byPrincipal, f.Principal) {
		for _, entries := range matching(hosts, host) {
			found = append(found, entries...)
		}
	}
	found = slices.DeleteFunc(found, func(e Entry) bool { return !e.Fits(f) })
	slices.SortStableFunc(found, func(a, b Entry) int {
		return cmp.Or(cmp.Compare(a.Principal, b.Principal), cmp.Compare(a.Host, b.Host))
	})
	return found
}

// matching yields the value of a key, or all values if the key is nil.
func matching[V any](m hashtrie.Map[string, V], key *string) iter.Seq2[string, V] {
	if key == nil {
		return hashtrie.All(m)
	}
	return func(yield func(string, V) bool) { yield(*key, hashtrie.Get(m, *key)) }
}

// Removed returns the entries that a change would remove.
func (l List) Removed(c Change) []Entry {
	if c.Remove == nil {
		return nil
	}
	return slices.DeleteFunc(l.Select(c.Remove), func(e Entry) bool { return slices.Contains(c.Add, e) })
}

// Shows reports whether the list already reflects a change, so that applying it would do nothing.
func (l List) Shows(c Change) bool { return len(l.editsFor(c)) == 0 }

// editsFor returns what a change would do to the list.
func (l List) editsFor(c Change) (edits []edit) {
	for _, e := range l.Removed(c) {
		edits = append(edits, edit{Entry: e})
	}
	for _, e := range c.Add {
		if !l.has(e) {
			edits = append(edits, edit{Entry: e, add: true})
		}
	}
	return edits
}

func (l List) edited(edits []edit) List {
	for _, e := range edits {
		if !e.add {
			for l.has(e.Entry) { // another program may have written it twice
				l.removeOne(e.Entry)
			}
		} else if !l.has(e.Entry) {
			l.insert(e.Entry)
		}
	}
	return l
}

func (l List) empty() bool      { return hashtrie.Len(l.byPrincipal) == 0 }
func (l List) has(e Entry) bool { return slices.Contains(l.sameClient(e), e) }

// sameClient returns the entries with the same principal and canonical host.
func (l List) sameClient(e Entry) []Entry {
	return hashtrie.Get(hashtrie.Get(l.byPrincipal, e.Principal), CanonicalHost(e.Host))
}

// insert and removeOne replace l's trie, so other copies of the list do not change.
func (l *List) insert(e Entry) {
	hosts := hashtrie.With(hashtrie.Get(l.byPrincipal, e.Principal), CanonicalHost(e.Host), append(slices.Clip(l.sameClient(e)), e))
	l.byPrincipal = hashtrie.With(l.byPrincipal, e.Principal, hosts)
}

func (l *List) removeOne(e Entry) {
	hosts := hashtrie.Get(l.byPrincipal, e.Principal)
	alike := l.sameClient(e)
	if len(alike) > 1 {
		i := slices.Index(alike, e)
		hosts = hashtrie.With(hosts, CanonicalHost(e.Host), slices.Concat(alike[:i], alike[i+1:]))
	} else if hashtrie.Len(hosts) > 1 { // the last entry for this host
		hosts = hashtrie.Without(hosts, CanonicalHost(e.Host))
	} else { // the principal's last entry
		l.byPrincipal = hashtrie.Without(l.byPrincipal, e.Principal)
		return
	}
	l.byPrincipal = hashtrie.With(l.byPrincipal, e.Principal, hosts)
}

// judge returns the list's verdict on a client's operation. As in Kafka, a Deny beats every Allow, and only an Allow
// extends to implied operations, such as Describe for Read.
func (l List) judge(c Client, op Operation) Verdict {
	if l.empty() {
		return NoACL
	}
	v := NotAllowed
	for _, principal := range [...]string{c.Principal, everybody} {
		hosts := hashtrie.Get(l.byPrincipal, principal)
		for _, host := range [...]string{c.Host, Wildcard} {
			for _, e := range hashtrie.Get(hosts, host) {
				switch namesOp := e.Operation == op || e.Operation == All; {
				case e.Permission == Deny && namesOp:
					return Denied
				case e.Permission == Allow && (namesOp || implies(e.Operation, op)):
					v = Allowed
				}
			}
		}
	}
	return v
}

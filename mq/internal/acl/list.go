package acl

import (
	"bytes"
	"cmp"
	"iter"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/hashtrie"
)

// The parts of what Encode writes. JSON escapes the quotes within a string, so opening occurs only where an entry
// begins.
const (
	header  = `{"version":1,"acls":[`
	trailer = `]}`
	opening = `{"principal":`
)

// removalsMax is how many entries are cut out of a value one by one. For more it is cheaper to encode the rest.
const removalsMax = 16

// List is the ACLs of one resource. It is immutable, and the zero value has none.
//
// Kafka keeps them all in one znode, which every change rewrites. A List keeps that value, so that a change encodes and
// decodes only the entries that differ, and merely copies the others.
type List struct {
	value []byte // as Encode writes it
	// by has the entries by principal and canonical host.
	by hashtrie.Map[string, hashtrie.Map[string, []Entry]]
}

// Change removes the entries that a filter selects, if it has one, and adds those that are not there yet.
type Change struct {
	Remove *Filter
	Add    []Entry
}

// Value returns the value of the resource's znode; nil without entries. It must not be changed.
func (l List) Value() []byte { return l.value }

// Select returns the entries that a filter selects, ordered by principal and host.
func (l List) Select(f *Filter) (found []Entry) {
	host := f.Host
	if host != nil {
		host = new(CanonicalHost(*host))
	}
	for _, hosts := range matching(l.by, f.Principal) {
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
		return m.All()
	}
	return func(yield func(string, V) bool) { yield(*key, m.Get(*key)) }
}

// Apply returns the list after a change, and the entries that it has removed.
func (l List) Apply(c Change) (_ List, removed []Entry) {
	if c.Remove != nil {
		removed = l.Select(c.Remove)
		l = l.cut(removed)
	}
	var added []Entry
	for _, e := range c.Add {
		if !slices.Contains(l.alike(e), e) {
			l.index(e)
			added = append(added, e)
		}
	}
	switch {
	case added == nil:
	case l.value == nil:
		l.value = Encode(added)
	default:
		l.value = bytes.Join([][]byte{l.value[:len(l.value)-len(trailer)], Encode(added)[len(header):]}, []byte(","))
	}
	return l, removed
}

// cut returns the list without some of its entries.
func (l List) cut(entries []Entry) List {
	for _, e := range entries {
		l.unindex(e)
	}
	if len(entries) > removalsMax || l.by.Len() == 0 {
		l.value = Encode(l.Select(&Filter{Operation: anything, PermissionType: anything}))
		return l
	}
	for _, e := range entries {
		before, after, _ := bytes.Cut(l.value, body(Encode([]Entry{e})))
		if after[0] == ',' {
			after = after[1:]
		} else {
			before = before[:len(before)-1]
		}
		l.value = bytes.Join([][]byte{before, after}, nil)
	}
	return l
}

// Read returns the list that a value of the resource's znode holds, and may keep value. The more that has in common
// with l, the less is decoded. With an error the list is Closed.
func (l List) Read(value []byte) (List, error) {
	if bytes.Equal(value, l.value) {
		return l, nil
	}
	if l.value != nil && bytes.HasPrefix(value, []byte(header)) && bytes.HasSuffix(value, []byte(trailer)) {
		was, now := differing(body(l.value), body(value))
		if added, ok := decodeRun(now); ok {
			removed, _ := decodeRun(was)
			for _, e := range removed {
				l.unindex(e)
			}
			for _, e := range added {
				l.index(e)
			}
			l.value = value
			return l, nil
		}
	}
	entries, err := Decode(value)
	l = List{value: Encode(entries)}
	for _, e := range entries {
		l.index(e)
	}
	return l, err
}

// body returns the entries of a value, with commas between them.
func body(value []byte) []byte { return value[len(header) : len(value)-len(trailer)] }

// differing drops whole entries that two bodies have in common from both ends, and leaves at least one.
func differing(a, b []byte) (_, _ []byte) {
	const step = 256 // bytes that are compared at once
	between := []byte("," + opening)
	same := 0
	for same+step <= min(len(a), len(b)) && bytes.Equal(a[same:same+step], b[same:same+step]) {
		same += step
	}
	if i := bytes.LastIndex(a[:same], between); i >= 0 {
		a, b = a[i+1:], b[i+1:]
	}
	same = 0
	for same+step <= min(len(a), len(b)) && bytes.Equal(a[len(a)-same-step:len(a)-same], b[len(b)-same-step:len(b)-same]) {
		same += step
	}
	if i := bytes.Index(a[len(a)-same:], between); i >= 0 {
		a, b = a[:len(a)-same+i], b[:len(b)-same+i]
	}
	return a, b
}

// decodeRun reads a part of a body. It returns false unless that is one or more entries exactly as Encode writes them.
func decodeRun(run []byte) ([]Entry, bool) {
	value := slices.Concat([]byte(header), run, []byte(trailer))
	entries, err := Decode(value)
	return entries, err == nil && bytes.Equal(Encode(entries), value)
}

// alike returns the entries with the same principal and canonical host.
func (l List) alike(e Entry) []Entry { return l.by.Get(e.Principal).Get(CanonicalHost(e.Host)) }

func (l *List) index(e Entry) {
	hosts := l.by.Get(e.Principal).With(CanonicalHost(e.Host), append(slices.Clip(l.alike(e)), e))
	l.by = l.by.With(e.Principal, hosts)
}

func (l *List) unindex(e Entry) {
	hosts, alike := l.by.Get(e.Principal), l.alike(e)
	switch i := slices.Index(alike, e); {
	case len(alike) > 1:
		l.by = l.by.With(e.Principal, hosts.With(CanonicalHost(e.Host), slices.Concat(alike[:i], alike[i+1:])))
	case hosts.Len() > 1:
		l.by = l.by.With(e.Principal, hosts.Without(CanonicalHost(e.Host)))
	default:
		l.by = l.by.Without(e.Principal)
	}
}

func (l List) judge(c Client, op Operation) Verdict {
	if l.value == nil {
		return NoACL
	}
	v := NotAllowed
	for _, principal := range [...]string{c.Principal, everybody} {
		hosts := l.by.Get(principal)
		for _, host := range [...]string{c.Host, Wildcard} {
			for _, e := range hosts.Get(host) {
				switch about := e.Operation == op || e.Operation == All; {
				case e.Permission == Deny && about:
					return Denied
				case e.Permission == Allow && (about || implies(e.Operation, op)):
					v = Allowed
				}
			}
		}
	}
	return v
}

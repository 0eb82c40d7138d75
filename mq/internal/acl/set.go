package acl

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"
)

// Client is the party that asks.
type Client struct {
	Principal string
	Host      string // see CanonicalHost
}

// CanonicalHost returns an IP address in the one form that Go writes; Java writes IPv6 in another. Other hosts stay as
// they are.
func CanonicalHost(host string) string {
	if ip, err := netip.ParseAddr(host); err == nil {
		return ip.Unmap().WithZone("").String()
	}
	return host
}

// Set is all ACLs of a cluster. The zero value has none. A set that is shared does not change: changes go to a Clone.
type Set struct {
	lists map[Resource]*list
	// prefixes are the lengths that prefixes have or had, ascending: a name is looked up once for each.
	prefixes []int
}

// list is what is said of one resource.
type list struct {
	entries []Entry
	// by has the entries by principal, with canonical hosts.
	by map[string][]Entry
}

// Clone returns a set that can be changed.
func (s *Set) Clone() *Set {
	c := &Set{lists: make(map[Resource]*list, len(s.lists)), prefixes: slices.Clone(s.prefixes)}
	maps.Copy(c.lists, s.lists)
	return c
}

// Put replaces the entries of a resource.
func (s *Set) Put(r Resource, entries []Entry) {
	if len(entries) == 0 {
		delete(s.lists, r)
		return
	}
	l := &list{entries: entries, by: map[string][]Entry{}}
	for _, e := range entries {
		e.Host = CanonicalHost(e.Host)
		l.by[e.Principal] = append(l.by[e.Principal], e)
	}
	s.lists[r] = l
	if i, known := slices.BinarySearch(s.prefixes, len(r.Name)); r.Pattern == Prefixed && !known {
		s.prefixes = slices.Insert(s.prefixes, i, len(r.Name))
	}
}

// Closed returns entries that deny everybody everything: what counts for a znode that cannot be read.
func Closed() []Entry { return []Entry{{everybody, Wildcard, All, Deny}} }

// Entries returns those of a resource. They must not be changed.
func (s *Set) Entries(r Resource) []Entry {
	if l := s.lists[r]; l != nil {
		return l.entries
	}
	return nil
}

// Resources returns the resources that a filter selects, sorted.
func (s *Set) Resources(f *Filter) []Resource {
	var found []Resource
	for r := range s.lists {
		if r.Fits(f) {
			found = append(found, r)
		}
	}
	slices.SortFunc(found, func(a, b Resource) int {
		return cmp.Or(cmp.Compare(a.Type, b.Type), strings.Compare(a.Name, b.Name), cmp.Compare(a.Pattern, b.Pattern))
	})
	return found
}

// Verdict is what ACLs say about an operation. Of several the greatest holds.
type Verdict uint8

// The verdicts.
const (
	NoACL      Verdict = iota // none is about the resource
	NotAllowed                // none of those about the resource is about this
	Allowed
	Denied
)

// Judge says whether a client may do something to a resource. It does not allocate.
func (s *Set) Judge(c Client, op Operation, t Type, name string) Verdict {
	return max(s.lists[Resource{t, Literal, name}].judge(c, op), s.judgeAll(c, op, t, name))
}

// judgeAll goes by the ACLs that are about every resource whose name begins with prefix.
func (s *Set) judgeAll(c Client, op Operation, t Type, prefix string) Verdict {
	v := s.lists[Resource{t, Literal, Wildcard}].judge(c, op)
	for _, n := range s.prefixes {
		if n > len(prefix) {
			break
		}
		v = max(v, s.lists[Resource{t, Prefixed, prefix[:n]}].judge(c, op))
	}
	return v
}

// JudgeSome says whether there can be a resource of a type to which the client may do something (KIP-679).
func (s *Set) JudgeSome(c Client, op Operation, t Type) Verdict {
	v := s.judgeAll(c, op, t, "")
	if v >= Allowed {
		return v
	}
	for r, l := range s.lists {
		if r.Type == t && l.judge(c, op) == Allowed && s.judgeAll(c, op, t, r.Name) != Denied {
			return Allowed
		}
	}
	return v
}

// JudgeEvery returns Allowed if the client may do something to every resource of a type, whatever its name, and NoACL
// if it may wherever there are ACLs.
func (s *Set) JudgeEvery(c Client, op Operation, t Type) Verdict {
	rest := s.judgeAll(c, op, t, "")
	if rest != Allowed && rest != NoACL {
		return rest
	}
	for r, l := range s.lists {
		if r.Type == t && max(l.judge(c, op), s.judgeAll(c, op, t, r.Name)) != Allowed {
			return NotAllowed
		}
	}
	return rest
}

// JudgeNamed is Judge by those ACLs alone that name the resource literally, or by a prefix of more than stem bytes.
func (s *Set) JudgeNamed(c Client, op Operation, t Type, name string, stem int) Verdict {
	v := s.lists[Resource{t, Literal, name}].judge(c, op)
	for _, n := range s.prefixes {
		if stem < n && n <= len(name) {
			v = max(v, s.lists[Resource{t, Prefixed, name[:n]}].judge(c, op))
		}
	}
	return v
}

func (l *list) judge(c Client, op Operation) Verdict {
	if l == nil {
		return NoACL
	}
	v := NotAllowed
	for _, principal := range [...]string{c.Principal, everybody} {
		for _, e := range l.by[principal] {
			about := e.Operation == op || e.Operation == All
			switch {
			case e.Host != Wildcard && e.Host != c.Host:
			case e.Permission == Deny && about:
				return Denied
			case e.Permission == Allow && (about || implies(e.Operation, op)):
				v = Allowed
			}
		}
	}
	return v
}

// implies says that the permission for one operation is one for another. Denials imply nothing.
func implies(granted, op Operation) bool {
	return op == Describe && (granted == Read || granted == Write || granted == Delete || granted == Alter) ||
		op == DescribeConfigs && granted == AlterConfigs
}

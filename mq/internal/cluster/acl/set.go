package acl

import (
	"cmp"
	"iter"
	"net/netip"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/hashtrie"
)

// Client identifies the sender of a request.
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
	lists hashtrie.Map[Resource, List]
	// resourcesByPrincipal has the resources whose lists name a principal.
	resourcesByPrincipal hashtrie.Map[string, hashtrie.Map[Resource, bool]]
	// prefixLengths are the lengths that prefixes have or had, ascending: a name is looked up once for each.
	prefixLengths []int
}

// Clone returns a set that can be changed without affecting s. It is cheap, because the tries are immutable and shared.
func (s *Set) Clone() *Set { return new(*s) }

// Put replaces the list of a resource.
func (s *Set) Put(r Resource, l List) {
	for principal := range hashtrie.Changed(l.byPrincipal, s.List(r).byPrincipal) {
		isNamed := hashtrie.Len(hashtrie.Get(l.byPrincipal, principal)) > 0
		s.setNamed(principal, r, isNamed)
	}
	if l.empty() {
		s.lists = hashtrie.Without(s.lists, r)
		return
	}
	s.lists = hashtrie.With(s.lists, r, l)
	if i, known := slices.BinarySearch(s.prefixLengths, len(r.Name)); r.Pattern == Prefixed && !known {
		s.prefixLengths = slices.Insert(slices.Clone(s.prefixLengths), i, len(r.Name))
	}
}

// setNamed records in resourcesByPrincipal whether the list of a resource names a principal.
func (s *Set) setNamed(principal string, r Resource, isNamed bool) {
	resources := hashtrie.Without(hashtrie.Get(s.resourcesByPrincipal, principal), r)
	if isNamed {
		resources = hashtrie.With(resources, r, true)
	}
	if hashtrie.Len(resources) == 0 {
		s.resourcesByPrincipal = hashtrie.Without(s.resourcesByPrincipal, principal)
		return
	}
	s.resourcesByPrincipal = hashtrie.With(s.resourcesByPrincipal, principal, resources)
}

// Closed returns entries that deny everybody everything. They replace the ACLs of an unreadable znode.
func Closed() []Entry { return []Entry{{everybody, Wildcard, All, Deny}} }

// List returns the ACLs of a resource.
func (s *Set) List(r Resource) List { return hashtrie.Get(s.lists, r) }

// resourcesNaming yields the resources whose lists name a principal, or all resources if the principal is nil.
func (s *Set) resourcesNaming(principal *string) iter.Seq[Resource] {
	if principal != nil {
		return hashtrie.Keys(hashtrie.Get(s.resourcesByPrincipal, *principal))
	}
	return hashtrie.Keys(s.lists)
}

// Resources returns the resources that may have ACLs which a filter selects, sorted.
func (s *Set) Resources(f *Filter) []Resource {
	var found []Resource
	// An exact name needs no scan: it can only be a literal or a prefixed resource of each type.
	if f.ResourceName != nil && f.ResourcePatternType != kmsg.ACLResourcePatternTypeMatch {
		for t := range Types {
			for _, r := range [...]Resource{{Type(t), Literal, *f.ResourceName}, {Type(t), Prefixed, *f.ResourceName}} {
				if r.Fits(f) && !s.List(r).empty() {
					found = append(found, r)
				}
			}
		}
		return found
	}
	for r := range s.resourcesNaming(f.Principal) {
		if r.Fits(f) {
			found = append(found, r)
		}
	}
	slices.SortFunc(found, func(a, b Resource) int {
		return cmp.Or(cmp.Compare(a.Type, b.Type), strings.Compare(a.Name, b.Name), cmp.Compare(a.Pattern, b.Pattern))
	})
	return found
}

// Verdict is the result of checking an operation against ACLs. If several verdicts apply, the greatest wins.
type Verdict uint8

// The verdicts.
const (
	NoACL      Verdict = iota // no ACL matches the resource
	NotAllowed                // ACLs match the resource, but none matches this client and operation
	Allowed
	Denied
)

// Judge says whether a client may do something to a resource. It does not allocate.
func (s *Set) Judge(c Client, op Operation, t Type, name string) Verdict {
	return max(s.List(Resource{t, Literal, name}).judge(c, op), s.judgePrefix(c, op, t, name))
}

// judgePrefix considers only the ACLs that cover every resource whose name begins with prefix.
func (s *Set) judgePrefix(c Client, op Operation, t Type, prefix string) Verdict {
	v := s.List(Resource{t, Literal, Wildcard}).judge(c, op)
	for _, n := range s.prefixLengths {
		if n > len(prefix) {
			break
		}
		v = max(v, s.List(Resource{t, Prefixed, prefix[:n]}).judge(c, op))
	}
	return v
}

// JudgeSome says whether there can be a resource of a type to which the client may do something (KIP-679).
func (s *Set) JudgeSome(c Client, op Operation, t Type) Verdict {
	// The empty prefix selects the ACLs that cover every name. If they allow or deny, that settles it.
	v := s.judgePrefix(c, op, t, "")
	if v == Allowed || v == Denied {
		return v
	}
	// Otherwise look for a resource that is allowed, and that no broader ACL denies.
	for _, principal := range [...]string{c.Principal, everybody} {
		for r := range hashtrie.All(hashtrie.Get(s.resourcesByPrincipal, principal)) {
			if r.Type == t && s.List(r).judge(c, op) == Allowed && s.judgePrefix(c, op, t, r.Name) != Denied {
				return Allowed
			}
		}
	}
	return v
}

// JudgeEvery returns Allowed if the client may do something to every resource of a type, whatever its name, and NoACL
// if the client may do it to every resource that has ACLs.
func (s *Set) JudgeEvery(c Client, op Operation, t Type) Verdict {
	byWildcard := s.judgePrefix(c, op, t, "")
	if byWildcard == NotAllowed || byWildcard == Denied {
		return byWildcard
	}
	for r, l := range hashtrie.All(s.lists) {
		if r.Type == t && max(l.judge(c, op), s.judgePrefix(c, op, t, r.Name)) != Allowed {
			return NotAllowed
		}
	}
	return byWildcard
}

// JudgeNamed is like Judge, but ignores broad ACLs: the wildcard name, and prefixes of up to stem bytes.
func (s *Set) JudgeNamed(c Client, op Operation, t Type, name string, stem int) Verdict {
	v := s.List(Resource{t, Literal, name}).judge(c, op)
	for _, n := range s.prefixLengths {
		if stem < n && n <= len(name) {
			v = max(v, s.List(Resource{t, Prefixed, name[:n]}).judge(c, op))
		}
	}
	return v
}

// implies reports whether permission for the granted operation includes op. Denials imply nothing.
func implies(granted, op Operation) bool {
	impliesDescribe := granted == Read || granted == Write || granted == Delete || granted == Alter
	return (op == Describe && impliesDescribe) ||
		(op == DescribeConfigs && granted == AlterConfigs)
}

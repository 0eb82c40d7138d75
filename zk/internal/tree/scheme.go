package tree

import (
	"net/netip"
	"strconv"
	"strings"
)

// Scheme is an authentication scheme as far as access control lists know it. Its functions must be pure and the same on
// every server of the ensemble, or servers would get different results from one transaction.
type Scheme struct {
	Authenticated bool // an ACL entry "auth" expands to the caller's ids of this scheme
	// Valid reports whether a list may contain the id; nil accepts all but "".
	Valid   func(id string) bool
	Matches func(callerID, entryID string) bool // nil: equality
}

// accepts reports whether an access control list may contain the id.
func (s *Scheme) accepts(id string) bool {
	if s.Valid == nil {
		return id != ""
	}
	return s.Valid(id)
}

const schemeIP = "ip"

// SchemeSuper is the scheme of ids that pass every check; it cannot stand in a list.
const SchemeSuper = "super"

// DefaultSchemes returns ip, digest, x509 and sasl, a new map. world and auth are built in.
func DefaultSchemes() map[string]Scheme {
	return map[string]Scheme{
		"ip":     {Valid: validIP, Matches: matchIP},
		"digest": {Authenticated: true, Valid: validDigest},
		"x509":   {Authenticated: true},
		"sasl":   {Authenticated: true, Valid: validSASL, Matches: matchSASL},
	}
}

// validSASL accepts what can be a principal of Kerberos, name[/host][@realm], and any name without a realm.
func validSASL(id string) bool {
	name, realm, found := strings.Cut(id, "@")
	return !found || (!strings.ContainsAny(realm, "/@") && strings.Count(name, "/") <= 1)
}

// matchSASL compares two ids. The user "super" matches every id of the scheme.
func matchSASL(caller, id string) bool { return caller == id || caller == "super" }

// validDigest accepts what Java's split(":") cuts into two, trailing empty parts dropped.
func validDigest(id string) bool {
	_, hash, found := strings.Cut(strings.TrimRight(id, ":"), ":")
	return found && hash != "" && !strings.Contains(hash, ":")
}

// parseIP takes an address with dots as Java's provider does, leading zeros included, or an IPv6 one.
func parseIP(s string) (netip.Addr, bool) {
	if strings.Contains(s, ":") {
		a, err := netip.ParseAddr(s)
		return a.WithZone(""), err == nil && !strings.Contains(s, "/") // ParseAddr would accept a slash in the zone
	}
	var quad [4]byte
	rest := s
	for i := range quad {
		part, tail, found := strings.Cut(rest, ".")
		n, err := strconv.Atoi(part)
		isByte := err == nil && n >= 0 && n <= 255
		needsDot := i < len(quad)-1
		if !isByte || found != needsDot {
			return netip.Addr{}, false
		}
		quad[i] = byte(n)
		rest = tail
	}
	return netip.AddrFrom4(quad), true
}

func parsePrefix(s string) (netip.Prefix, bool) {
	addr, length, found := strings.Cut(s, "/")
	a, ok := parseIP(addr)
	if !ok {
		return netip.Prefix{}, false
	}
	n := a.BitLen()
	if found {
		var err error
		if n, err = strconv.Atoi(length); err != nil || n < 0 || n > a.BitLen() {
			return netip.Prefix{}, false
		}
	}
	return netip.PrefixFrom(a, n), true
}

func validIP(id string) bool {
	_, ok := parsePrefix(id)
	return ok
}

func matchIP(caller, id string) bool {
	p, ok := parsePrefix(id)
	if !ok {
		return false
	}
	a, ok := parseIP(caller)
	return ok && p.Contains(a)
}

package quota

import (
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/hashtrie"
)

// A quota is set on an Entity: a user, a client id, both, or an IP address. Each Part of an entity is either Named, or
// Default for every name without a quota of its own, or the zero Part (not Given) if the entity has no such part.

// Kind is what a quota limits.
type Kind uint8

// The kinds of quotas. Each is a rate per second.
const (
	Produce     Kind = iota // bytes
	Fetch                   // bytes
	Request                 // percent of one thread's time
	Mutation                // partitions created or deleted
	Connections             // from one address
)

// Keys are the names of the kinds in configurations.
var Keys = [...]string{"producer_byte_rate", "consumer_byte_rate", "request_percentage", "controller_mutation_rate", "connection_creation_rate"}

// KindOf returns the kind of a key, or why the entity has no such quota.
func KindOf(e Entity, key string) (Kind, error) {
	// Only addresses have a connection rate, and they have no other quota.
	known := Keys[:Connections]
	if e.IP.Given {
		known = Keys[Connections:]
	}
	if !slices.Contains(known, key) {
		return 0, fmt.Errorf("%.60q is not a quota of this entity, want %s", key, strings.Join(known, ", "))
	}
	return Kind(slices.Index(Keys[:], key)), nil
}

// valid reports whether a limit is finite and positive. A rate of connections may also be 0.
func (k Kind) valid(limit float64) bool {
	inRange := limit > 0 || (limit == 0 && k == Connections)
	return inRange && !math.IsInf(limit, 0)
}

// Format validates a limit and returns it as configuration text.
func (k Kind) Format(limit float64) (string, error) {
	switch {
	case !k.valid(limit):
		return "", fmt.Errorf("%s is %v, want a number above 0", Keys[k], limit)
	case k == Request || k == Mutation:
		return strconv.FormatFloat(limit, 'g', -1, 64), nil
	case limit != math.Trunc(limit), limit > math.MaxInt64, k == Connections && limit > math.MaxInt32:
		return "", fmt.Errorf("%s is %v, want a whole number in range", Keys[k], limit)
	case limit == math.MaxInt64: // as a float64 this is 2^63, which would overflow an int64
		return strconv.FormatInt(math.MaxInt64, 10), nil
	}
	return strconv.FormatInt(int64(limit), 10), nil
}

// In returns the limit of this kind in a configuration; false if it has none that can be read.
func (k Kind) In(config map[string]string) (float64, bool) {
	limit, err := strconv.ParseFloat(strings.TrimSpace(config[Keys[k]]), 64)
	return limit, err == nil && k.valid(limit)
}

// Table has the limits of all entities, by kind. It does not change.
type Table [len(Keys)]hashtrie.Map[Entity, []znodeLimit]

// znodeLimit is the limit from one znode. An IP address can be spelled in several ways, each of which may have a znode.
// The table lists them all under the canonical spelling, and the lowest limit holds.
type znodeLimit struct {
	address string // as the znode spells it; empty for users and client ids
	limit   float64
}

// With returns a table in which an entity has the quotas of this configuration. A table without quotas is nil.
func (t *Table) With(e Entity, config map[string]string) *Table {
	var next Table
	if t != nil {
		next = *t
	}
	spelling := e.IP.Name
	canonical := e
	if ip, err := netip.ParseAddr(spelling); err == nil {
		canonical.IP.Name = ip.Unmap().WithZone("").String()
	}

	for k := range Kind(len(Keys)) {
		limits := slices.Clone(hashtrie.Get(next[k], canonical))
		limits = slices.DeleteFunc(limits, func(old znodeLimit) bool { return old.address == spelling })
		if limit, ok := k.In(config); ok {
			limits = append(limits, znodeLimit{spelling, limit})
		}
		if len(limits) > 0 {
			next[k] = hashtrie.With(next[k], canonical, limits)
		} else {
			next[k] = hashtrie.Without(next[k], canonical)
		}
	}
	if next == (Table{}) {
		return nil
	}
	return &next
}

func (t *Table) limit(k Kind, e Entity) (least float64, ok bool) {
	for _, s := range hashtrie.Get(t[k], e) {
		if !ok || s.limit < least {
			least, ok = s.limit, true
		}
	}
	return least, ok
}

// Find returns the limit that applies to a client, trying the most specific entity first, as Kafka does. Clients for
// which it returns the same sharers share that limit.
func (t *Table) Find(k Kind, user, client string) (limit float64, sharers Entity, ok bool) {
	if hashtrie.Len(t[k]) == 0 {
		return 0, sharers, false
	}
	for _, u := range [...]Part{Named(user), Default, {}} {
		for _, c := range [...]Part{Named(client), Default, {}} {
			if limit, ok = t.limit(k, Entity{User: u, Client: c}); !ok {
				continue
			}
			if u.Given {
				sharers.User = Named(user)
			}
			if c.Given {
				sharers.Client = Named(client)
			}
			return limit, sharers, true
		}
	}
	return 0, sharers, false
}

// ConnectionRate returns how many connections an address may make a second.
func (t *Table) ConnectionRate(host string) (limit float64, ok bool) {
	if limit, ok = t.limit(Connections, Entity{IP: Named(host)}); !ok {
		limit, ok = t.limit(Connections, Entity{IP: Default})
	}
	return limit, ok
}

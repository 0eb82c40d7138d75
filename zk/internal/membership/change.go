package membership

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// Apply returns the configuration that results from a reconfiguration request. It leaves m unchanged.
func (m *Membership) Apply(req *jute.ReconfigRequest) (*Membership, error) {
	if req.Members != nil {
		next, err := ParseMembership(*req.Members)
		return &next, err
	}

	servers := make(map[int64]ServerSpec)
	for _, s := range m.Servers {
		if s.Group != 0 {
			return nil, errors.New("zk: quorums are hierarchical: only a whole list of members can replace them")
		}
		servers[s.ID] = s
	}

	for leaving := range strings.SplitSeq(*cmp.Or(req.Leaving, new(string)), ",") {
		if leaving == "" {
			continue
		}
		id, err := strconv.ParseInt(strings.TrimSpace(leaving), 10, 64)
		if err != nil {
			return nil, fmt.Errorf("zk: leaving server: %w", err)
		}
		delete(servers, id)
	}

	for joining := range strings.SplitSeq(*cmp.Or(req.Joining, new(string)), ",") {
		if joining == "" {
			continue
		}
		key, value, ok := strings.Cut(joining, "=")
		key = strings.TrimSpace(key)
		id, err := strconv.ParseInt(key[strings.LastIndexByte(key, '.')+1:], 10, 64) // Apache accepts "4=" too
		if !ok || err != nil {
			return nil, fmt.Errorf("zk: joining server %.100q is not server.N=host:port:port;port", joining)
		}
		spec, err := ParseServerSpec(id, value)
		// The client port has no TLS. If a member does without one, a joining server may too.
		if err == nil && spec.Client == "" && !slices.ContainsFunc(m.Servers, func(s ServerSpec) bool { return s.Client == "" }) {
			err = errors.New("no client port")
		}
		if err != nil {
			return nil, fmt.Errorf("zk: joining server %d: %w", id, err)
		}
		servers[id] = spec
	}

	next := &Membership{}
	for _, id := range slices.Sorted(maps.Keys(servers)) {
		next.Servers = append(next.Servers, servers[id])
	}
	return next, nil
}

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
		spec, err := m.parseJoining(joining)
		if err != nil {
			return nil, err
		}
		servers[spec.ID] = spec
	}

	next := &Membership{}
	for _, id := range slices.Sorted(maps.Keys(servers)) {
		next.Servers = append(next.Servers, servers[id])
	}
	return next, nil
}

// parseJoining parses one joining server of a reconfiguration request.
func (m *Membership) parseJoining(joining string) (ServerSpec, error) {
	key, value, ok := strings.Cut(joining, "=")
	key = strings.TrimSpace(key)
	id, err := strconv.ParseInt(key[strings.LastIndexByte(key, '.')+1:], 10, 64) // Apache accepts "4=" too
	if !ok || err != nil {
		return ServerSpec{}, fmt.Errorf("zk: joining server %.100q is not server.N=host:port:port;port", joining)
	}
	spec, err := ParseServerSpec(id, value)
	if err != nil {
		return ServerSpec{}, fmt.Errorf("zk: joining server %d: %w", id, err)
	}

	// The client port is plaintext, so an ensemble that serves only TLS has members without a client port.
	clientPortOptional := slices.ContainsFunc(m.Servers, func(s ServerSpec) bool { return s.Client == "" })
	if spec.Client == "" && !clientPortOptional {
		return ServerSpec{}, fmt.Errorf("zk: joining server %d: no client port", id)
	}
	return spec, nil
}

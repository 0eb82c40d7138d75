package broker

import "sync"

// replicaSet is a set of replicas that something is to be done about, so that what is done now and then need not look at all others.
type replicaSet struct {
	mu sync.Mutex
	m  map[*localReplica]struct{}
}

// add adds a replica.
func (s *replicaSet) add(p *localReplica) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.m == nil {
		s.m = map[*localReplica]struct{}{}
	}
	s.m[p] = struct{}{}
}

// take returns the replicas and leaves none.
func (s *replicaSet) take() map[*localReplica]struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := s.m
	s.m = nil
	return m
}

// partitions returns every replica.
func (h *localReplicas) partitions() []*localReplica {
	h.mu.RLock()
	defer h.mu.RUnlock()
	out := make([]*localReplica, 0, len(h.mu.byID))
	for _, p := range h.mu.byID {
		out = append(out, p)
	}
	return out
}

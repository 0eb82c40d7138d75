package queues

import "github.com/vivarium-go/vivarium/mq/internal/share"

// Counts implements api.ShareStates.
func (s *Service) Counts(group string) map[share.Part]share.Counts {
	var served []*partition
	members := map[share.Holder]string{}
	s.mu.Lock()
	for key, p := range s.mu.partitions {
		if key.group == group {
			served = append(served, p)
		}
	}
	for key, m := range s.mu.sessions {
		if key.group == group {
			members[m.holder] = key.member
		}
	}
	s.mu.Unlock()
	out := map[share.Part]share.Counts{}
	for _, p := range served {
		p.mu.Lock()
		if p.mu.core != nil && !p.ended.Load() {
			c, holder := p.mu.core.Counts(millis())
			c.LockMember = members[holder]
			out[p.Part] = c
		}
		p.mu.Unlock()
	}
	return out
}

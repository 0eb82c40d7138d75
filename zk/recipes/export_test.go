package recipes

// Remembered is how many names the Membership keeps state for.
func (m *Membership) Remembered() int {
	m.ephemerals.mu.Lock()
	defer m.ephemerals.mu.Unlock()
	return len(m.ephemerals.paths)
}

// SlotQueues is how many paths the SharedSession keeps a RateLimiter's wait queue for.
func (s *SharedSession) SlotQueues() int {
	s.slotQueues.mu.Lock()
	defer s.slotQueues.mu.Unlock()
	return len(s.slotQueues.byPath)
}

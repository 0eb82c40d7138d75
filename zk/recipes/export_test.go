package recipes

// Watches is how many znodes the Mutex waits for.
func (m *Mutex) Watches() int {
	m.waiters.deletionWatches.mu.Lock()
	defer m.waiters.deletionWatches.mu.Unlock()
	return len(m.waiters.deletionWatches.m)
}

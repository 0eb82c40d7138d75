package wake

import "sync"

// Set collects the items that have work for a goroutine, so that it need not visit all others. The zero value is empty.
// A Set is safe for concurrent use.
type Set[T comparable] struct {
	// Added rings at each Add.
	Added Alarm

	mu    sync.Mutex
	items map[T]struct{}
}

// Add adds an item, unless the set has it already.
func (s *Set[T]) Add(item T) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.items == nil {
		s.items = map[T]struct{}{}
	}
	s.items[item] = struct{}{}
	s.Added.Ring()
}

// Empty reports whether the set has no item.
func (s *Set[T]) Empty() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.items) == 0
}

// Take empties the set and returns what was in it.
func (s *Set[T]) Take() map[T]struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	items := s.items
	s.items = nil
	return items
}

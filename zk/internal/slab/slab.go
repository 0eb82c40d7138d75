package slab

const (
	slabValuesMax = 32
	slabBytesMax  = 16 << 10
)

// Values hands out values of one type. The zero value is ready. It is not safe for concurrent use.
type Values[T any] struct{ free []T }

// Take returns a zero value. more is how many others will likely be taken soon.
func (s *Values[T]) Take(more int) *T {
	if len(s.free) == 0 {
		s.free = make([]T, min(1+more, slabValuesMax))
	}
	v := &s.free[0]
	s.free = s.free[1:]
	if len(s.free) == 0 {
		s.free = nil // an empty slice would keep the array alive
	}
	return v
}

// Bytes is like Values for byte slices.
type Bytes struct{ free []byte }

// Take returns an empty slice with space for n bytes. more is how many others of
// that size will likely be taken soon.
func (s *Bytes) Take(n, more int) []byte {
	if n > len(s.free) {
		// A new slab has about slabBytesMax at most. A slice that is large, or that no others follow, is allocated
		// alone.
		if n*(1+more) > slabBytesMax {
			more = slabBytesMax / n
		}
		if more == 0 || n > slabBytesMax/4 {
			return make([]byte, 0, n)
		}
		s.free = make([]byte, n*(1+more))
	}
	b := s.free[:0:n]
	s.free = s.free[n:]
	if len(s.free) == 0 {
		s.free = nil
	}
	return b
}

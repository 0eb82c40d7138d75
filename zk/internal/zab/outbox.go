package zab

// outbox collects items for the next Ready. It alternates between two buffers, so that the caller can still read one
// Ready while the peer collects the next, and neither allocates.
type outbox[T any] struct {
	items     []T
	handedOut []T // the last non-empty result of take
}

// take returns the collected items, or nil if there are none. They stay valid until the next call.
func (o *outbox[T]) take() []T {
	if len(o.items) == 0 {
		return nil
	}
	taken := o.items
	clear(o.handedOut) // frees the entries that old messages refer to
	o.items = o.handedOut[:0]
	o.handedOut = taken
	return taken
}

func (o *outbox[T]) add(item T) { o.items = append(o.items, item) }

func (o *outbox[T]) discard() { o.items = o.items[:0] }

// Package fifo uses a slice as a queue that is mostly empty.
package fifo

// DropFirst removes the first element of a queue. An emptied queue keeps its array, so that the next append does not
// allocate.
func DropFirst[T any](queue []*T) []*T {
	queue[0] = nil
	if len(queue) == 1 {
		return queue[:0]
	}
	return queue[1:]
}

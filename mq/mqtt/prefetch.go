package mqtt

// prefetchRecordBytes is the least size that a prefetch expects of the next messages.
const prefetchRecordBytes = 8 << 10

// prefetch decides how many messages the receiver of a shared subscription fetches ahead. A queue counts messages, so
// large ones would otherwise take shareCredit times their size, for each subscription.
type prefetch struct {
	received int64
	window   int // grows by one with each message
	largest  int // the size of the largest recent message
}

// next notes a message, and returns the total for Queue.Grant with which about bytesMax are fetched ahead.
func (p *prefetch) next(size, bytesMax int) int64 {
	p.received++
	p.largest = max(size, p.largest-p.largest/64, prefetchRecordBytes)
	p.window = min(p.window+1, bytesMax/p.largest, shareCredit)
	return p.received + int64(max(p.window, 1))
}

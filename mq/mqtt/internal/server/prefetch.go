package server

// prefetchRecordBytes is the smallest size that a prefetch assumes for a coming message.
const prefetchRecordBytes = 8 << 10

// prefetch decides how many messages the receiver of a shared subscription fetches ahead. An mq.Queue limits only their
// number, so each subscription could otherwise hold shareCredit messages of the largest size.
type prefetch struct {
	received int64
	window   int // how many messages to fetch ahead; grows by at most one with each message
	largest  int // the size of the largest recent message; decays by 1/64 with each message
}

// next notes the size of a received message. Queue.Grant takes the total number of messages that the receiver may get
// since its start, and next returns the total that keeps about bytesMax fetched ahead.
func (p *prefetch) next(size, bytesMax int) int64 {
	p.received++
	p.largest = max(size, p.largest-p.largest/64, prefetchRecordBytes)
	p.window = min(p.window+1, bytesMax/p.largest, shareCredit)
	return p.received + int64(max(p.window, 1))
}

package receive

// The locks of a response's messages run while the response travels. On a slow link a large response arrives after they
// have expired, and that repeats until the messages are dead letters. So each connection starts with a small limit:
//
//	a response has taken             the next one may have
//	an eighth of the lock or less    twice its size, if that is more than the limit
//	up to a quarter of the lock      the same limit
//	longer                           what would have arrived in an eighth
//
// The limit follows the bytes that have arrived, since many small responses say nothing about a large one. A broker
// always sends one message, whatever the limit.

const (
	// responseBytesMin takes 16 s at 256 kbit/s, about half of a default lock.
	responseBytesMin = 512 << 10
	responseBytesMax = 8 << 20
	// lockCountedMax keeps the responses of a queue with long locks within the default timeout of a request.
	lockCountedMax = 32 * second
)

// responseLimit returns the bound on the records of the session's next response.
func (s *Session) responseLimit() int {
	return min(max(s.provenBytes, responseBytesMin), responseBytesMax)
}

// adjustResponseLimit learns from a response whose records have taken some time to arrive.
func (s *Session) adjustResponseLimit(bytes int, took int64) {
	quick := min(s.lockDuration, lockCountedMax) / 8
	if took <= quick {
		s.provenBytes = max(s.provenBytes, 2*bytes)
		return
	}
	if took > 2*quick && bytes > 0 { // an empty response may have been a long poll
		s.provenBytes = int(int64(bytes) * quick / took)
	}
}

// mayHaveHitLimit reports whether the broker may have left out a message because of the limit, which it does not say.
// Even a small response may precede a large message. That is too rare to assume, unless lower priorities must not
// overtake that message.
func (s *Session) mayHaveHitLimit(req *Request, resp *Response) bool {
	holdsUpLower := s.r.cfg.StrictPriorities && s.Priority > 0
	if holdsUpLower && req.Bytes < responseBytesMax {
		return resp.Bytes > 0
	}
	return 2*resp.Bytes > req.Bytes
}

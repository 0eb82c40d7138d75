package api

import "github.com/twmb/franz-go/pkg/kmsg"

// writerTicks is for how many of the janitor's rounds a connection counts as a writer's.
const writerTicks = 5

// noteWriter notes a request that a client sends to a leader or coordinator that it remembers, and whose failure its caller would see.
func (c *conn) noteWriter(key kmsg.Key, now int64) {
	switch key {
	case kmsg.Produce, kmsg.OffsetCommit, kmsg.TxnOffsetCommit, kmsg.EndTxn:
		c.writerUntil.Store(now + writerTicks)
	}
}

// HasWriters reports whether a client that is still connected has produced or committed in the last seconds.
func (s *Server) HasWriters() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.mu.conns {
		if c.writerUntil.Load() > s.ticks.Load() {
			return true
		}
	}
	return false
}

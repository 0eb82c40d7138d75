package mq

import (
	"sync"
	"sync/atomic"
)

// batchCounts counts the batches that a client's producers have finished, by topic. It counts only from the first call
// of sum on, so that it costs a running client nothing. The zero value is ready for use.
type batchCounts struct {
	counting atomic.Bool

	mu      sync.Mutex
	byTopic map[string]int64
}

// add counts a batch that has its outcome.
func (b *batchCounts) add(topic string) {
	if !b.counting.Load() {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.byTopic[topic]++
}

// sum returns a number that grows with each batch for one of the topics.
func (b *batchCounts) sum(topics []string) (n int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.byTopic == nil {
		b.byTopic = map[string]int64{}
		b.counting.Store(true)
	}
	for _, topic := range topics {
		n += b.byTopic[topic]
	}
	return n
}

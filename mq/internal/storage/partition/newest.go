package partition

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
)

// newestBytesMax bounds a partition's copy of its newest batches.
const newestBytesMax = 2 << 10

// newestBatches is a copy of the small batches at a log's end. All readers that keep up want those, and each would
// search the files, read them and verify their checksums.
//
// cursorCache.mu guards the copy. It is dropped with the idle cursors: whenever batches are removed or rewritten, and
// at each call of Checkpoint. So only partitions with both a writer and a reader in the last seconds have one.
type newestBatches struct {
	wanted bool // a read has reached the log's end, so appends are copied
	bytes  []byte
	starts []batchStart // of the batches in bytes, and then of the next batch
}

type batchStart struct {
	offset int64
	at     int // in newestBatches.bytes
}

// add copies a batch. If it does not fit, or does not follow the others, it replaces them.
func (n *newestBatches) add(h *batch.Header, b []byte) {
	follows := len(n.starts) > 0 && n.starts[len(n.starts)-1].offset == h.BaseOffset
	if !follows || len(n.bytes)+len(b) > newestBytesMax {
		n.bytes = n.bytes[:0]
		n.starts = append(n.starts[:0], batchStart{offset: h.BaseOffset})
	}
	n.bytes = append(n.bytes, b...)
	n.starts = append(n.starts, batchStart{h.NextOffset(), len(n.bytes)})
}

// wantNewest makes addNewest keep batches from now on.
func (cache *cursorCache) wantNewest() {
	cache.mu.Lock()
	defer cache.mu.Unlock()
	cache.newest.wanted = !cache.closed
}

// addNewest copies the batches of an append, before the log's new end is published. It leaves out those of
// transactions, whose copy could outlast their entry in the list of aborted transactions.
func (cache *cursorCache) addNewest(headers []batch.Header, records []wal.Record) {
	cache.mu.Lock()
	defer cache.mu.Unlock()
	if !cache.newest.wanted {
		return
	}
	for i := range headers {
		if b := records[i].Payload; len(b) <= newestBytesMax && !headers[i].IsTransactional() {
			cache.newest.add(&headers[i], b)
		}
	}
}

// readNewest appends the batches from one offset to another, if it has exactly those and they fit into maxBytes.
func (cache *cursorCache) readNewest(dst []byte, from, upTo int64, maxBytes int) (_ []byte, ok bool) {
	cache.mu.Lock()
	defer cache.mu.Unlock()
	n := &cache.newest
	end := -1
	for _, start := range slices.Backward(n.starts) {
		switch {
		case start.offset == upTo:
			end = start.at
		case start.offset == from && end >= 0 && end-start.at <= maxBytes:
			return append(dst, n.bytes[start.at:end]...), true
		}
	}
	return dst, false
}

package queuehost

import (
	"context"
	"sync"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A queue that is declared or reset while a log is thinned may miss the finished records. But once it has read one, the
// record must stay, or a retry would find it missing and take it for finished. So:
//
//  1. Thinning holds new readers, asks the coordinators once more, swaps its copy in, and releases the readers.
//  2. A partition claims its state at the coordinator, waits while readers are held, and only then reads.
//
// Either the question of step 1 meets the claimed state, or the partition reads the thinned log.

// HoldNewReaders is for step 1. The caller has one hold at a time for a log, and must call release.
func (s *Service) HoldNewReaders(topic zklayout.ID, index int32) (release func()) {
	part := share.Part{Topic: topic, Index: index}
	s.readerHolds.begin(part)
	s.noteThinning(part)
	return func() {
		s.outdateSharedPages(part)
		s.recordIndexes.drop(func(key partitionKey) bool { return key.Part == part }) // they may count removed records
		s.readerHolds.end(part)
	}
}

// outdateSharedPages keeps new readers from finding removed records in a page that another group has read.
func (s *Service) outdateSharedPages(part share.Part) {
	log := s.cfg.Logs.Replica(part.Topic, part.Index)
	s.mu.Lock()
	defer s.mu.Unlock()
	for key, d := range s.mu.dispatchers {
		if key.log == log {
			d.sharesFrom.Store(s.cfg.Clock.Steady() + 1)
		}
	}
}

// readerHolds has the logs whose new readers wait. The zero value is empty.
type readerHolds struct {
	mu       sync.Mutex
	released map[share.Part]chan struct{}
}

func (h *readerHolds) begin(part share.Part) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.released == nil {
		h.released = map[share.Part]chan struct{}{}
	}
	h.released[part] = make(chan struct{})
}

func (h *readerHolds) end(part share.Part) {
	h.mu.Lock()
	defer h.mu.Unlock()
	close(h.released[part])
	delete(h.released, part)
}

// await is the wait of step 2. It returns false if ctx has ended first.
func (h *readerHolds) await(ctx context.Context, part share.Part) bool {
	h.mu.Lock()
	released := h.released[part]
	h.mu.Unlock()
	if released == nil {
		return true
	}
	select {
	case <-released:
		return true
	case <-ctx.Done():
		return false
	}
}

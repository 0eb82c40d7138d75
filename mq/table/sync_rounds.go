package table

import (
	"context"

	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/internal/base/wake"
)

// This file lets concurrent calls of Table.Sync share their requests.

// syncRound is one call of sync, which serves several calls of Table.Sync.
type syncRound struct {
	done      chan struct{}
	succeeded bool
}

// sharedSync is Table.Sync. Calls that arrive together share a round. None waits for a round that has already asked the
// broker: its ends may be too old, and waiting before the next round would double the latency.
func (s *store) sharedSync(ctx context.Context) error {
	if round := s.nextSync.Load(); round != nil {
		if wake.Wait(ctx, round.done) && round.succeeded {
			return nil
		}
		return s.sync(ctx, s.client.ListOffsets) // the round may have failed only because its caller has given up
	}

	round := &syncRound{done: make(chan struct{})}
	defer close(round.done)
	s.nextSync.Store(round)
	nowait.Gather() // lets the callers that are ready to run join
	s.nextSync.CompareAndSwap(round, nil)
	err := s.sync(ctx, s.client.ListOffsets)
	round.succeeded = err == nil
	return err
}

package partition

import (
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// liveState is what a log keeps in memory about its batches, shared by the code that appends, reads and compacts. The
// log end offset (leo) and the log start offset can be read without a lock. state has the rest: the leader epochs,
// producers, transactions and time index.
type liveState struct {
	leo, logStart atomic.Int64

	// mu guards the fields below, and is never held across I/O. Other types of this package use it too, for what has to
	// change in one step with the state: the pending syncs, the offsets that backups still read (pins), and the tokens
	// of transactions that are being verified (guards).
	//
	// Retention.raiseStart changes state under upkeepMu in place of changeMu. So changeMu alone is not enough to read
	// the state's start, epochs, time index or transactions.
	mu                 sync.Mutex
	state              *state // other writers hold logStore.changeMu too, so either lock is enough for the rest
	generation         uint64 // the log's generation, which each truncation or move raises
	abortedForgetCount uint64 // how often aborted transactions were forgotten
}

// position is an offset in one generation of the log. After a truncation, the same offset may hold another batch.
type position struct {
	gen    uint64
	offset int64
}

// inRange checks an offset to read from.
func (live *liveState) inRange(from int64) error {
	// The start is loaded first, so that it cannot lie above the end.
	start := live.logStart.Load()
	end := live.leo.Load()
	if from < start || from > end {
		return fmt.Errorf("%w: %d, log from %d to %d", ErrOffsetOutOfRange, from, start, end)
	}
	return nil
}

// aborted appends to dst the aborted transactions that overlap a range of offsets.
func (live *liveState) aborted(dst []batch.AbortedTxn, from, to int64) []batch.AbortedTxn {
	live.mu.Lock()
	defer live.mu.Unlock()
	return live.state.txns.appendAborted(dst, from, to)
}

// forgetCount changes whenever aborted transactions have left the state. A read of committed records compares it before
// and after, to know that the list of aborted transactions still covers the batches that it has read.
func (live *liveState) forgetCount() uint64 {
	live.mu.Lock()
	defer live.mu.Unlock()
	return live.abortedForgetCount
}

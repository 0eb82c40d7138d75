package limits

import (
	"container/list"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// outputGrace is how long a client may read nothing before it can be disconnected for the sake of others.
const outputGrace = 2 * time.Second

// ErrOutputFull is the reason for disconnecting a client whose output exceeds the OutputBudget.
var ErrOutputFull = errors.New("zk: client does not read what it is sent, and OutputBytesTotalMax is reached")

// OutputBudget bounds the memory of all replies and events that clients have not read. The reserved bytes never exceed
// Max. Connections reserve only for large buffers, so most never use the budget. The server reacts in three stages:
//
//  1. Above a quarter of Max, Tight is set. The server then reads no request from a client that holds a reservation.
//  2. Above half, large replies wait (Wait), and clients that have read nothing for outputGrace are disconnected, the
//     longest stalled first. Output that cannot wait, such as events, still gets its bytes (ForceReserve).
//  3. Above three quarters, clients are disconnected without that grace.
//
// Two wait queues take turns, so that a crowd of new clients does not hold up those that have read large replies
// before.
type OutputBudget struct {
	Max   int64
	Tight atomic.Bool

	mu           sync.Mutex
	used         int64
	evictedBytes int64        // the part of used that disconnected clients have yet to release
	waitingBytes int64        // the sum that the waiting replies need
	holders      list.List    // of *OutputAccount: the one without progress for the longest time first
	waiting      [2]list.List // of *outputWait, oldest first; at newClients and provenReaders
	turn         int          // the index in waiting of the queue that is served next
}

// The indexes of OutputBudget.waiting.
const newClients, provenReaders = 0, 1

// Client is the connection that an OutputAccount belongs to.
type Client interface {
	// MarkAlive keeps the client's session from expiring.
	MarkAlive()
	// HangUp ends the connection without blocking. The connection releases its bytes later.
	HangUp(why error)
}

// OutputAccount is one connection's reservation. OutputBudget.mu guards the unexported fields.
type OutputAccount struct {
	Client Client

	bytes        int64
	progressAt   time.Time     // when the client last read
	element      *list.Element // in OutputBudget.holders; nil if bytes is 0 or the client is evicted
	evicted      bool
	provenReader bool // the client has read a large output completely before
}

// outputWait is a reply that waits for budget.
type outputWait struct {
	account *OutputAccount
	bytes   int64
	queue   *list.List
	granted chan struct{} // closed when the bytes are reserved for the account
}

func (b *OutputBudget) reserveLocked(account *OutputAccount, n int64) {
	b.used += n
	account.bytes += n
	switch {
	case account.evicted:
		b.evictedBytes += n
	case account.element == nil:
		account.progressAt = time.Now()
		account.element = b.holders.PushBack(account)
	}
	b.Tight.Store(b.used > b.Max/4)
}

// fitsLocked reports whether a reply that can wait may have n bytes now. A reply above half of Max must be alone.
func (b *OutputBudget) fitsLocked(n int64) bool {
	return b.used+n <= b.Max/2 || (b.used == 0 && n <= b.Max)
}

// TryReserve reserves n bytes for account if they are free and no other client waits.
func (b *OutputBudget) TryReserve(account *OutputAccount, n int64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.waiting[newClients].Len()+b.waiting[provenReaders].Len() > 0 || !b.fitsLocked(n) {
		return false
	}
	b.reserveLocked(account, n)
	return true
}

// ForceReserve reserves n bytes for output that cannot wait. It returns false if that would exceed Max.
func (b *OutputBudget) ForceReserve(account *OutputAccount, n int64) bool {
	b.mu.Lock()
	ok := b.used+n <= b.Max
	if ok {
		b.reserveLocked(account, n)
	}
	overHalf := b.used > b.Max/2
	b.mu.Unlock()
	if overHalf {
		b.evictStalled()
	}
	return ok
}

// Release releases n bytes of account's budget after their output has been sent or lost.
func (b *OutputBudget) Release(account *OutputAccount, n int64) {
	if n == 0 {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.used -= n
	account.bytes -= n
	if account.evicted {
		b.evictedBytes -= n
	}
	if account.bytes == 0 && account.element != nil {
		b.holders.Remove(account.element)
		account.element = nil
	}
	b.progressLocked(account)
	b.Tight.Store(b.used > b.Max/4)
	b.grantLocked()
}

// Progress records that a client is reading. whole means that it has read a large output to the end.
func (b *OutputBudget) Progress(account *OutputAccount, whole bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	account.provenReader = account.provenReader || whole
	b.progressLocked(account)
}

func (b *OutputBudget) progressLocked(account *OutputAccount) {
	if account.element != nil {
		account.progressAt = time.Now()
		b.holders.MoveToBack(account.element)
	}
}

// grantLocked reserves for waiting replies, from the two queues in turn, until the next reply does not fit.
func (b *OutputBudget) grantLocked() {
	for {
		e := b.waiting[b.turn].Front()
		if e == nil {
			b.turn = 1 - b.turn
			e = b.waiting[b.turn].Front()
		}
		if e == nil || !b.fitsLocked(e.Value.(*outputWait).bytes) {
			return
		}
		w := b.waiting[b.turn].Remove(e).(*outputWait)
		b.turn = 1 - b.turn
		b.waitingBytes -= w.bytes
		b.reserveLocked(w.account, w.bytes)
		close(w.granted)
	}
}

// Wait blocks until it has reserved n bytes for account, or returns false if ctx ends first. n must not exceed Max. It
// keeps the client's session alive meanwhile, because the server is not reading the client's pings.
func (b *OutputBudget) Wait(ctx context.Context, account *OutputAccount, n int64) bool {
	w := &outputWait{account: account, bytes: n, granted: make(chan struct{})}
	b.mu.Lock()
	b.waitingBytes += n
	w.queue = &b.waiting[newClients]
	if account.provenReader {
		w.queue = &b.waiting[provenReaders]
	}
	place := w.queue.PushBack(w)
	b.grantLocked()
	b.mu.Unlock()

	for {
		untilRecheck := b.evictStalled()
		recheck := time.NewTimer(untilRecheck)
		select {
		case <-w.granted:
			recheck.Stop()
			return true
		case <-ctx.Done():
			recheck.Stop()
			b.cancelWait(w, place)
			return false
		case <-recheck.C:
			account.Client.MarkAlive()
		}
	}
}

// cancelWait ends a wait whose connection has ended.
func (b *OutputBudget) cancelWait(w *outputWait, place *list.Element) {
	b.mu.Lock()
	select {
	case <-w.granted:
		b.mu.Unlock()
		b.Release(w.account, w.bytes)
	default:
		defer b.mu.Unlock()
		w.queue.Remove(place)
		b.waitingBytes -= w.bytes
		b.grantLocked()
	}
}

// evictStalled disconnects stalled clients until the waiting replies fit. It returns the time until the next check.
func (b *OutputBudget) evictStalled() time.Duration {
	untilRecheck := outputGrace
	var gone []*OutputAccount
	now := time.Now()
	b.mu.Lock()
	for e := b.holders.Front(); e != nil; e = b.holders.Front() {
		heldByConnected := b.used - b.evictedBytes
		if heldByConnected+b.waitingBytes <= b.Max/2 {
			break
		}
		account := e.Value.(*OutputAccount)
		stalledFor := now.Sub(account.progressAt)
		graceApplies := heldByConnected <= b.Max/4*3
		if graceApplies && stalledFor < outputGrace {
			untilRecheck = outputGrace - stalledFor
			break
		}
		b.holders.Remove(e)
		account.element = nil
		account.evicted = true
		b.evictedBytes += account.bytes
		gone = append(gone, account)
	}
	b.mu.Unlock()
	for _, account := range gone {
		account.Client.HangUp(ErrOutputFull)
	}
	return untilRecheck
}

// Bytes returns the reserved bytes.
func (b *OutputBudget) Bytes() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used
}

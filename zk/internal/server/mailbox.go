package server

import (
	"context"
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// The loop is the goroutine that runs the server's part of Zab. Other goroutines reach it through a mailbox of events.

// A goroutine that has handled at most smallBatchMax events or requests writes their output to the socket itself. After
// more, it leaves that to the connection's writer goroutine, which can combine it with later output.
const smallBatchMax = 1

// eventKind is the type of an event. The comments name the fields that each kind sets.
type eventKind uint8

const (
	eventPeer        eventKind = iota + 1 // fromPeer
	eventClientHeard                      // nothing: sent by conn.MarkAlive
	eventSubmission                       // submission
	eventPersisted                        // write, err
	eventSnapshotted                      // zxid, err
	eventCall                             // call: anything else, on the loop's goroutine
)

// event is an input to the loop. Only the fields of its kind are set.
type event struct {
	kind       eventKind
	fromPeer   peer.Event
	submission *submission
	write      zab.WriteID
	zxid       zab.Zxid
	err        error
	call       func(*loop)
}

// submission is a request that only the leader can decide: a write or a sync. It stays in the server's table until its
// outcome is known, across elections too. A request that was certainly not proposed is submitted again
// (R7 in .github/IDS.md).
type submission struct {
	kind        peer.WorkKind // peer.WorkWrite, WorkSync or WorkReconfig
	seq         uint64        // set by the loop
	previousSeq uint64        // seq of the connection's previous write; 0: none
	session     int64
	txn         []byte // the encoded transaction; nil for a sync

	conn *conn      // the client's connection; may be nil
	op   *operation // a client's write, in conn's queue; nil if done is set
	done func(outcome)
}

// outcome is the result of a submission with a done function. The loop calls that function once; it must not block.
type outcome struct {
	code jute.Code
	zxid zab.Zxid
}

// mailbox is the loop's queue of events. push never blocks, because clients and peers have their own limits:
// outstanding requests, and bytes in flight.
type mailbox struct {
	mu     sync.Mutex
	events []event
	wake   chan struct{} // holds a token whenever events is not empty
}

func (m *mailbox) push(es ...event) {
	m.mu.Lock()
	first := len(m.events) == 0
	m.events = append(m.events, es...)
	m.mu.Unlock()
	if first {
		wake.Up(m.wake)
	}
}

// pushFromPeers is push for the events of the connections with peers.
func (m *mailbox) pushFromPeers(es []peer.Event) {
	m.mu.Lock()
	first := len(m.events) == 0
	for i := range es {
		m.events = append(m.events, event{kind: eventPeer, fromPeer: es[i]})
	}
	m.mu.Unlock()
	if first {
		wake.Up(m.wake)
	}
}

// take returns all events in exchange for an empty slice to fill next.
func (m *mailbox) take(empty []event) []event {
	m.mu.Lock()
	defer m.mu.Unlock()
	es := m.events
	m.events = empty
	return es
}

// onLoop runs f on the loop's goroutine and waits for it. It returns false if ctx ends or the server stops first.
func (s *Server) onLoop(ctx context.Context, f func(*loop)) bool {
	done := make(chan struct{})
	s.inbox.push(event{kind: eventCall, call: func(s *loop) {
		f(s)
		close(done)
	}})
	select {
	case <-done:
		return true
	case <-ctx.Done():
	case <-s.ctx.Done():
	}
	return false
}

// call has the loop run f. It does not wait.
func (m *mailbox) call(f func()) { m.push(event{kind: eventCall, call: func(*loop) { f() }}) }

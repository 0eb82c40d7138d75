package server

import (
	"context"
	"sync"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// fewAtATime is how many requests do not fill a batch: what they make is sent by
// who made it, by a system call if it must be. More are better sent by a goroutine
// that is woken for it, and until it runs there may be more still.
const fewAtATime = 1

// eventKind says what happened to a server.
type eventKind uint8

const (
	eventMessage     eventKind = iota + 1 // message
	eventUnreachable                      // peer
	eventHeard                            // peer
	eventClientHeard                      // nothing: see conn.hear
	eventWork                             // peer, work
	eventCard                             // peer, card
	eventSubmission                       // submission
	eventPersisted                        // write, err
	eventSnapshotted                      // zxid, err
	eventCall                             // call: anything else, on the loop's goroutine
)

// event is one thing that happened. Only the fields of its kind are set.
type event struct {
	kind       eventKind
	peer       zab.ServerID
	message    *zab.Message
	work       *peerWork
	card       *peerCard // nil: of a version that says nothing
	submission *submission
	write      zab.WriteID
	zxid       zab.Zxid
	err        error
	call       func(*loop)
}

// submission is something that only the leader can decide: a write or a
// sync. It stays in the server's table until its
// outcome is known, through elections too: what is certain not to have been
// proposed is submitted again (R7).
type submission struct {
	kind    workKind // workWrite or workSync
	seq     uint64   // set by the loop
	session int64
	txn     []byte // workWrite, workReconfig

	conn *conn      // a client's write: op is in its queue
	op   *operation //
	done func(outcome)
}

// outcome is what became of a request with a done function, which is called
// once, on the loop's goroutine, and must not wait.
type outcome struct {
	code jute.Code
	zxid zab.Zxid
}

// mailbox is the loop's queue of events. Producers that stand for the outside
// world are slowed by limits of their own (outstanding requests, what a peer may
// have in flight), so push never waits.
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
		select {
		case m.wake <- struct{}{}:
		default: // a token is there already
		}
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

// onLoop runs f on the loop's goroutine and waits for it; false if that did not
// happen before ctx ended or the server stopped.
func (s *Server) onLoop(ctx context.Context, f func(*loop)) bool {
	done := make(chan struct{})
	s.inbox.push(event{kind: eventCall, call: func(s *loop) { f(s); close(done) }})
	select {
	case <-done:
		return true
	case <-ctx.Done():
	case <-s.ctx.Done():
	}
	return false
}

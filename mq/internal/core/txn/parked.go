package txn

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A producer may send its next request while the coordinator still writes a record or the markers of its previous
// transaction. Kafka refuses such a request, and the client retries after a backoff. Here the request is "parked"
// instead, and handled as soon as that work is done.

// parkedWaitMax is how long a request waits for the previous transaction to end, in milliseconds. A client's retry
// backoff is much longer than the markers take.
const parkedWaitMax = 500

// parked is a waiting request. It is in two lists: its transactional id's, from which it is resumed, and that of all
// ids, from which it expires. Whichever comes first clears the token, and the other list drops the request later.
type parked struct {
	token    fsm.Token // identifies the request for its response
	deadline int64
	retry    func()              // handles the request again
	refuse   func(kerr.Code) any // builds the reply for an error code
}

// done reports whether the request was resumed or refused.
func (p *parked) done() bool { return p.token == fsm.NoToken }

// park holds a request until nothing is in progress for its transactional id, or for parkedWaitMax.
func (m *Transactions) park(e *entry, token fsm.Token, retry func(), refuse func(kerr.Code) any) {
	// Markers may be held up for days, and the expired requests must not pile up meanwhile.
	e.parked = slices.DeleteFunc(e.parked, (*parked).done)

	p := &parked{token: token, deadline: m.now + parkedWaitMax, retry: retry, refuse: refuse}
	e.parked = append(e.parked, p)
	m.parked = append(m.parked, p)
}

// unpark resumes a transactional id's requests after its record or markers are written, or fails them with the write's
// error code. If the first request starts another write, the others are parked again.
func (m *Transactions) unpark(e *entry, code kerr.Code) {
	waiting := e.parked
	e.parked = nil
	for _, p := range waiting {
		if code != kerr.None {
			m.refuseParked(p, code)
		} else if !p.done() {
			p.token = fsm.NoToken
			p.retry()
		}
	}
}

// expireParked fails the requests that have waited too long.
func (m *Transactions) expireParked() {
	for len(m.parked) > 0 && (m.parked[0].done() || m.now > m.parked[0].deadline) {
		m.refuseParked(m.parked[0], kerr.ConcurrentTransactions)
		m.parked[0] = nil
		m.parked = m.parked[1:]
	}
}

func (m *Transactions) refuseParked(p *parked, code kerr.Code) {
	if !p.done() {
		m.Respond(p.token, p.refuse(code))
		p.token = fsm.NoToken
	}
}

// Fail implements fsm.Machine.
func (m *Transactions) Fail(code kerr.Code) {
	m.Outbox.Fail(code)
	for _, p := range m.parked {
		m.refuseParked(p, code)
	}
	m.parked = nil
}

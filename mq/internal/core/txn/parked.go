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

// parked is a request that waits for a transaction to settle.
type parked struct {
	token    fsm.Token // 0 once the request was resumed or refused
	deadline int64
	retry    func()              // handles the request again
	refuse   func(kerr.Code) any // builds the reply for an error code
}

// park holds a request until nothing is in progress for its transactional id, or for parkedWaitMax.
func (m *Transactions) park(e *entry, token fsm.Token, again func(), refuse func(kerr.Code) any) {
	p := &parked{token, m.now + parkedWaitMax, again, refuse}
	e.parked = slices.DeleteFunc(e.parked, func(p *parked) bool { return p.token == 0 }) // markers may be held up for days
	e.parked, m.parked = append(e.parked, p), append(m.parked, p)
}

// unpark resumes the requests parked on a settled transaction; the first may park the others again. If the pending
// write failed, they get its error.
func (m *Transactions) unpark(e *entry, code kerr.Code) {
	waiting := e.parked
	e.parked = nil
	for _, p := range waiting {
		if code != kerr.None {
			m.refuseParked(p, code)
		} else if p.token != 0 {
			p.token = 0
			p.retry()
		}
	}
}

// expireParked fails the requests that have waited too long.
func (m *Transactions) expireParked() {
	for len(m.parked) > 0 && (m.parked[0].token == 0 || m.now > m.parked[0].deadline) {
		m.refuseParked(m.parked[0], kerr.ConcurrentTransactions)
		m.parked[0] = nil
		m.parked = m.parked[1:]
	}
}

func (m *Transactions) refuseParked(p *parked, code kerr.Code) {
	if p.token != 0 {
		m.Respond(p.token, p.refuse(code))
		p.token = 0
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

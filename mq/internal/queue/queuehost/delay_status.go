package queuehost

import (
	"sync"

	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A queue must remember a message id for as long as a delayed message may repeat it. So each mover, the goroutine that
// delivers the delayed messages of one log, publishes when its waiting messages were sent. Other goroutines read that
// in its moverStatus, through which they also hand it cancellations.
//
// Service.QueryNeeds collects those send times into a share.Needs. A staged message is a delayed message that was sent
// in a transaction. It is scheduled only once that transaction has committed.

// moverStatus is the part of a mover's state that QueryNeeds and Manage use.
type moverStatus struct {
	epoch         int32
	cancellations chan *cancelCall // the sender then wakes work
	work          *backend.Waiter

	mu sync.Mutex
	delay.SendTimes
	// The mover had read its log up to the offset indexed at the time indexedAt, which is 0 before its first pass.
	indexed, indexedAt int64
	// All messages that were due before the time delivered have been delivered. publishStatus next drops their send
	// times at pruneAt.
	delivered, pruneAt int64
}

// register makes the mover visible to QueryNeeds, until unregister is called.
func (m *mover) register(work *backend.Waiter) (unregister func()) {
	s := m.s
	s.mu.Lock()
	defer s.mu.Unlock()
	m.status = &moverStatus{epoch: m.epoch, cancellations: make(chan *cancelCall, 1), work: work, SendTimes: delay.SendTimes{}}
	// A late mover must not replace its successor.
	if last := s.mu.moverStatuses[m.log]; last == nil || last.epoch <= m.epoch {
		s.mu.moverStatuses[m.log] = m.status
	}
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.mu.moverStatuses[m.log] == m.status {
			delete(s.mu.moverStatuses, m.log)
		}
	}
}

// index passes a page of new messages to the schedule, the staging and the send times.
func (m *mover) index(page *share.Page) {
	m.Index(page)
	m.staging.Index(page)
	m.status.mu.Lock()
	defer m.status.mu.Unlock()
	m.status.Index(page)
	m.status.delivered = 0 // until the next publishStatus
}

// publishStatus tells QueryNeeds that the mover has indexed what its log had at a time.
func (m *mover) publishStatus(at int64) {
	status := m.status
	status.mu.Lock()
	defer status.mu.Unlock()
	status.indexed = m.Indexed()
	status.indexedAt = at
	status.delivered = delay.DeliveredBefore(m.Schedule, m.outbox)
	if staged, ok := m.staging.NextReadOffset(); ok { // the send times lack staged messages
		status.indexed = min(status.indexed, staged)
		status.indexedAt = min(at, m.staging.Since())
	}
	if at >= status.pruneAt { // a busy mover passes here for every message
		status.Delivered(status.delivered)
		status.pruneAt = at + trimPeriod
	}
}

// addDelayNeeds adds the send times of the messages that wait in one partition of delay.Topic, if this broker leads it.
func (s *Service) addDelayNeeds(index int32, topics []string, n *share.Needs) {
	log, code := s.cfg.Logs.Find(delay.Topic, index)
	s.mu.Lock()
	status := s.mu.moverStatuses[log]
	s.mu.Unlock()
	if code != kerr.None || status == nil {
		return
	}

	now := s.now()
	end := logEnd(log, status.epoch)
	status.mu.Lock()
	defer status.mu.Unlock()
	if end.Code != kerr.None || status.indexedAt == 0 {
		return
	}
	if status.indexed < end.Offset { // the unread messages may have been sent at any time since then
		now = status.indexedAt
	}

	status.Delivered(status.delivered)
	for _, topic := range topics {
		n.NoteWaiting(topic, status.Of(topic, now))
	}
	n.Covered[delay.Topic] = append(n.Covered[delay.Topic], index) // the result accounts for this partition
}

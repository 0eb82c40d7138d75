package receive

// Handle is the caller's side of a Lease or a Session. This package only passes it back.
type Handle interface{ String() string }

// EventKind says what the caller has to do about an Event.
type EventKind uint8

// The comment of each kind names the fields of the Event that are set.
const (
	// EventOpen asks for a connection for a new Session.
	EventOpen EventKind = iota
	// EventSend asks for the Session's next requests at once. The caller may take Now for the time.
	EventSend
	// EventWake asks for them soon. Verdicts that come meanwhile share the request.
	EventWake
	// EventWakeLater asks for them when After has passed.
	EventWakeLater
	// EventWakeHandler asks for a call of Next by one waiting handler, and EventWakeHandlers by all.
	EventWakeHandler
	EventWakeHandlers
	// EventWakeHandlersLater is EventWakeHandlers when After has passed. It replaces an earlier event of its kind.
	EventWakeHandlersLater
	// EventRefresh asks for new metadata about the topic of a Member.
	EventRefresh

	// The remaining kinds are about leases.

	// EventSettled says that the program is done with the Lease, or will never get it.
	EventSettled
	// EventLost says that the lock of the Lease is gone.
	EventLost
	// EventLeftUnsettled precedes EventLost if the loop of Messages has moved on, and nobody has settled the Lease.
	EventLeftUnsettled
	// EventCancelled says that somebody has cancelled the handed-out message of the Lease.
	EventCancelled
	// EventConfirmed says that the Outcome of the Lease stands. It comes only for one that is Awaited or Failed.
	EventConfirmed
	// EventUnconfirmed says that no broker has confirmed an Outcome. Err may be nil, and so may Lease unless the
	// Outcome is Awaited or Failed.
	EventUnconfirmed
)

// Event is something that the caller has to do or to know.
type Event struct {
	Kind       EventKind
	Session    *Session
	Lease      *Lease
	Now, After int64
	Member     int
	Outcome    Outcome
	Err        error
}

// NextEvent removes and returns the oldest event. The result is valid until the next call of any method.
func (r *Receiver) NextEvent() *Event {
	if r.eventsTaken == len(r.events) {
		clear(r.events) // they would keep messages in memory
		r.events = r.events[:0]
		r.eventsTaken = 0
		return nil
	}
	r.eventsTaken++
	return &r.events[r.eventsTaken-1]
}

func (r *Receiver) emit(e Event) { r.events = append(r.events, e) }

func (r *Receiver) wakeHandlers() { r.emit(Event{Kind: EventWakeHandlers}) }

func (s *Session) send() { s.r.emit(Event{Kind: EventSend, Session: s, Now: s.r.now}) }

func (s *Session) wake() { s.r.emit(Event{Kind: EventWake, Session: s}) }

func (m *member) wakeSessions() {
	for _, s := range m.sessions {
		s.wake()
	}
}

func (r *Receiver) wakeSessions() {
	for _, m := range r.members {
		m.wakeSessions()
	}
}

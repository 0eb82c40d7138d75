package peer

import "github.com/vivarium-go/vivarium/zk/internal/zab"

// EventKind says what has happened on the connections with a peer.
type EventKind uint8

// The kinds of events.
//
// The last two occur only with Config.Relocate, when servers start at other addresses than their stored configuration
// has. EventReached tells a moved server that the members know its new address. EventInvited tells a server that others
// have moved, and that it may join them.
const (
	EventMessage     EventKind = iota + 1 // Event.Message has arrived
	EventWork                             // Event.Work has arrived
	EventInfo                             // Event.Info has arrived
	EventUnreachable                      // a connection has ended or was refused, so messages may be lost
	EventProgress                         // a long transfer, such as a snapshot, has advanced
	EventReached                          // a member that has not moved has dialed this server at its new address
	EventInvited                          // a member has dialed from the new address that Config.Servers gives it
)

// Event is what a Transport tells its server. Only the fields that its kind names are set.
type Event struct {
	Kind    EventKind
	Peer    zab.ServerID // 0 with EventReached and EventInvited
	Message *zab.Message // a message of the Zab protocol
	Work    *Work        // a message outside Zab, such as a request that is forwarded to the leader
	Info    *Info        // describes the peer's history
}

func (t *Transport) deliver(e Event) { t.host.Deliver([]Event{e}) }

func (t *Transport) reportDown(id zab.ServerID) { t.deliver(Event{Kind: EventUnreachable, Peer: id}) }

func (t *Transport) reportProgress(id zab.ServerID) { t.deliver(Event{Kind: EventProgress, Peer: id}) }

// deliverInfo passes an Info to the loop.
func (t *Transport) deliverInfo(from zab.ServerID, info *Info) {
	t.deliver(Event{Kind: EventInfo, Peer: from, Info: info})
}

package relay

import (
	"encoding/binary"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A Hub is the broker's side of publish and subscribe without storage. Apply matches each published message against all
// subscriptions, and queues it for their members. Of the subscriptions in one group, only one gets it. The broker
// empties a member's queue with Take when it responds to that member. A full queue drops messages, and says so once.
//
// All traffic consists of Ops, whose fields depend on their Kind. In Subscribe, Meta is the group and Body the filter.
// A Publish with an ID other than 0 is a request, and a Reply names its requester's address in Peer. In Done, Peer is
// the error code.

// SubscriptionsMax bounds one member's subscriptions, and SubscriptionBytesMax the total size of their group names and
// filters.
const (
	SubscriptionsMax     = 4096
	SubscriptionBytesMax = 256 << 10
)

// Limits bounds the messages queued for a member.
type Limits struct {
	// BytesMax bounds each member's queue. Beyond BytesFree, a message also needs Reserve to grant it from a budget
	// that all members share. So a member that keeps up still gets its messages when others have exhausted that budget.
	BytesFree, BytesMax int
	Reserve             func(bytes int64) bool
}

// Hub has the members and subscriptions of one topic. It is not safe for concurrent use.
type Hub struct {
	limits  Limits
	members map[uint64]*Member
	groups  map[string]*group
	subs    []*subscription
	turn    uint64 // counts messages

	// These are scratch slices for one message or request.
	matchedGroups     []*group
	recipients, woken []*Member
}

// Member is one connection.
type Member struct {
	// Address is where the responses to its requests go.
	Address    uint64
	subs       map[uint64]*subscription
	subBytes   int
	outbox     Ops
	reserved   int64  // the bytes of outbox that Limits.Reserve has granted
	dropping   bool   // messages are dropped until the next Take
	matchedIDs []byte // ids of the subscriptions that get the current message
}

type subscription struct {
	member   *Member
	id       uint64
	group    *group // nil without one
	filter   share.Filter
	bytes    int
	lastTurn uint64 // the turn of its last message
	ended    bool
}

type group struct {
	name string
	size int
	next *subscription // gets the current message
}

// Rights holds the permissions of the client that sent a request.
type Rights struct {
	Refusals
	// Ask is the error code for a client that may not receive responses, and so may not send requests.
	Ask kerr.Code
	// Subscribe returns None if the client may subscribe in a group, or else the error code. The group may be empty.
	Subscribe func(group string) kerr.Code
}

// NewHub returns a hub without members.
func NewHub(limits Limits) *Hub {
	return &Hub{limits: limits, members: map[uint64]*Member{}, groups: map[string]*group{}}
}

// Join adds a member. The caller draws the address at random, so that a late response to a member of an earlier hub
// reaches no other.
func (h *Hub) Join(address uint64) *Member {
	m := &Member{Address: address, subs: map[uint64]*subscription{}}
	h.members[address] = m
	return m
}

// Leave removes a member, and returns the bytes that were reserved for it.
func (h *Hub) Leave(m *Member) int64 {
	delete(h.members, m.Address)
	for _, s := range m.subs {
		h.end(s)
	}
	h.removeEnded()
	return m.reserved
}

// Review ends the subscriptions for which a member no longer has the rights.
func (h *Hub) Review(m *Member, rights *Rights) {
	for _, s := range h.subs {
		if s.member != m {
			continue
		}
		name := ""
		if s.group != nil {
			name = s.group.name
		}
		if code := rights.Subscribe(name); code != kerr.None {
			h.end(s)
			m.queueResult(s.id, code)
		}
	}
	h.removeEnded()
}

// Apply carries out the operations of a request. It returns the members whose queues were empty and now have messages,
// in a slice that the next call reuses.
func (h *Hub) Apply(m *Member, ops Ops, rights *Rights) []*Member {
	clear(h.woken)
	h.woken = h.woken[:0]
	for op, ok := ops.Next(); ok; op, ok = ops.Next() {
		h.applyOne(m, op, rights)
	}
	return h.woken
}

func (h *Hub) applyOne(m *Member, op Op, rights *Rights) {
	switch op.Kind {
	case Publish:
		h.publishIfAllowed(m, op, rights)
	case Reply:
		if requester := h.members[op.Peer]; requester != nil && rights.Reply == kerr.None {
			h.enqueue(requester, Op{Kind: Reply, ID: op.ID, Body: op.Body})
		}
	case Subscribe:
		m.queueResult(op.ID, h.subscribe(m, op, rights))
	case Unsubscribe:
		if s := m.subs[op.ID]; s != nil {
			h.end(s)
			h.removeEnded()
		}
	case Flush:
		m.queueResult(op.ID, kerr.None)
	}
}

// publishIfAllowed reports a refusal only for a message that expects a reply. Others have no id to report it under.
func (h *Hub) publishIfAllowed(m *Member, op Op, rights *Rights) {
	expectsReply := op.ID != 0
	switch {
	case expectsReply && rights.Ask != kerr.None:
		m.queueResult(op.ID, rights.Ask)
	case rights.Publish == kerr.None:
		h.publish(m, op)
	case expectsReply:
		m.queueResult(op.ID, rights.Publish)
	}
}

func (h *Hub) subscribe(m *Member, op Op, rights *Rights) kerr.Code {
	bytes := len(op.Meta) + len(op.Body)
	if len(m.subs) == SubscriptionsMax || m.subBytes+bytes > SubscriptionBytesMax {
		return kerr.PolicyViolation
	}
	name := string(op.Meta)
	if code := rights.Subscribe(name); code != kerr.None {
		return code
	}

	filter, err := share.ParseFilter(string(op.Body))
	if err != nil || m.subs[op.ID] != nil {
		return kerr.InvalidRequest
	}
	s := &subscription{member: m, id: op.ID, filter: filter, bytes: bytes}
	if name != "" {
		if h.groups[name] == nil {
			h.groups[name] = &group{name: name}
		}
		s.group = h.groups[name]
		s.group.size++
	}
	h.subs = append(h.subs, s)
	m.subs[s.id] = s
	m.subBytes += bytes
	return kerr.None
}

// end ends a subscription. The caller calls removeEnded afterwards.
func (h *Hub) end(s *subscription) {
	s.ended = true
	s.member.subBytes -= s.bytes
	delete(s.member.subs, s.id)
	if s.group != nil {
		s.group.size--
		if s.group.size == 0 {
			delete(h.groups, s.group.name)
		}
	}
}

func (h *Hub) removeEnded() {
	h.subs = slices.DeleteFunc(h.subs, func(s *subscription) bool { return s.ended })
}

// publish sends a message once to each member that has subscriptions for it.
func (h *Hub) publish(from *Member, op Op) {
	record := Decode(op.Body)
	subject := share.SubjectOf(record.Headers)
	h.turn++
	for _, s := range h.subs {
		if !s.filter.Matches(subject, record.Headers) {
			continue
		}
		switch g := s.group; {
		case g == nil:
			h.addRecipient(s)
		case g.next == nil:
			g.next = s
			h.matchedGroups = append(h.matchedGroups, g)
		case s.before(g.next):
			g.next = s
		}
	}

	for _, g := range h.matchedGroups {
		h.addRecipient(g.next)
		g.next = nil
	}
	for _, m := range h.recipients {
		h.enqueue(m, Op{Kind: Deliver, ID: op.ID, Peer: from.Address, Meta: m.matchedIDs, Body: op.Body})
		m.matchedIDs = m.matchedIDs[:0]
	}
	if len(h.recipients) == 0 && op.ID != 0 {
		from.outbox.Add(Op{Kind: Unheard, ID: op.ID}) // tells the requester that no reply will come
	}

	clear(h.recipients)
	h.matchedGroups = h.matchedGroups[:0]
	h.recipients = h.recipients[:0]
}

// before orders the subscriptions of a group: they take turns, and one whose messages are being dropped comes last.
func (s *subscription) before(t *subscription) bool {
	if s.member.dropping != t.member.dropping {
		return t.member.dropping
	}
	return s.lastTurn < t.lastTurn
}

// addRecipient chooses a subscription for the current message.
func (h *Hub) addRecipient(s *subscription) {
	m := s.member
	if len(m.matchedIDs) == 0 {
		h.recipients = append(h.recipients, m)
	}
	s.lastTurn = h.turn
	m.matchedIDs = binary.AppendUvarint(m.matchedIDs, s.id)
}

// enqueue queues a message for a member. If the queue is full, it drops the message and queues one Lost instead.
func (h *Hub) enqueue(m *Member, op Op) {
	if !m.HasMail() {
		h.woken = append(h.woken, m)
	}
	if m.dropping {
		return
	}

	bytes := opBytes + len(op.Meta) + len(op.Body)
	switch total := len(m.outbox) + bytes; {
	case total <= h.limits.BytesFree:
		m.outbox.Add(op)
	case total <= h.limits.BytesMax && h.limits.Reserve(int64(bytes)):
		m.reserved += int64(bytes)
		m.outbox.Add(op)
	default:
		m.dropping = true
		m.outbox.Add(Op{Kind: Lost})
	}
}

// queueResult queues the result of one of the member's own operations. It ignores the limits, because the response to
// the current request delivers it.
func (m *Member) queueResult(id uint64, code kerr.Code) {
	m.outbox.Add(Op{Kind: Done, ID: id, Peer: uint64(code)})
}

// HasMail reports whether Take has something to return.
func (m *Member) HasMail() bool { return len(m.outbox) > 0 }

// Take returns the operations that wait for a member, valid until the next call of the hub, and the bytes that were
// reserved for them.
func (h *Hub) Take(m *Member) (ops Ops, reserved int64) {
	ops, reserved = m.outbox, m.reserved
	m.outbox = ops[:0]
	m.reserved = 0
	m.dropping = false
	if cap(ops) > h.limits.BytesFree { // do not keep a buffer that the shared budget no longer counts
		m.outbox = nil
	}
	return ops, reserved
}

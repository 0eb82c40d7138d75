package relay

import (
	"encoding/binary"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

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
	chosen     []*group
	hit, woken []*Member
}

// Member is one connection.
type Member struct {
	// Address is where the responses to its requests go.
	Address  uint64
	subs     map[uint64]*subscription
	subBytes int
	mail     Ops
	reserved int64
	lost     bool   // messages are dropped until the next Take
	hits     []byte // ids of the subscriptions that get the current message
}

type subscription struct {
	member *Member
	id     uint64
	group  *group // nil without one
	filter share.Filter
	bytes  int
	served uint64 // the turn of its last message
	ended  bool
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
	h.sweep()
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
			m.done(s.id, code)
		}
	}
	h.sweep()
}

// Apply carries out the operations of a request. It returns the members whose queues were empty and now have messages,
// in a slice that the next call reuses.
func (h *Hub) Apply(m *Member, ops Ops, rights *Rights) []*Member {
	clear(h.woken)
	h.woken = h.woken[:0]
	for op, ok := ops.Next(); ok; op, ok = ops.Next() {
		switch {
		case op.Kind == Publish && op.ID != 0 && rights.Ask != kerr.None:
			m.done(op.ID, rights.Ask)
		case op.Kind == Publish && rights.Publish == kerr.None:
			h.publish(m, op)
		case op.Kind == Publish && op.ID != 0:
			m.done(op.ID, rights.Publish)
		case op.Kind == Reply && rights.Reply == kerr.None && h.members[op.Peer] != nil:
			h.post(h.members[op.Peer], Op{Kind: Reply, ID: op.ID, Body: op.Body})
		case op.Kind == Subscribe:
			m.done(op.ID, h.subscribe(m, op, rights))
		case op.Kind == Unsubscribe && m.subs[op.ID] != nil:
			h.end(m.subs[op.ID])
			h.sweep()
		case op.Kind == Flush:
			m.done(op.ID, kerr.None)
		}
	}
	return h.woken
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
	h.subs, m.subs[s.id], m.subBytes = append(h.subs, s), s, m.subBytes+bytes
	return kerr.None
}

// end ends a subscription. The caller sweeps afterwards.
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

func (h *Hub) sweep() {
	h.subs = slices.DeleteFunc(h.subs, func(s *subscription) bool { return s.ended })
}

// publish sends a message once to each member that has subscriptions for it.
func (h *Hub) publish(from *Member, op Op) {
	record := Decode(op.Body)
	subject := share.SubjectOf(record.Headers)
	h.turn++
	for _, s := range h.subs {
		switch g := s.group; {
		case !s.filter.Matches(subject, record.Headers):
		case g == nil:
			h.serve(s)
		case g.next == nil:
			g.next, h.chosen = s, append(h.chosen, g)
		case s.before(g.next):
			g.next = s
		}
	}

	for _, g := range h.chosen {
		h.serve(g.next)
		g.next = nil
	}
	for _, m := range h.hit {
		h.post(m, Op{Kind: Deliver, ID: op.ID, Peer: from.Address, Meta: m.hits, Body: op.Body})
		m.hits = m.hits[:0]
	}
	if len(h.hit) == 0 && op.ID != 0 {
		from.mail.Add(Op{Kind: Unheard, ID: op.ID})
	}

	clear(h.hit)
	h.chosen, h.hit = h.chosen[:0], h.hit[:0]
}

// before orders the subscriptions of a group: they take turns, and one whose messages are being dropped comes last.
func (s *subscription) before(t *subscription) bool {
	if s.member.lost != t.member.lost {
		return t.member.lost
	}
	return s.served < t.served
}

func (h *Hub) serve(s *subscription) {
	m := s.member
	if len(m.hits) == 0 {
		h.hit = append(h.hit, m)
	}
	s.served, m.hits = h.turn, binary.AppendUvarint(m.hits, s.id)
}

// post queues a message for a member. If the queue is full, it drops the message and queues one Lost instead.
func (h *Hub) post(m *Member, op Op) {
	if !m.HasMail() {
		h.woken = append(h.woken, m)
	}
	bytes := opBytes + len(op.Meta) + len(op.Body)
	switch total := len(m.mail) + bytes; {
	case m.lost:
	case total <= h.limits.BytesFree:
		m.mail.Add(op)
	case total <= h.limits.BytesMax && h.limits.Reserve(int64(bytes)):
		m.reserved += int64(bytes)
		m.mail.Add(op)
	default:
		m.lost = true
		m.mail.Add(Op{Kind: Lost})
	}
}

// done queues the result of one of the member's own operations. It ignores the limits, because the response to the
// current request delivers it.
func (m *Member) done(id uint64, code kerr.Code) {
	m.mail.Add(Op{Kind: Done, ID: id, Peer: uint64(code)})
}

// HasMail reports whether Take has something to return.
func (m *Member) HasMail() bool { return len(m.mail) > 0 }

// Take returns the operations that wait for a member, valid until the next call of the hub, and the bytes that were
// reserved for them.
func (h *Hub) Take(m *Member) (mail Ops, reserved int64) {
	mail, reserved = m.mail, m.reserved
	m.mail, m.reserved, m.lost = mail[:0], 0, false
	if cap(mail) > h.limits.BytesFree {
		m.mail = nil
	}
	return mail, reserved
}

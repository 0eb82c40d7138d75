package queuesim

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/relay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// relays is a relay.Hub whose clients request, reply, stall and lose connections. Each may have two subscriptions.
type relays struct {
	*world
	hub      *relay.Hub
	budget   int64
	clients  [4]client
	requests []*relayRequest
}

const (
	watcher   = iota // wants the subject eu
	responder        // wants all, in a group

	relayBudget = 600
)

type client struct {
	member     *relay.Member
	subscribed [2]bool
	stalled    int64 // until then
	woken      bool
	asked      []int // over this connection, by the id less 1
	owed       []int // to the watcher
}

type relayRequest struct {
	calm            bool
	workers         bool // there were some
	watchers        int
	worked, answers int
	unheard         bool
}

var allRights = &relay.Rights{Subscribe: func(string) kerr.Code { return kerr.None }}

func newRelays(w *world) *relays {
	h := &relays{world: w, budget: relayBudget}
	h.move()
	w.every(10*time.Millisecond, func() { h.act(&h.clients[w.rng.IntN(len(h.clients))]) })
	return h
}

// move replaces the hub, as a new leader does.
func (h *relays) move() {
	last := h.hub
	h.hub = relay.NewHub(relay.Limits{BytesFree: 200, BytesMax: 500, Reserve: func(bytes int64) bool {
		if bytes > h.budget {
			return false
		}
		h.budget -= bytes
		return true
	}})
	for i := range h.clients {
		h.reconnect(last, &h.clients[i])
	}
}

func (h *relays) disconnect() { h.reconnect(h.hub, &h.clients[h.rng.IntN(len(h.clients))]) }

func (h *relays) reconnect(from *relay.Hub, c *client) {
	if from != nil {
		h.budget += from.Leave(c.member)
	}
	*c = client{member: h.hub.Join(h.rng.Uint64())}
}

func (h *relays) act(c *client) {
	switch id := h.rng.IntN(2); {
	case h.now() < c.stalled || h.engine.Now() > faultPhase+5*time.Second:
	case h.drawFault(0.02):
		c.stalled = h.now() + h.rng.Int64N(1000)
	case !c.subscribed[id] && sim.Chance(h.rng, 0.3):
		c.subscribed[id] = true
		h.request(c, []relay.Op{{ID: watcher, Body: []byte(`{"subjects":["eu"]}`)}, {ID: responder, Meta: []byte("shop")}}[id])
	case h.drawFault(0.1):
		c.subscribed[id] = false
		h.request(c, relay.Op{Kind: relay.Unsubscribe, ID: uint64(id)})
	default:
		h.ask(c, []string{"eu", "us"}[id])
	}
}

func (h *relays) ask(c *client, subject string) {
	n, q := len(h.requests), &relayRequest{calm: h.engine.Now() > faultPhase+2*time.Second}
	for i := range h.clients {
		other := &h.clients[i]
		q.workers = q.workers || other.subscribed[responder]
		if other.subscribed[watcher] && subject == "eu" {
			other.owed, q.watchers = append(other.owed, n), q.watchers+1
		}
	}
	h.requests, c.asked = append(h.requests, q), append(c.asked, n)
	body := relay.Encode(new(batch.Builder), nil, binary.AppendUvarint(nil, uint64(n)), []batch.RecordHeader{{Key: share.HeaderSubject, Value: []byte(subject)}})
	h.request(c, relay.Op{Kind: relay.Publish, ID: uint64(len(c.asked)), Body: body})
	h.assert(q.unheard == (!q.workers && q.watchers == 0), "question %d: %+v", n, q)
}

// request sends an operation. As on a broker, other clients get their mail only if the hub has named them.
func (h *relays) request(c *client, op relay.Op) {
	var ops relay.Ops
	ops.Add(op)
	woken := h.hub.Apply(c.member, ops, allRights)
	for i := range h.clients {
		other := &h.clients[i]
		if other.woken = other.woken || slices.Contains(woken, other.member); other == c || (other.woken && h.now() >= other.stalled) {
			h.read(other)
		}
		h.assert(other.woken || !other.member.HasMail(), "a client is not woken")
	}
}

func (h *relays) read(c *client) {
	mail, reserved := h.hub.Take(c.member)
	h.assert(len(mail) <= 550, "%d bytes wait for a client", len(mail))
	h.budget, c.woken, mail = h.budget+reserved, false, slices.Clone(mail)
	for op, ok := mail.Next(); ok; op, ok = mail.Next() {
		n, _ := binary.Uvarint(relay.Decode(op.Body).Value)
		switch op.Kind {
		case relay.Deliver:
			for _, id := range op.Meta {
				h.answer(c, id, int(n), op)
			}
		case relay.Reply:
			h.assert(op.ID <= uint64(len(c.asked)) && c.asked[op.ID-1] == int(n), "the answer to question %d reaches another asker", n)
			h.requests[n].answers++
			h.engine.Mark("answered")
		case relay.Unheard:
			h.requests[c.asked[op.ID-1]].unheard = true
			h.engine.Mark("unheard")
		case relay.Lost:
			c.owed = nil
			h.engine.Mark("dropped")
		}
	}
	h.assert(len(c.owed) == 0, "a subscriber misses %v, and is not told", c.owed)
}

func (h *relays) answer(c *client, subscription byte, n int, op relay.Op) {
	q := h.requests[n]
	if subscription == responder {
		q.worked++
		h.assert(q.workers && q.worked == 1, "question %d: %+v", n, q)
	} else {
		h.assert(slices.Index(c.owed, n) == 0, "a subscriber gets %d, not %v", n, c.owed)
		if len(c.owed) > 0 {
			c.owed = c.owed[1:]
		}
	}
	hub := h.hub
	h.engine.After(sim.Exp(h.rng, 5*time.Millisecond), func() {
		h.request(c, relay.Op{Kind: relay.Reply, ID: op.ID, Peer: op.Peer, Body: op.Body})
		if hub != h.hub {
			h.engine.Mark("late answer")
		}
	})
}

func (h *relays) final() {
	for n, q := range h.requests {
		want := q.watchers
		if q.workers {
			want++
		}
		h.assert(q.answers == want || (q.answers < want && !q.calm), "question %d: %+v", n, q)
	}
	h.assert(h.budget == relayBudget, "%d bytes stay reserved", relayBudget-h.budget)
	h.engine.Count("questions", uint64(len(h.requests)))
}

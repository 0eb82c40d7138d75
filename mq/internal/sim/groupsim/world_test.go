package groupsim

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/clocksim"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

const (
	name      = "g" // of the group and of its topic
	session   = 2 * time.Second
	rebalance = 6 * time.Second
)

// topic is the only one, at one moment.
type topic struct{ partitions int32 }

var topicID = zklayout.ID{1}

func (t topic) Topic(n string) (zklayout.ID, int, bool) { return topicID, int(t.partitions), n == name }
func (t topic) TopicNames() []string                    { return []string{name} }

// world is everything that a seed simulates.
type world struct {
	e   *sim.Engine
	r   *rand.Rand
	err error

	// What the seed has drawn: no faults at all; classic members keep their partitions while they join; how often
	// writes fail; the members' client id and host.
	gentle, cooperative bool
	failing             float64
	padding             string
	// What holds at the moment: no faults; no new members; the protocol of new members.
	calm, ending, modern bool

	calendar fsm.Calendar // of the coordinator's machine
	topic    topic
	m        *consumergroup.Groups
	listed   consumergroup.Listed // the group when it was last looked at
	log      []fsm.Record
	queue    []fsm.Write // in flight to the log
	token    fsm.Token
	replies  map[fsm.Token]func(any)

	clients []*client // alive, oldest first
	ids     int
	// committed is the greatest offset whose commit was acknowledged, delivered the one after the last record that any
	// member got.
	committed, delivered map[int32]int64
}

func newWorld(e *sim.Engine) *world {
	w := &world{e: e, r: e.Rand("world"), replies: map[fsm.Token]func(any){}, committed: map[int32]int64{}, delivered: map[int32]int64{}}
	w.gentle, w.cooperative, w.failing = sim.Chance(w.r, 0.25), sim.Chance(w.r, 0.5), sim.LogUniform(w.r, 0.005, 0.2)
	w.calm, w.topic.partitions = w.gentle, 1+w.r.Int32N(8)
	if sim.Chance(w.r, 0.2) {
		w.padding = strings.Repeat("c", 32767) // a group takes several writes, as a large one does
	}
	w.elect()
	w.tick()
	w.stepClock(e.Rand("clock"))
	return w
}

func (w *world) failf(format string, args ...any) {
	if w.err == nil {
		w.err = fmt.Errorf(format, args...)
	}
}

// now is the time in milliseconds.
func (w *world) now() int64 { return 1_800_000_000_000 + w.e.Now().Milliseconds() }

func (w *world) newID() string { w.ids++; return fmt.Sprint("m", w.ids) }

// strikes draws whether a fault happens.
func (w *world) strikes(p float64) bool { return !w.calm && sim.Chance(w.r, p) }

func (w *world) tick() {
	w.m.Tick(w.now())
	w.act()
	w.e.After(50*time.Millisecond, w.tick)
}

// stepClock sets the coordinator's wall clock, now and from time to time. That is no fault: it must cost no session.
func (w *world) stepClock(r *rand.Rand) {
	lead := clocksim.DrawError(w.e, r).Milliseconds()
	w.calendar = fsm.Calendar{DateLead: lead, SafeLead: min(lead, 0)}
	w.m.SetCalendar(w.calendar)
	w.e.After(sim.Exp(r, 8*time.Second), func() { w.stepClock(r) })
}

func (w *world) grow() {
	w.topic.partitions++
	w.m.SetTopics(w.topic)
}

// elect replaces the coordinator. The next one finds the first few of the writes that were in flight.
func (w *world) elect() {
	kept := w.r.IntN(len(w.queue) + 1)
	w.e.Tracef("another coordinator finds %d of %d writes", kept, len(w.queue))
	for _, write := range w.queue[:kept] {
		w.log = append(w.log, write.Records...)
	}
	if w.m != nil {
		w.m.Fail(kerr.NotCoordinator)
		w.act()
	}
	if len(w.replies) > 0 {
		w.failf("%d requests are never answered", len(w.replies))
	}
	w.queue = nil
	if sim.Chance(w.r, 0.5) {
		w.e.Mark("compacted")
		w.compact()
	}
	w.m = consumergroup.NewGroups(consumergroup.Config{SessionTimeout: session.Milliseconds(), HeartbeatInterval: 1000}, classicgroup.Config{})
	for i, r := range w.log {
		if err := w.m.Load(int64(i), r.Key, r.Value); err != nil {
			w.failf("%v", err)
		}
	}
	w.m.SetCalendar(w.calendar)
	w.m.Tick(w.now())
	w.m.SetTopics(w.topic)
	w.act()
}

// compact leaves the last record of each key, unless that is a tombstone.
func (w *world) compact() {
	last := map[string]int{}
	for i, r := range w.log {
		last[string(r.Key)] = i
	}
	left := w.log[:0]
	for i, r := range w.log {
		if last[string(r.Key)] == i && r.Value != nil {
			left = append(left, r)
		}
	}
	w.log = left
}

// act does what the coordinator wants.
func (w *world) act() {
	m := w.m
	for rd, ok := m.Ready(); ok; rd, ok = m.Ready() {
		w.queue = append(w.queue, rd.Writes...)
		for range rd.Writes {
			w.e.After(sim.Exp(w.r, 10*time.Millisecond), func() {
				if w.m == m {
					w.write()
				}
			})
		}
		for _, r := range rd.Replies {
			w.replies[r.Token](r.Value)
			delete(w.replies, r.Token)
		}
		w.watch()
	}
}

// write appends the oldest write, or refuses it.
func (w *world) write() {
	write, offset, code := w.queue[0], len(w.log), kerr.None
	w.queue = w.queue[1:]
	if w.strikes(w.failing) {
		code = kerr.CoordinatorNotAvailable
		w.e.Mark("write failed")
		w.electSoon(0.1)
	} else {
		w.log = append(w.log, write.Records...)
	}
	w.e.Tracef("write %x of %d records: %d", write.ID, len(write.Records), code)
	w.m.Written(write.ID, int64(offset), code)
	w.act()
}

// electSoon may replace the coordinator when that does most harm.
func (w *world) electSoon(p float64) {
	if w.strikes(p) {
		w.e.After(sim.Exp(w.r, 30*time.Millisecond), w.elect)
	}
}

// watch takes note of moves between the protocols.
func (w *world) watch() {
	for _, l := range w.m.List() {
		was := w.listed
		w.listed = l
		if l.Type == was.Type || was.State == "Empty" || was.State == "" {
			continue
		}
		w.e.Tracef("%v becomes %v", was, l)
		w.electSoon(0.3)
		switch {
		case l.Type == "classic":
			w.e.Mark("downgraded")
		case was.State == "Stable":
			w.e.Mark("upgraded")
		default:
			w.e.Mark("upgraded in a rebalance")
		}
	}
}

// ask passes a request to the coordinator.
func (w *world) ask(request func(fsm.Token), reply func(any)) {
	w.token++
	w.replies[w.token] = reply
	request(w.token)
	w.act()
}

// answer sends a response that the coordinator gives at once.
func (w *world) answer(t fsm.Token, reply any) {
	w.replies[t](reply)
	delete(w.replies, t)
}

// call sends a client's request and calls done with the response. If either is lost the client takes its next turn
// instead.
func call[R any](c *client, request func(fsm.Token), done func(R)) {
	w := c.w
	travel := func(arrive func()) {
		if w.strikes(0.01) {
			c.after(300*time.Millisecond, c.turn)
		} else {
			c.after(sim.Exp(w.r, 3*time.Millisecond), arrive)
		}
	}
	c.sent = w.e.Now()
	travel(func() {
		w.ask(request, func(reply any) {
			travel(func() {
				if w.e.Tracing() {
					w.e.Tracef("%s in %d with %v: %T %v", c.id, c.epoch, c.positions, reply, reply)
				}
				done(reply.(R))
			})
		})
	})
}

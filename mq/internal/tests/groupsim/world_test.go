package groupsim

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/clocksim"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

const (
	name             = "g" // of the group and of its topic
	sessionTimeout   = 2 * time.Second
	rebalanceTimeout = 6 * time.Second
)

// topic is the only one, at one moment.
type topic struct{ partitions int32 }

var topicID = zklayout.ID{1}

func (t topic) Topic(n string) (zklayout.ID, int, bool) { return topicID, int(t.partitions), n == name }
func (t topic) TopicNames() []string                    { return []string{name} }

// world is everything that a seed simulates.
type world struct {
	engine *sim.Engine
	rng    *rand.Rand
	err    error

	// The seed draws these once. Cooperative classic members keep their partitions while they join. padding is the
	// members' client id and host.
	faultFree, cooperative bool
	writeFailureRate       float64
	padding                string
	// These change during a run. Once ending is set, no new member starts.
	faultsEnded, ending, spawnKIP848 bool

	calendar       fsm.Calendar // of the coordinator's machine
	topic          topic
	coordinator    *consumergroup.Groups
	listed         consumergroup.Listed // the group when it was last looked at
	log            []fsm.Record
	writesInFlight []fsm.Write // in flight to the log
	token          fsm.Token
	replies        map[fsm.Token]func(any)

	clients []*client // alive, oldest first
	ids     int
	// committed is the greatest offset whose commit was acknowledged, delivered the one after the last record that any
	// member got.
	committed, delivered map[int32]int64
}

func newWorld(e *sim.Engine) *world {
	w := &world{engine: e, rng: e.Rand("world"), replies: map[fsm.Token]func(any){}, committed: map[int32]int64{}, delivered: map[int32]int64{}}
	w.faultFree, w.cooperative, w.writeFailureRate = sim.Chance(w.rng, 0.25), sim.Chance(w.rng, 0.5), sim.LogUniform(w.rng, 0.005, 0.2)
	w.faultsEnded, w.topic.partitions = w.faultFree, 1+w.rng.Int32N(8)
	if sim.Chance(w.rng, 0.2) {
		w.padding = strings.Repeat("c", 32767) // a group takes several writes, as a large one does
	}
	w.replaceCoordinator()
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
func (w *world) now() int64 { return 1_800_000_000_000 + w.engine.Now().Milliseconds() }

func (w *world) newID() string { w.ids++; return fmt.Sprint("m", w.ids) }

// drawFault draws whether a fault happens.
func (w *world) drawFault(p float64) bool { return !w.faultsEnded && sim.Chance(w.rng, p) }

func (w *world) tick() {
	w.coordinator.Tick(w.now())
	w.drainCoordinator()
	w.engine.After(50*time.Millisecond, w.tick)
}

// stepClock sets the coordinator's wall clock, now and from time to time. That is no fault: it must cost no session.
func (w *world) stepClock(r *rand.Rand) {
	lead := clocksim.DrawError(w.engine, r).Milliseconds()
	w.calendar = fsm.Calendar{DateLead: lead, SafeLead: min(lead, 0)}
	w.coordinator.SetCalendar(w.calendar)
	w.engine.After(sim.Exp(r, 8*time.Second), func() { w.stepClock(r) })
}

func (w *world) addPartition() {
	w.topic.partitions++
	w.coordinator.SetTopics(w.topic)
}

// replaceCoordinator replaces the coordinator. The next one finds the first few of the writes that were in flight.
func (w *world) replaceCoordinator() {
	kept := w.rng.IntN(len(w.writesInFlight) + 1)
	w.engine.Tracef("another coordinator finds %d of %d writes", kept, len(w.writesInFlight))
	for _, write := range w.writesInFlight[:kept] {
		w.log = append(w.log, write.Records...)
	}
	if w.coordinator != nil {
		w.coordinator.Fail(kerr.NotCoordinator)
		w.drainCoordinator()
	}
	if len(w.replies) > 0 {
		w.failf("%d requests are never answered", len(w.replies))
	}
	w.writesInFlight = nil
	if sim.Chance(w.rng, 0.5) {
		w.engine.Mark("compacted")
		w.compact()
	}
	w.coordinator = consumergroup.NewGroups(consumergroup.Config{SessionTimeout: sessionTimeout.Milliseconds(), HeartbeatInterval: 1000}, classicgroup.Config{})
	for i, r := range w.log {
		if err := w.coordinator.Load(int64(i), r.Key, r.Value); err != nil {
			w.failf("%v", err)
		}
	}
	w.coordinator.SetCalendar(w.calendar)
	w.coordinator.Tick(w.now())
	w.coordinator.SetTopics(w.topic)
	w.drainCoordinator()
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

// drainCoordinator carries out the coordinator's writes and replies.
func (w *world) drainCoordinator() {
	m := w.coordinator
	for rd, ok := m.Ready(); ok; rd, ok = m.Ready() {
		w.writesInFlight = append(w.writesInFlight, rd.Writes...)
		for range rd.Writes {
			w.engine.After(sim.Exp(w.rng, 10*time.Millisecond), func() {
				if w.coordinator == m {
					w.write()
				}
			})
		}
		for _, r := range rd.Replies {
			w.replies[r.Token](r.Value)
			delete(w.replies, r.Token)
		}
		w.noteMigrations()
	}
}

// write appends the oldest write, or refuses it.
func (w *world) write() {
	write, offset, code := w.writesInFlight[0], len(w.log), kerr.None
	w.writesInFlight = w.writesInFlight[1:]
	if w.drawFault(w.writeFailureRate) {
		code = kerr.CoordinatorNotAvailable
		w.engine.Mark("write failed")
		w.maybeReplaceCoordinator(0.1)
	} else {
		w.log = append(w.log, write.Records...)
	}
	w.engine.Tracef("write %x of %d records: %d", write.ID, len(write.Records), code)
	w.coordinator.Written(write.ID, int64(offset), code)
	w.drainCoordinator()
}

// maybeReplaceCoordinator may replace the coordinator when that does most harm.
func (w *world) maybeReplaceCoordinator(p float64) {
	if w.drawFault(p) {
		w.engine.After(sim.Exp(w.rng, 30*time.Millisecond), w.replaceCoordinator)
	}
}

// noteMigrations takes note of moves between the protocols.
func (w *world) noteMigrations() {
	for _, l := range w.coordinator.List() {
		was := w.listed
		w.listed = l
		if l.Type == was.Type || was.State == "Empty" || was.State == "" {
			continue
		}
		w.engine.Tracef("%v becomes %v", was, l)
		w.maybeReplaceCoordinator(0.3)
		switch {
		case l.Type == "classic":
			w.engine.Mark("downgraded")
		case was.State == "Stable":
			w.engine.Mark("upgraded")
		default:
			w.engine.Mark("upgraded in a rebalance")
		}
	}
}

// request passes a request to the coordinator.
func (w *world) request(request func(fsm.Token), reply func(any)) {
	w.token++
	w.replies[w.token] = reply
	request(w.token)
	w.drainCoordinator()
}

// respond sends a response that the coordinator gives at once.
func (w *world) respond(t fsm.Token, reply any) {
	w.replies[t](reply)
	delete(w.replies, t)
}

// call sends a client's request and calls done with the response. If either is lost the client takes its next step
// instead.
func call[R any](c *client, request func(fsm.Token), done func(R)) {
	w := c.w
	travel := func(arrive func()) {
		if w.drawFault(0.01) {
			c.after(300*time.Millisecond, c.step)
		} else {
			c.after(sim.Exp(w.rng, 3*time.Millisecond), arrive)
		}
	}
	c.lastSentAt = w.engine.Now()
	travel(func() {
		w.request(request, func(reply any) {
			travel(func() {
				if w.engine.Tracing() {
					w.engine.Tracef("%s in %d with %v: %T %v", c.id, c.epoch, c.positions, reply, reply)
				}
				done(reply.(R))
			})
		})
	})
}

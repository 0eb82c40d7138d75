package queuesim

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// drawLimits returns limits under which rewrites are frequent, or do not occur.
func drawLimits(rng *rand.Rand) delay.Limits {
	limits := delay.Limits{Spans: 8, SlackBytes: 6000, RewriteAge: 24 * 3_600_000, SliceBytes: 1 + rng.Int64N(1000)}
	if sim.Chance(rng, 0.6) {
		limits.RewriteAge = 500 + rng.Int64N(1000)
		limits.SlackBytes <<= rng.IntN(6)
	}
	return limits
}

// delays is one partition of the topic of delayed messages.
type delays struct {
	*world
	limits      delay.Limits
	log         topic
	schedule    *delay.Schedule
	outbox      *delay.Outbox
	staging     delay.Staging
	open        map[int64]bool // offsets of messages whose transactions are open
	own, orders producers
	inRound     bool
	skew        int64
	levels      delay.Levels
	messages    map[string]*delayed
	names       *names
}

type delayed struct {
	due      int64
	reached  bool // the clock has shown due, since the message was sent
	arrivals int
	// uncommitted is set while its transaction is open, and for good if that is aborted.
	uncommitted bool
	// These are set once a cancellation for it is in the log.
	cancelled, hidden bool
	staged            bool
	version           *version // nil without a name
}

func newDelays(w *world) *delays {
	d := &delays{world: w, own: producers{}, orders: producers{}, messages: map[string]*delayed{}, open: map[int64]bool{}, names: newNames(w)}
	d.limits = drawLimits(w.engine.Rand("rewrite"))
	d.load()
	w.every(20*time.Millisecond, func() {
		if w.faultsEnded {
			return
		}
		name, wait := fmt.Sprint(len(d.messages)), w.rng.Int64N([]int64{1, 100, 1000, 1000, 8000}[w.rng.IntN(5)])
		d.messages[name] = &delayed{due: d.clock() + wait}
		d.put([]byte(name), wait, d.drawName(name, wait)...)
		if sim.Chance(w.rng, 0.2) {
			d.stageLast(d.messages[name])
		}
	})
	w.every(5*time.Millisecond, d.step)
	return d
}

func (d *delays) clock() int64 { return d.now() + d.skew }

func (d *delays) stepClock() {
	for _, m := range d.messages {
		m.reached = m.reached || m.due <= d.clock()
	}
	d.names.steps++
	before := d.skew
	if d.skew = []int64{-3_600_000, 0, 0, 300, 12_000, 3_600_000}[d.rng.IntN(6)]; d.skew < before {
		d.engine.Mark("clock set back")
		for _, m := range d.messages { // the step may shorten every wait by as much as it would lengthen it
			m.due -= before - d.skew
		}
	}
}

func (d *delays) put(name []byte, wait int64, more ...string) {
	d.log.add(d.clock(), name, nil, append(more, delay.HeaderTopic, "orders", delay.HeaderPartition, fmt.Sprint(d.rng.IntN(2)), delay.HeaderWait, fmt.Sprint(wait))...)
}

// stageLast makes the last record part of a transaction, which ends later.
func (d *delays) stageLast(m *delayed) {
	offset := int64(len(d.log) - 1)
	m.staged = true
	m.uncommitted, d.open[offset] = delay.Stage(&d.log[offset].Record), true
	d.engine.After(sim.Exp(d.rng, 100*time.Millisecond), func() {
		if m.uncommitted = sim.Chance(d.rng, 0.3); m.uncommitted {
			d.engine.Mark("staged aborted")
		}
		delete(d.open, offset)
	})
}

// adopt reads the staged messages as a reader of committed records would.
func (d *delays) adopt() {
	from, ok := d.staging.NextReadOffset()
	stable := slices.Min(slices.AppendSeq([]int64{int64(len(d.log))}, maps.Keys(d.open)))
	if !ok || from >= stable {
		return
	}
	g := d.log[:stable].page(d.rng, from)
	g.Records = slices.DeleteFunc(g.Records, func(r share.Record) bool {
		m := d.messages[string(r.Key)]
		return m != nil && m.uncommitted
	})
	if out := d.schedule.Cancellations.Uncancelled(d.staging.Adopt(nil, g)); len(out) > 0 {
		d.outbox.Add(d.clock(), out, nil)
		d.engine.Mark("adopted")
	}
}

// load replaces the leader by a new one, which loads its state from the log. It first deletes the records that the
// saved progress no longer needs.
func (d *delays) load() {
	var last delay.Plan
	var cancellations delay.Cancellations
	for i := range d.log {
		if p, ok := delay.PlanOf(&d.log[i].Record); ok {
			last = p
		} else if cancellation, ok := delay.CancellationOf(&d.log[i].Record); ok {
			cancellations.Add(&cancellation)
		}
	}
	whole := &share.Page{To: int64(len(d.log)), Records: d.log}
	d.staging = delay.Staging{}
	d.staging.Index(whole)
	start := last.Start()
	if staged, ok := d.staging.NextReadOffset(); ok {
		start = min(start, staged)
	}
	clear(d.log[:min(start, d.names.trimTo)])
	if last.At > 0 {
		d.engine.Mark("round resumed")
	}
	d.schedule, d.outbox, d.inRound = delay.New(d.limits, last.Progress), delay.NewOutbox(d.now(), share.FirstBatchID(d.rng.Uint64()), last.Pending), false
	d.schedule.Cancellations, d.levels = cancellations, delay.Levels{}
	d.schedule.Names.Index(whole)
}

// step takes one step of the goroutine that moves due messages to their topics, or replaces the leader.
func (d *delays) step() {
	switch lines := d.outbox.SendQueues(d.clock()); {
	case d.drawFault(0.005):
		d.load()
	case d.outbox.Unsaved:
		key, value := d.outbox.Plan(d.schedule.Progress).Encode()
		d.log.add(d.clock(), key, value)
		if key, value, ok := d.staging.Save(); ok {
			d.log.add(d.clock(), key, value)
		}
		d.outbox.Unsaved = false
	case len(lines) > 0:
		for _, l := range lines {
			l.Send(d.attempt)
		}
		d.outbox.Report(d.clock(), d.now(), lines)
	case d.inRound:
		var out []delay.Leaving
		for n := 1 + d.rng.IntN(8); n > 0 && d.inRound; n-- {
			var from int64
			if from, d.inRound = d.schedule.NextReadOffset(); d.inRound {
				out = d.schedule.Read(out, d.log.page(d.rng, from))
			}
		}
		d.outbox.Add(d.clock(), out, func(string) int { return 300 })
	default:
		indexed := d.schedule.Indexed()
		for g := d.log.page(d.rng, d.schedule.Indexed()); g != nil; g = d.log.page(d.rng, d.schedule.Indexed()) {
			d.schedule.Index(g)
			d.staging.Index(g)
		}
		if d.levels.Observe(d.skew, indexed, d.outbox.Plan(d.schedule.Progress).Start()) {
			d.schedule.Redate()
		}
		d.schedule.CheckDates(share.Date{Now: d.clock()})
		d.cancelReplaced()
		d.cancelSome()
		d.adopt()
		d.schedule.MoveInSlices(d.limits.SliceBytes%2 == 0)
		movedTo := d.schedule.MovedTo()
		d.inRound = d.schedule.BeginRound(d.clock())
		if d.schedule.MovedTo() > movedTo {
			d.engine.Mark("slice moved")
		}
	}
}

// attempt sends a pending batch. Both partitions that messages name are the same one.
func (d *delays) attempt(s *delay.PendingBatch) delay.Outcome {
	var records []share.Record
	for _, offset := range s.Offsets {
		records = append(records, d.log[offset])
		if d.log[offset].Raw == nil {
			d.assert(false, "offset %d was deleted before it had arrived", offset)
			return delay.Away
		}
	}
	if d.drawFault(0.03) {
		return []delay.Outcome{delay.Away, delay.Refused}[d.rng.IntN(2)]
	}
	if s.Topic == "" {
		return d.own.send(d.world, s.BatchID.Spec(0), len(records), func() {
			for _, r := range records {
				wait, _ := d.levels.Remaining(&r.Record, share.Date{Now: d.clock()}, d.skew)
				d.put(r.Key, max(wait, s.MinWait(d.clock())), append(d.skipHeaders(&r), d.nameHeaders(&r, s)...)...)
				if s.NotBefore == 0 {
					d.engine.Mark("moved")
					d.checkDueTime(&r, &d.log[len(d.log)-1])
				}
			}
		})
	}
	return d.orders.send(d.world, s.BatchID.Spec(s.Partition), len(records), func() {
		for _, r := range records {
			m := d.messages[string(r.Key)]
			m.arrivals++
			if m.version != nil {
				m.version.stepsToArrival = d.names.steps
			}
			d.checkCancelled(m, &r)
			d.assert(m.reached || d.clock() >= m.due, "message %s arrives %d ms early", r.Key, m.due-d.clock())
			d.assert(!m.uncommitted, "message %s arrives, and its transaction has not committed", r.Key)
			d.assert(m.arrivals == 1, "message %s arrives twice", r.Key)
		}
	})
}

// checkDueTime checks that a move under a steady clock has kept the due time of a message that still waits.
func (d *delays) checkDueTime(original, moved *share.Record) {
	before, after := delay.DueOf(&original.Record), delay.DueOf(&moved.Record)
	wasDue := min(before, delay.KeptDeadline(&original.Record)) <= d.clock()
	d.assert(before == after || wasDue || d.names.steps > 0, "a move makes message %s due %d ms later", moved.Key, after-before)
}

func (d *delays) final() {
	for i := range len(d.messages) {
		m := d.messages[fmt.Sprint(i)]
		d.assert(m.arrivals > 0 || m.uncommitted || m.cancelled || m.version != nil, "delayed message %d is lost", i)
	}
	d.checkNames()
	d.assert(min(d.schedule.WakeAt(d.clock()), d.outbox.WakeAt(d.clock())) == share.Never, "something still waits")
	d.engine.Count("delayed", uint64(len(d.messages)))
}

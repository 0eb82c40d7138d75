package queuesim

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/queue/delay"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

var limits = delay.Limits{Spans: 8, Slack: 50}

// delays is one partition of the topic of delayed messages.
type delays struct {
	*world
	log         topic
	s           *delay.Schedule
	outbox      *delay.Outbox
	staging     delay.Staging
	open        map[int64]bool // offsets of messages whose transactions are open
	own, orders producers
	inRound     bool
	skew        int64
	levels      delay.Levels
	messages    map[string]*delayed
}

type delayed struct {
	due      int64
	reached  bool // the clock has shown due, since the message was sent
	arrivals int
	// uncommitted is set while its transaction is open, and for good if that is aborted.
	uncommitted bool
	// These are set once a cancellation for it is in the log.
	cancelled, hidden bool
}

func newDelays(w *world) *delays {
	d := &delays{world: w, own: producers{}, orders: producers{}, messages: map[string]*delayed{}, open: map[int64]bool{}}
	d.load()
	w.every(20*time.Millisecond, func() {
		if w.calm {
			return
		}
		name, wait := fmt.Sprint(len(d.messages)), w.r.Int64N([]int64{1, 100, 1000, 1000, 8000}[w.r.IntN(5)])
		d.messages[name] = &delayed{due: d.clock() + wait}
		d.put([]byte(name), wait)
		if sim.Chance(w.r, 0.2) {
			d.stageLast(d.messages[name])
		}
	})
	w.every(5*time.Millisecond, d.step)
	return d
}

func (d *delays) clock() int64 { return d.now() + d.skew }

func (d *delays) jump() {
	for _, m := range d.messages {
		m.reached = m.reached || m.due <= d.clock()
	}
	before := d.skew
	if d.skew = []int64{-3_600_000, 0, 0, 300, 12_000, 3_600_000}[d.r.IntN(6)]; d.skew < before {
		d.e.Mark("clock set back")
		for _, m := range d.messages { // the step may shorten every wait by as much as it would lengthen it
			m.due -= before - d.skew
		}
	}
}

func (d *delays) put(name []byte, wait int64, more ...string) {
	d.log.add(d.clock(), name, nil, append(more, delay.HeaderTopic, "orders", delay.HeaderPartition, fmt.Sprint(d.r.IntN(2)), delay.HeaderWait, fmt.Sprint(wait))...)
}

// stageLast makes the last record part of a transaction, which ends later.
func (d *delays) stageLast(m *delayed) {
	offset := int64(len(d.log) - 1)
	m.uncommitted, d.open[offset] = delay.Stage(&d.log[offset].Record), true
	d.e.After(sim.Exp(d.r, 100*time.Millisecond), func() {
		if m.uncommitted = sim.Chance(d.r, 0.3); m.uncommitted {
			d.e.Mark("staged aborted")
		}
		delete(d.open, offset)
	})
}

// adopt reads the staged messages as a reader of committed records would.
func (d *delays) adopt() {
	from, ok := d.staging.Wants()
	stable := slices.Min(slices.AppendSeq([]int64{int64(len(d.log))}, maps.Keys(d.open)))
	if !ok || from >= stable {
		return
	}
	g := d.log[:stable].page(d.r, from)
	g.Records = slices.DeleteFunc(g.Records, func(r share.Record) bool {
		m := d.messages[string(r.Key)]
		return m != nil && m.uncommitted
	})
	if out := d.s.Cancellations.Uncancelled(d.staging.Adopt(nil, g)); len(out) > 0 {
		d.outbox.Add(d.clock(), out, nil)
		d.e.Mark("adopted")
	}
}

// load is a new leader. The log is trimmed as far as it may be.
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
	if staged, ok := d.staging.Wants(); ok {
		start = min(start, staged)
	}
	clear(d.log[:start])
	if last.At > 0 {
		d.e.Mark("round resumed")
	}
	d.s, d.outbox, d.inRound = delay.New(limits, last.Progress), delay.NewOutbox(d.clock(), share.FirstBatchID(d.r.Uint64()), last.Pending), false
	d.s.Cancellations, d.levels = cancellations, delay.Levels{}
}

// step does one thing that a mover does, and may be its last.
func (d *delays) step() {
	switch lines := d.outbox.SendQueues(d.clock()); {
	case d.mishap(0.005):
		d.load()
	case d.outbox.Unsaved:
		key, value := d.outbox.Plan(d.s.Progress).Encode()
		d.log.add(d.clock(), key, value)
		if key, value, ok := d.staging.Save(); ok {
			d.log.add(d.clock(), key, value)
		}
		d.outbox.Unsaved = false
	case len(lines) > 0:
		for _, l := range lines {
			l.Send(d.attempt)
		}
		d.outbox.Report(d.clock(), lines)
	case d.inRound:
		var out []delay.Leaving
		for n := 1 + d.r.IntN(8); n > 0 && d.inRound; n-- {
			var from int64
			if from, d.inRound = d.s.Wants(); d.inRound {
				out = d.s.Read(out, d.log.page(d.r, from))
			}
		}
		d.outbox.Add(d.clock(), out, func(string) int { return 300 })
	default:
		indexed := d.s.Indexed()
		for g := d.log.page(d.r, d.s.Indexed()); g != nil; g = d.log.page(d.r, d.s.Indexed()) {
			d.s.Index(g)
			d.staging.Index(g)
		}
		if d.levels.Observe(d.skew, indexed, d.outbox.Plan(d.s.Progress).Start()) {
			d.s.Redate()
		}
		d.s.Check(d.clock())
		d.cancelSome()
		d.adopt()
		d.inRound = d.s.Begin(d.clock())
	}
}

// attempt sends a pending batch. Both partitions that messages name are the same one.
func (d *delays) attempt(s *delay.PendingBatch) delay.Outcome {
	var records []share.Record
	for _, offset := range s.Offsets {
		records = append(records, d.log[offset])
		if d.log[offset].Raw == nil {
			d.want(false, "offset %d was deleted before it had arrived", offset)
			return delay.Away
		}
	}
	if d.mishap(0.03) {
		return []delay.Outcome{delay.Away, delay.Refused}[d.r.IntN(2)]
	}
	if s.Topic == "" {
		return d.own.send(d.world, s.BatchID.Spec(0), len(records), func() {
			for _, r := range records {
				d.put(r.Key, max(d.levels.Left(&r.Record, d.clock(), d.skew), s.Pause(d.clock())), d.skipHeaders(&r)...)
				if s.NotBefore == 0 {
					d.e.Mark("moved")
				}
			}
		})
	}
	return d.orders.send(d.world, s.BatchID.Spec(s.Partition), len(records), func() {
		for _, r := range records {
			m := d.messages[string(r.Key)]
			m.arrivals++
			d.checkCancelled(m, &r)
			d.want(m.reached || d.clock() >= m.due, "message %s arrives %d ms early", r.Key, m.due-d.clock())
			d.want(!m.uncommitted, "message %s arrives, and its transaction has not committed", r.Key)
			d.want(m.arrivals == 1, "message %s arrives twice", r.Key)
		}
	})
}

func (d *delays) final() {
	for i := range len(d.messages) {
		m := d.messages[fmt.Sprint(i)]
		d.want(m.arrivals > 0 || m.uncommitted || m.cancelled, "delayed message %d is lost", i)
	}
	d.want(min(d.s.WakeAt(d.clock()), d.outbox.WakeAt(d.clock())) == share.Never, "something still waits")
	d.e.Count("delayed", uint64(len(d.messages)))
}

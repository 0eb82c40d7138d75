package delay

import (
	"cmp"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/share"
)

// Times are in milliseconds.
const (
	// refusedWait is how much longer a message waits whose partition has not taken it.
	refusedWait = 1000
	// retryWait is the pause before a shipment is sent again.
	retryWait = 250
	// patience is how long a shipment that may have arrived keeps its ticket. It holds the log's start back meanwhile.
	patience = 60_000
)

const (
	// shipmentsMax bounds the shipments to partitions, and doubtedMax the messages that keep their tickets, so that a Plan fits into a batch.
	shipmentsMax = 4096
	doubtedMax   = 100_000
	// growthMax is how many bytes longer a record may be in its shipment.
	growthMax = 16
)

// Target is a partition as a message names it. The zero value is the log that the message waits in.
type Target struct {
	Topic     string
	Partition int32
}

// Shipment is one batch of messages that the Progress counts as having left.
type Shipment struct {
	Ticket share.Ticket
	Target
	// NotBefore is when messages that go back into the log are due at the earliest.
	NotBefore int64
	Offsets   []int64

	doubted   int64 // since when it may have arrived; 0: it has not
	inherited bool  // from an earlier leader
	ended     bool
}

// Outcome is what has become of an attempt to append a shipment.
type Outcome uint8

// All outcomes but the first two say that this attempt has appended nothing.
const (
	Arrived Outcome = iota
	Unknown
	Away    // the partition takes nothing just now
	Refused // it does not take this batch
	Fenced  // it has seen a later ticket
)

// Outbox has the shipments that are not known to have arrived. Its caller saves the Plan while it is Unsaved, sends the Lines, and reports on them, until neither is
// left. It is not safe for concurrent use.
type Outbox struct {
	shipments []*Shipment // those of one sender by ascending tickets
	next      share.Ticket
	triedAt   int64 // of the last failure
	// Unsaved is for the caller to clear.
	Unsaved bool
}

// NewOutbox continues with the shipments of a log's last Plan.
func NewOutbox(now int64, first share.Ticket, shipments []*Shipment) *Outbox {
	for _, s := range shipments {
		s.doubted, s.inherited = now, true
	}
	return &Outbox{shipments: shipments, next: first}
}

// Plan returns what is to be saved. All messages that have left by this progress have been added.
func (o *Outbox) Plan(p Progress) *Plan { return &Plan{p, o.shipments} }

func (o *Outbox) open(to Target, notBefore int64) *Shipment {
	s := &Shipment{Ticket: o.next, Target: to, NotBefore: notBefore}
	o.shipments, o.next = append(o.shipments, s), o.next+1
	return s
}

// Add makes shipments of messages, within the size of batch that their topics take. Those for a partition with a shipment in doubt go back into the log.
func (o *Outbox) Add(now int64, out []Leaving, bytesMax func(topic string) int) {
	type way struct {
		Target
		notBefore int64
	}
	type filling struct {
		*Shipment
		room int
	}
	stuck, open := map[Target]bool{}, map[way]filling{}
	for _, s := range o.shipments {
		stuck[s.Target] = true
	}
	slices.SortStableFunc(out, func(a, b Leaving) int { return cmp.Compare(a.Due, b.Due) })
	for _, l := range out {
		w, size := way{Target: Target{string(l.Topic), l.Partition}}, len(l.Raw)+growthMax
		if l.Ripe && stuck[w.Target] {
			w = way{notBefore: now + refusedWait}
		} else if !l.Ripe || len(o.shipments) >= shipmentsMax {
			w = way{}
		}
		f := open[w]
		if f.room < size {
			if f = (filling{o.open(w.Target, w.notBefore), MessageBytesMax}); w.Topic != "" {
				f.room = min(f.room, bytesMax(w.Topic)-batch.HeaderLen)
			}
		}
		f.Offsets, f.room = append(f.Offsets, l.Offset), f.room-size
		open[w] = f
	}
	o.Unsaved = true
}

// WakeAt is when the shipments in doubt are to be sent again.
func (o *Outbox) WakeAt(now int64) int64 {
	switch {
	case len(o.shipments) == 0:
		return share.Never
	case now < o.triedAt: // the clock was set back
		return now
	}
	return o.triedAt + retryWait
}

// Line is the shipments for one target. Different lines may be sent at the same time.
type Line struct {
	shipments []*Shipment
	arrived   int
	outcome   Outcome // of the next one
}

// Lines returns what is to be sent now.
func (o *Outbox) Lines(now int64) (lines []*Line) {
	byTarget, again := map[Target]*Line{}, now >= o.WakeAt(now)
	for _, s := range o.shipments {
		l := byTarget[s.Target]
		if l == nil {
			l = new(Line)
			if byTarget[s.Target] = l; again || s.doubted == 0 {
				lines = append(lines, l)
			}
		}
		l.shipments = append(l.shipments, s)
	}
	return lines
}

// Send appends one shipment after the other, up to the first that fails. Because every leader does so, a later ticket of an earlier leader shows that its
// earlier ones have arrived.
func (l *Line) Send(attempt func(*Shipment) Outcome) {
	for _, s := range l.shipments {
		if l.outcome = attempt(s); l.outcome != Arrived && (l.outcome != Fenced || !s.inherited) {
			return
		}
		l.arrived++
	}
}

// Report takes the lines that were sent. Messages that have certainly not arrived go back into the log, so that a partition that is away holds up no other.
func (o *Outbox) Report(now int64, lines []*Line) {
	doubted := 0
	for _, l := range lines {
		for i, s := range l.shipments {
			failed := i == l.arrived
			if failed && l.outcome == Fenced {
				o.next = o.next.Skip()
			} else if failed && s.doubted == 0 && (l.outcome == Unknown || s.Topic == "") {
				s.doubted = now
			}
			switch {
			case i < l.arrived:
			case s.Topic == "" && l.outcome != Fenced || s.doubted != 0 && now-s.doubted < patience && doubted < doubtedMax:
				o.triedAt, doubted = now, doubted+len(s.Offsets)
				continue
			default:
				o.takeBack(now, s.Offsets, failed && l.outcome == Refused)
			}
			s.ended, o.Unsaved = true, true
		}
	}
	o.shipments = slices.DeleteFunc(o.shipments, func(s *Shipment) bool { return s.ended })
}

func (o *Outbox) takeBack(now int64, offsets []int64, refused bool) {
	if refused { // it may be for the first message, which must not hold up the others for ever
		o.open(Target{}, now+11*refusedWait).Offsets, offsets = offsets[:1], offsets[1:]
	}
	if len(offsets) > 0 {
		o.open(Target{}, now+refusedWait).Offsets = offsets
	}
}

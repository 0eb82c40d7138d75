package delay

import (
	"cmp"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

// A leader may fail between appending a due message to its topic and recording that. The Outbox prevents both loss and
// duplicates: no batch is sent before it is saved with its batch id, by which the target deduplicates it.
//
//  1. Add packs messages into pending batches.
//  2. The caller saves the Plan.
//  3. SendQueue.Send appends each target's batches in order.
//  4. Report drops the batches that have arrived, keeps those in doubt, and returns the others to the log.

// Times are in milliseconds.
const (
	// refusedWait is the extra delay of a message that its partition did not accept.
	refusedWait = 1000
	// firstRefusedWait replaces refusedWait for the first message of a refused batch, which may have caused the
	// refusal.
	firstRefusedWait = 11 * refusedWait
	// retryWait is the pause before a pending batch is sent again.
	retryWait = 250
	// patience is how long a batch in doubt keeps its batch id. Meanwhile it holds back the log start offset.
	patience = 60_000
)

const (
	// pendingMax bounds the batches for target partitions, and doubtedMax the messages in doubt, so a Plan fits a
	// batch.
	pendingMax = 4096
	doubtedMax = 100_000
	// growthMax is the most bytes that a record grows by in a pending batch.
	growthMax = 16
)

// Target is a message's destination partition. The zero value is the log that the message waits in.
type Target struct {
	Topic     string
	Partition int32
}

// PendingBatch is one batch of messages that the Progress counts as having left.
type PendingBatch struct {
	BatchID share.BatchID
	Target
	// NotBefore is the earliest due time of messages that go back into the log.
	NotBefore int64
	Offsets   []int64

	doubted   int64 // since when the batch may have arrived; 0: it certainly has not
	inherited bool  // from an earlier leader
	ended     bool
}

// Outcome is the result of an attempt to append a pending batch.
type Outcome uint8

// All outcomes but the first two mean that this attempt appended nothing.
const (
	Arrived Outcome = iota
	Unknown
	Away    // the partition is unavailable
	Refused // the partition rejects this batch
	Fenced  // the partition has seen a later batch id
)

// Outbox holds the batches that are not known to have arrived. The caller saves the Plan while it is Unsaved, sends the
// SendQueues and calls Report, until nothing is left. It is not safe for concurrent use.
type Outbox struct {
	pending []*PendingBatch // each sender's batches are in batch id order
	next    share.BatchID
	triedAt int64 // of the last failure
	// Unsaved is set when the Plan has changed. The caller clears it after saving.
	Unsaved bool
}

// NewOutbox continues with the pending batches of a log's last Plan.
func NewOutbox(now int64, first share.BatchID, pending []*PendingBatch) *Outbox {
	for _, s := range pending {
		s.doubted, s.inherited = now, true
	}
	return &Outbox{pending: pending, next: first}
}

// Plan returns the plan to save. The caller has added all messages that p counts as having left.
func (o *Outbox) Plan(p Progress) *Plan { return &Plan{p, o.pending} }

func (o *Outbox) open(to Target, notBefore int64) *PendingBatch {
	s := &PendingBatch{BatchID: o.next, Target: to, NotBefore: notBefore}
	o.pending, o.next = append(o.pending, s), o.next+1
	return s
}

// Add packs messages into batches within their topics' size limits. Messages for a partition with a batch in doubt go
// back into the log.
func (o *Outbox) Add(now int64, out []Leaving, bytesMax func(topic string) int) {
	type way struct {
		Target
		notBefore int64
	}
	type filling struct {
		*PendingBatch
		free int
	}

	stuck, open := map[Target]bool{}, map[way]filling{}
	for _, s := range o.pending {
		stuck[s.Target] = true
	}
	slices.SortStableFunc(out, func(a, b Leaving) int { return cmp.Compare(a.Due, b.Due) })
	for _, l := range out {
		w, size := way{Target: Target{string(l.Topic), l.Partition}}, len(l.Raw)+l.Gain+growthMax
		if l.IsDue && stuck[w.Target] {
			w = way{notBefore: now + refusedWait}
		} else if !l.IsDue || len(o.pending) >= pendingMax {
			w = way{}
		}
		f := open[w]
		if f.free < size {
			f = (filling{o.open(w.Target, w.notBefore), MessageBytesMax})
			if w.Topic != "" {
				f.free = min(f.free, bytesMax(w.Topic)-batch.HeaderLen)
			}
		}
		f.Offsets, f.free = append(f.Offsets, l.Offset), f.free-size
		open[w] = f
	}
	o.Unsaved = true
}

// WakeAt is when the pending batches in doubt are to be sent again.
func (o *Outbox) WakeAt(now int64) int64 {
	switch {
	case len(o.pending) == 0:
		return share.Never
	case now < o.triedAt: // the clock was set back
		return now
	}
	return o.triedAt + retryWait
}

// SendQueue holds the pending batches for one target. Different queues may be sent concurrently.
type SendQueue struct {
	pending []*PendingBatch
	arrived int
	outcome Outcome // of the first batch that did not arrive
}

// SendQueues returns what is to be sent now.
func (o *Outbox) SendQueues(now int64) (queues []*SendQueue) {
	byTarget, again := map[Target]*SendQueue{}, now >= o.WakeAt(now)
	for _, s := range o.pending {
		l := byTarget[s.Target]
		if l == nil {
			l = new(SendQueue)
			byTarget[s.Target] = l
			if again || s.doubted == 0 {
				queues = append(queues, l)
			}
		}
		l.pending = append(l.pending, s)
	}
	return queues
}

// Send appends the batches in order, and stops at the first failure. Every leader does the same, so if an inherited
// batch is fenced by a later batch id, the batch has already arrived.
func (l *SendQueue) Send(attempt func(*PendingBatch) Outcome) {
	for _, s := range l.pending {
		if l.outcome = attempt(s); l.outcome != Arrived && (l.outcome != Fenced || !s.inherited) {
			return
		}
		l.arrived++
	}
}

// Report applies the outcomes of sent queues. Messages that certainly did not arrive go back into the log, so that an
// unavailable partition blocks no other.
func (o *Outbox) Report(now int64, queues []*SendQueue) {
	doubted := 0
	for _, l := range queues {
		for i, s := range l.pending {
			failed := i == l.arrived
			mustResend := l.outcome == Unknown || s.Topic == ""
			if failed && l.outcome == Fenced {
				o.next = o.next.Skip()
			} else if failed && s.doubted == 0 && mustResend {
				s.doubted = now
			}
			forOwnLog := s.Topic == "" && l.outcome != Fenced
			keepInDoubt := s.doubted != 0 && now-s.doubted < patience && doubted < doubtedMax
			switch {
			case i < l.arrived:
			case forOwnLog || keepInDoubt:
				o.triedAt, doubted = now, doubted+len(s.Offsets)
				continue
			default:
				o.takeBack(now, s.Offsets, failed && l.outcome == Refused)
			}
			s.ended, o.Unsaved = true, true
		}
	}
	o.pending = slices.DeleteFunc(o.pending, func(s *PendingBatch) bool { return s.ended })
}

func (o *Outbox) takeBack(now int64, offsets []int64, refused bool) {
	if refused { // the first message may be the cause, and must not block the others forever
		o.open(Target{}, now+firstRefusedWait).Offsets, offsets = offsets[:1], offsets[1:]
	}
	if len(offsets) > 0 {
		o.open(Target{}, now+refusedWait).Offsets = offsets
	}
}

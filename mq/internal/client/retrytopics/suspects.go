package retrytopics

import "github.com/vivarium-go/vivarium/mq/internal/core/share"

// Apache Kafka counts a delivery that ends without a verdict, whether the job has crashed its worker or has never
// reached a handler, as after a throttled fetch. Nothing lowers that count, and at its limit Kafka gives the record up.
// So a record with such deliveries takes a detour: a copy in the waiting topic replaces it, and starts a new count.
//
// The copy is a suspect. A receiver marks a suspect's offset before it runs the job. If the record is then redelivered,
// the mark tells a crash from a delivery that did not happen, and only crashes lead to a dead letter (R40).

const (
	// detourAt is the delivery of a record at which it is not run.
	detourAt = 3
	// A suspect's runs are final attempts from crashesToLastTry on, and crashesMax dead-letter it, as on our brokers.
	crashesToLastTry = 5
	crashesMax       = 7

	// ReturnsMax is how often a job is sent back after Kafka has given it up.
	ReturnsMax = 3
)

// suspectWaits are the least waits after share.CrashesToWait crashes, and after each further one.
var suspectWaits = [...]int64{5 * second, 30 * second, 120 * second, 600 * second, 1800 * second}

// SuspectWait returns the bounds of the random wait that parts the suspects of one crash.
func SuspectWait(crashes int32) (least, spread int64) {
	const spreadMin = 15 * second
	least = suspectWaits[min(max(int(crashes)-share.CrashesToWait, 0), len(suspectWaits)-1)]
	return least, max(least/2, spreadMin)
}

// Arrival is a record that is about to be handed out.
type Arrival struct {
	Origin
	// RecordDeliveries is the brokers' count.
	RecordDeliveries int32
	// Marked says that an earlier delivery of this record has reached a handler. It is known only of suspects.
	Marked bool
}

// PresumedMarked stands in for Marked at a suspect's redelivery, if the receiver may not store marks. It counts as late
// as it can: a job must not crash its workers for ever, and one that never ran should last as long as under Kafka.
func (a Arrival) PresumedMarked() bool {
	return a.RecordDeliveries >= detourAt || a.Crashes >= crashesToLastTry
}

// Admission is what becomes of an Arrival.
type Admission uint8

const (
	// Run hands the job out.
	Run Admission = iota
	// RunMarked marks the record first.
	RunMarked
	// RunLast is RunMarked for a final attempt, of which a client runs one at a time.
	RunLast
	// Detour replaces the record with a waiting copy.
	Detour
	// GiveUp dead-letters a job that keeps crashing its workers.
	GiveUp
	// Park replaces the record with a dead letter that a receiver sends back, since a crash would lose the job.
	Park
)

// Admit decides about a record, and returns the Origin for a copy of it.
func (p Policy) Admit(a Arrival) (Admission, Origin) {
	if !p.Waits {
		if p.SoleWriter && a.RecordDeliveries > p.RecordDeliveriesMax {
			return Park, a.Origin
		}
		return Run, a.Origin
	}

	next := a.Origin
	next.Crashes = max(a.Crashes, share.CrashesToWait)
	if a.Marked && p.CountsCrashes {
		next.Deliveries = a.Total(1)
		if p.DeliveriesMax > 0 && next.Deliveries >= p.DeliveriesMax {
			return GiveUp, next
		}
	} else if a.Marked {
		next.Crashes++
	}

	switch {
	case next.Crashes >= crashesMax:
		return GiveUp, next
	case a.Marked || a.RecordDeliveries >= detourAt:
		return Detour, next
	case a.Crashes >= crashesToLastTry:
		return RunLast, next
	case a.Crashes > 0:
		return RunMarked, next
	}
	return Run, next
}

package mq

import "github.com/vivarium-go/vivarium/mq/internal/protocol/batch"

// A receiver serves one kind of broker, vivarium's or Apache Kafka's, which it learns from its group's settings before
// it starts. This file has all that the receiver knows of the difference: an adapter for what it must do, and traits
// for what is only a value.

// receiverAdapter does the work that a kind of broker leaves to the receiver. Methods whose names end in Locked need
// the receiver's mutex; keepRecord, admit and replaceFailed run without it.
type receiverAdapter interface {
	// A message passes these three in order.

	// keepRecord sees a new lease with its record. The record is a value, since a pointer would escape to the heap.
	keepRecord(l *lease, record batch.Record)
	// admit reports whether a handler gets a message that the core has handed out. Otherwise it has settled the message.
	admit(l *lease) bool
	// replaceFailed takes over lease.settle for a failure, or returns false if the brokers need only the verdict.
	replaceFailed(l *lease, failure error, result chan<- error) bool

	// start starts the adapter's goroutines, which end with the receiver.
	start()
	// noteDeliveriesMax takes the group's limit of deliveries, and returns the limit for a job.
	noteDeliveriesMax(ofGroup int) (ofJob int)
	// watchLocked runs at each tick.
	watchLocked(now int64)
	// redeclareLocked runs when the metadata of the receiver's topics has changed.
	redeclareLocked()
}

var (
	_ receiverAdapter = vivariumAdapter{}
	_ receiverAdapter = (*apacheReceiver)(nil)
)

// brokerTraits describes a receiver's brokers. It does not change.
type brokerTraits struct {
	extended            bool // they know vivarium's tagged fields: they report their time, and let locks be reclaimed
	uncountedReleases   bool // a message can be released without using up a delivery
	dropsFailedRequests bool // a failed request with a deadline leaves no dead letter
	needsThreeBrokers   bool // by default, a smaller cluster cannot run a share group
	throttlingDrops     bool // a message can be lost if its fetches keep being throttled

	adapterGivesUp   bool // the adapter decides which delivery is a job's last, whatever the brokers count
	adapterScreens   bool // admit, and not lease.beginLocked, expires a message and starts its time limit
	readsRetries     bool // each priority has a second member, which reads its retry topic
	makesRetryTopics bool // the adapter creates a retry topic that is missing

	failureCure string // for the warning that a message keeps failing
}

// chooseBrokers sets the adapter and the traits of a receiver that has not started yet.
func (r *receiver) chooseBrokers() error {
	if r.group.vivarium() {
		r.adapter = vivariumAdapter{}
		r.brokers = vivariumTraits
		return nil
	}

	a, err := newApacheReceiver(r, r.group)
	if err != nil {
		return err
	}
	r.adapter = a
	r.brokers = a.traits()
	return nil
}

var vivariumTraits = brokerTraits{
	extended: true, uncountedReleases: true, dropsFailedRequests: true,
	failureCure: "fix the cause, or cancel the message; Queue.Retrying lists all failing messages",
}

func (a *apacheReceiver) traits() brokerTraits {
	screens := !a.r.cfg.bare
	return brokerTraits{
		needsThreeBrokers: true,
		throttlingDrops:   !screens || a.soleWriter, // otherwise the sweeper sends the message back from Kafka's dead letter
		adapterGivesUp:    true,
		adapterScreens:    screens,
		readsRetries:      a.access.receives,
		makesRetryTopics:  a.access.adds,
		failureCure:       "fix the cause, or let the handler return mq.Reject",
	}
}

// vivariumAdapter has nothing to do, since vivarium's brokers delay retries, find suspects and write dead letters.
type vivariumAdapter struct{}

func (vivariumAdapter) keepRecord(*lease, batch.Record)                {}
func (vivariumAdapter) admit(*lease) bool                              { return true }
func (vivariumAdapter) replaceFailed(*lease, error, chan<- error) bool { return false }
func (vivariumAdapter) start()                                         {}
func (vivariumAdapter) noteDeliveriesMax(ofGroup int) int              { return ofGroup }
func (vivariumAdapter) watchLocked(int64)                              {}
func (vivariumAdapter) redeclareLocked()                               {}

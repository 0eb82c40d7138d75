package txn

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file handles a transactional producer's requests: Init gives it a producer id and epoch, Join adds partitions,
// and End commits or aborts. Three rules explain most of the cases:
//
//   - A request with an outdated id or epoch comes from a replaced producer (a zombie), and is fenced.
//   - The retry of a request that has itself raised the epoch, and whose response was lost, is not fenced.
//   - Epochs have 16 bits. After LastEpoch the producer gets a new id, with epoch 0.
//
// While a record or the markers of the transactional id are being written, Init and Join are parked: they wait, and are
// handled again.

// Init is an InitProducerId request: a producer takes over a transactional id, or resumes after an error.
type Init struct {
	ID      string
	Timeout int64 // milliseconds
	// Producer and Epoch are those of a resuming producer, and None for a new one.
	Producer int64
	Epoch    int16
	// Fresh is a producer id never used before.
	Fresh int64
	// InProcess says that the producer runs in the coordinator's process.
	InProcess bool
}

// Granted is the reply to Init and End: the id and epoch that the producer continues with.
type Granted struct {
	Code     kerr.Code
	Producer int64
	Epoch    int16
}

// refused returns a Granted that carries only an error.
func refused(code kerr.Code) Granted { return Granted{code, None, None} }

// Init replies with Granted. An ongoing transaction is aborted first.
func (m *Transactions) Init(now int64, token fsm.Token, r Init) {
	m.now = now
	if r.Timeout <= 0 || r.Timeout > m.cfg.TimeoutMax {
		m.Respond(token, refused(kerr.InvalidTransactionTimeout))
		return
	}

	e := m.byID[r.ID]
	switch {
	case e != nil:
	case len(r.ID) > idBytesMax:
		m.Respond(token, refused(kerr.InvalidRequest))
		return
	case len(m.all) >= m.cfg.IDsMax:
		m.Respond(token, refused(kerr.PolicyViolation))
		return
	default:
		e = m.add(Transaction{ID: r.ID, Producer: r.Fresh, Epoch: None, PreviousProducer: None, NextProducer: None, PreviousEpoch: None, Start: None, Updated: m.Date(now)})
	}

	again := func() { m.Init(m.now, token, r) }
	refuse := func(code kerr.Code) any { return refused(code) }
	zombie := r.Epoch != None && (r.Producer != e.Producer || r.Epoch != e.Epoch)
	switch {
	case e.stateInFlight != nil:
		m.park(e, token, again, refuse)
	case !e.mayBeOwner(r.Producer, r.Epoch):
		m.Respond(token, refused(kerr.ProducerFenced))
	case e.State == Ongoing && zombie: // a zombie must not abort its successor's work
		m.Respond(token, refused(kerr.ProducerFenced))
	case e.State == Ongoing && r.Epoch != None: // the producer resumes after an error (KIP-360), and must not fence itself
		m.abortForProducer(e)
		m.park(e, token, again, refuse)
	case e.State == Ongoing:
		m.fence(e)
		m.park(e, token, again, refuse)
	case e.State.awaitsMarkers():
		m.park(e, token, again, refuse)
	default:
		next, ok := e.successor(r)
		if !ok {
			m.Respond(token, refused(kerr.ProducerFenced))
			return
		}
		e.inOtherProcess = !r.InProcess
		next.Timeout, next.Updated = r.Timeout, m.Date(now)
		m.grant(e, next, token, Granted{kerr.None, next.Producer, next.Epoch})
	}
}

// mayBeOwner reports whether a producer's id and epoch may be those of the current owner. A new producer has neither.
func (t *Transaction) mayBeOwner(producer int64, epoch int16) bool {
	overflowed := producer == t.PreviousProducer && epoch >= LastEpoch
	unassigned := epoch == None || t.Epoch == None
	return unassigned || producer == t.Producer || overflowed || t.resumedAfterExpiry(producer, epoch)
}

// resumedAfterExpiry reports whether the transactional id had expired, and the last change was that the producer with
// this id and epoch got a new id.
func (t *Transaction) resumedAfterExpiry(producer int64, epoch int16) bool {
	return t.Epoch == 0 && epoch != None && producer == t.PreviousProducer && epoch == t.PreviousEpoch
}

// successor returns the transaction for the next producer, or for a resuming one; false if another has taken over.
func (t *Transaction) successor(r Init) (Transaction, bool) {
	next := *t
	next.State = Empty
	next.Start = None
	next.Partitions = nil
	next.PreviousEpoch = r.Epoch
	if t.resumedAfterExpiry(r.Producer, r.Epoch) { // the response to the first attempt was lost
		return next, true
	}

	switch {
	case t.Epoch == None:
		next.PreviousProducer = r.Producer
		next.Epoch = 0
	case t.Epoch >= LastEpoch && (r.Epoch == None || r.Epoch == t.Epoch), t.awaitsNewID(r.Epoch):
		next.PreviousProducer = t.Producer
		next.Producer = r.Fresh
		next.Epoch = 0
	case r.Epoch == None || r.Epoch == t.Epoch:
		next.Epoch = t.Epoch + 1
	case r.Epoch == t.PreviousEpoch: // the response to the first attempt was lost
	default:
		return next, false
	}
	return next, true
}

// awaitsNewID reports whether the coordinator aborted a transaction in the highest epoch on behalf of its producer,
// which has not yet been given its next id. A fenced producer has no PreviousEpoch.
func (t *Transaction) awaitsNewID(epoch int16) bool {
	exhausted := t.Epoch > LastEpoch && t.NextProducer == None
	return exhausted && t.PreviousEpoch == LastEpoch && epoch == LastEpoch
}

// Join is an AddPartitionsToTxn request. The first one starts the transaction.
type Join struct {
	ID         string
	Producer   int64
	Epoch      int16
	Partitions []Partition
	// Bumps means that the producer gets a new epoch at the end of each transaction.
	Bumps bool
}

// Join replies with a kerr.Code.
func (m *Transactions) Join(now int64, token fsm.Token, r Join) {
	m.now = now
	e := m.byID[r.ID]
	code := kerr.InvalidProducerIDMapping
	if e != nil {
		code = e.admits(r.Producer, r.Epoch)
	}

	if e != nil && (e.stateInFlight != nil || code == kerr.ConcurrentTransactions) { // the next state decides, and the producer may already know it
		m.park(e, token, func() { m.Join(m.now, token, r) }, func(code kerr.Code) any { return code })
		return
	}
	if code != kerr.None || (e.State == Ongoing && !slices.ContainsFunc(r.Partitions, func(p Partition) bool { return !e.hasPartition(p) })) {
		m.Respond(token, code)
		return
	}

	next := e.Transaction
	if next.State != Ongoing {
		next.State, next.Start, next.Partitions, next.PreviousEpoch = Ongoing, m.Date(now), nil, None
		e.began = now
	}
	next = next.withPartitions(r.Partitions)
	next.Updated = m.Date(now)
	next.Bumps = r.Bumps
	m.transition(e, next, token, func(code kerr.Code) any { return code })
}

// admits checks whether a producer may add partitions now.
func (t *Transaction) admits(producer int64, epoch int16) kerr.Code {
	switch {
	case t.isForNextTxn(producer, epoch):
		return kerr.ConcurrentTransactions
	case t.Producer != producer:
		return kerr.InvalidProducerIDMapping
	case t.Epoch != epoch || !isGrantable(epoch):
		return kerr.ProducerFenced
	}
	return kerr.None
}

// isGrantable reports whether an epoch is one that producers are given.
func isGrantable(epoch int16) bool { return epoch >= 0 && epoch <= LastEpoch }

// isForNextTxn reports whether a request is for the transaction after this one, whose markers are still in flight. The
// producer already knows its next id and epoch.
func (t *Transaction) isForNextTxn(producer int64, epoch int16) bool {
	if t.NextProducer != None {
		return t.State.awaitsMarkers() && producer == t.NextProducer && epoch == 0
	}
	return t.State.awaitsMarkers() && producer == t.Producer && epoch == t.Epoch
}

// Verify returns, for each partition, whether it takes part in the producer's transaction.
func (m *Transactions) Verify(r Join) []kerr.Code {
	codes := make([]kerr.Code, len(r.Partitions))
	e := m.byID[r.ID]
	code := kerr.InvalidProducerIDMapping
	if e != nil {
		code = e.admits(r.Producer, r.Epoch)
	}
	for i, p := range r.Partitions {
		codes[i] = code
		if code == kerr.None && !e.hasPartition(p) {
			codes[i] = kerr.TransactionAbortable
		}
	}
	return codes
}

// End is an EndTxn request.
type End struct {
	ID       string
	Producer int64
	Epoch    int16
	Commit   bool
	// Bumps means that the producer takes a new epoch from the response; Fresh is an unused id, for when epochs run
	// out.
	Bumps bool
	Fresh int64
}

// End replies with Granted, once the outcome is decided.
func (m *Transactions) End(now int64, token fsm.Token, r End) {
	m.now = now
	e := m.byID[r.ID]
	if e == nil {
		m.Respond(token, refused(kerr.InvalidProducerIDMapping))
		return
	}
	code, alreadyEnded := e.mayEnd(r)
	if code != kerr.None {
		m.Respond(token, refused(code))
		return
	}

	next := e.Transaction
	switch {
	case alreadyEnded && e.awaitsNewID(r.Epoch):
		next.PreviousProducer, next.Producer, next.Epoch, next.Updated = e.Producer, r.Fresh, 0, m.Date(now)
		m.grant(e, next, token, Granted{kerr.None, r.Fresh, 0})
		return
	case alreadyEnded:
		m.Respond(token, Granted{kerr.None, e.Producer, e.Epoch})
		return
	}

	// Take Bumps from this request, not from the earlier Join: partitions refuse a marker that claims an epoch bump
	// which did not happen.
	next.State, next.Updated, next.Bumps = PrepareAbort, m.Date(now), r.Bumps
	if r.Commit {
		next.State = PrepareCommit
	}
	if len(next.Partitions) == 0 {
		next.Start = m.Date(now)
	}

	after := Granted{kerr.None, next.Producer, next.Epoch}
	if r.Bumps {
		next.PreviousEpoch = e.Epoch
		next.Epoch++
		after.Epoch = next.Epoch
		if e.Epoch >= LastEpoch {
			next.NextProducer = r.Fresh
			after.Producer = r.Fresh
			after.Epoch = 0
		}
	}
	m.grant(e, next, token, after)
}

// grant moves a transaction to next, and replies with after once that is replicated.
func (m *Transactions) grant(e *entry, next Transaction, token fsm.Token, after Granted) {
	m.transition(e, next, token, func(code kerr.Code) any {
		if code != kerr.None {
			return refused(code)
		}
		return after
	})
}

// mayEnd checks whether a transaction can end as requested, or already has, in which case the request is a retry.
func (e *entry) mayEnd(r End) (code kerr.Code, alreadyEnded bool) {
	// A retry carries the id and epoch from before its first attempt, which bumped the epoch or replaced the id.
	oneEpochBehind := e.Producer == r.Producer && e.Epoch == r.Epoch+1
	mayContinue := r.Epoch < LastEpoch || e.NextProducer != None || e.awaitsNewID(r.Epoch)
	bumped := r.Bumps && oneEpochBehind && mayContinue
	oneIDBehind := e.PreviousProducer == r.Producer && r.Epoch == LastEpoch && e.Epoch == 0
	overflowed := r.Bumps && oneIDBehind
	repeated := e.Bumps && (bumped || overflowed)
	decided := e.State != Empty && e.State != Ongoing

	switch {
	case r.Bumps && (e.stateInFlight != nil || e.isForNextTxn(r.Producer, r.Epoch)): // checked first: the producer may already know the next state
		return kerr.ConcurrentTransactions, false
	case e.Producer != r.Producer && !overflowed:
		return kerr.InvalidProducerIDMapping, false
	case !isGrantable(r.Epoch), e.Epoch != r.Epoch && !(decided && repeated):
		return kerr.ProducerFenced, false
	case e.stateInFlight != nil:
		return kerr.ConcurrentTransactions, false
	}

	sameOutcome := r.Commit == (e.State == PrepareCommit || e.State == CompleteCommit)
	sameDecision := decided && sameOutcome
	switch {
	case e.State == Ongoing:
		return kerr.None, false
	case e.State.awaitsMarkers() && sameOutcome:
		return kerr.ConcurrentTransactions, false
	case e.State.awaitsMarkers():
		return kerr.InvalidTxnState, false
	case sameDecision && (repeated || !r.Bumps):
		return kerr.None, true
	case r.Bumps && !r.Commit && !repeated: // an empty transaction still ends its epoch
		return kerr.None, false
	}
	return kerr.InvalidTxnState, false
}

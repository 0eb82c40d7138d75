package txn

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file handles a transactional producer's requests: Init gives it a producer id and epoch, Join adds partitions,
// and End commits or aborts. Init raises the epoch. So does each End of a producer that "bumps" (KIP-890).
//
// A request with an outdated id or epoch comes from a replaced producer (a zombie), and is fenced. The exception is the
// retry of a request that has itself raised the epoch, and whose response was lost. A Transaction keeps PreviousEpoch
// and PreviousProducer to recognize those.
//
// LastEpoch is the highest epoch that is granted. After it the producer gets a new id, with epoch 0. But the markers
// of its last transaction need the old id, so the stored epoch may first rise to LastEpoch+1. Two fields of the
// Transaction then tell what happened. None is -1, for no id or no epoch, whereas kerr.None means no error.
//
//	the transaction was ended by         PreviousEpoch  NextProducer  the producer gets its new id
//	a bumping producer's End (decide)    LastEpoch      the new id    from that End
//	an abort on the producer's behalf    LastEpoch      None          from its next Init or End (awaitsNewID)
//	an abort that fences the producer    None           None          never: it is a zombie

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

func refused(code kerr.Code) Granted { return Granted{code, None, None} }

// Init replies with Granted to the request that token identifies. An ongoing transaction is aborted first. While a new
// state or the markers of the transactional id are being written, the request is parked, to be handled again later.
func (m *Transactions) Init(now int64, token fsm.Token, r Init) {
	m.now = now
	if r.Timeout <= 0 || r.Timeout > m.cfg.TimeoutMax {
		m.Respond(token, refused(kerr.InvalidTransactionTimeout))
		return
	}

	e, code := m.findOrAdd(r)
	if code != kerr.None {
		m.Respond(token, refused(code))
		return
	}

	again := func() { m.Init(m.now, token, r) }
	refuse := func(code kerr.Code) any { return refused(code) }
	// A mismatch proves a zombie only during a transaction. Otherwise it may be a retry, which e.successor finds out.
	zombie := r.Epoch != None && (r.Producer != e.Producer || r.Epoch != e.Epoch)
	switch {
	case e.stateInFlight != nil: // a new state is being written to the log
		m.park(e, token, again, refuse)
	case !e.mayBeOwner(r.Producer, r.Epoch):
		m.Respond(token, refused(kerr.ProducerFenced))
	case e.State == Ongoing && zombie: // a zombie must not abort the present producer's work
		m.Respond(token, refused(kerr.ProducerFenced))
	case e.State == Ongoing && r.Epoch != None: // the producer resumes after an error (KIP-360), and must not fence itself
		m.abortForProducer(e)
		m.park(e, token, again, refuse)
	case e.State == Ongoing: // a new producer takes over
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
		next.Timeout = r.Timeout
		next.Updated = m.Date(now) // now is monotonic; Date converts it to the wall clock
		m.grant(e, next, token, Granted{kerr.None, next.Producer, next.Epoch})
	}
}

// findOrAdd returns the entry of a request's transactional id, which embeds its last replicated Transaction. A new
// entry has a producer id, but no epoch yet.
func (m *Transactions) findOrAdd(r Init) (*entry, kerr.Code) {
	if e := m.byID[r.ID]; e != nil {
		return e, kerr.None
	}
	if len(r.ID) > idBytesMax {
		return nil, kerr.InvalidRequest
	}
	if len(m.all) >= m.cfg.IDsMax {
		return nil, kerr.PolicyViolation
	}
	return m.add(Transaction{
		ID: r.ID, Producer: r.Fresh, Updated: m.Date(m.now),
		Epoch: None, PreviousProducer: None, NextProducer: None, PreviousEpoch: None, Start: None,
	}), kerr.None
}

// mayBeOwner checks the producer id of an Init. It must be the current id, or the previous one in the retry of a
// request that has replaced it. There is nothing to check if the producer or the transactional id is new.
func (t *Transaction) mayBeOwner(producer int64, epoch int16) bool {
	overflowed := producer == t.PreviousProducer && epoch >= LastEpoch
	unassigned := epoch == None || t.Epoch == None
	return unassigned || producer == t.Producer || overflowed || t.resumedAfterExpiry(producer, epoch)
}

// resumedAfterExpiry recognizes the retry of an Init that found its transactional id expired. The first attempt created
// the id again with a new producer id, and stored the request's id and epoch as the previous ones.
func (t *Transaction) resumedAfterExpiry(producer int64, epoch int16) bool {
	return t.Epoch == 0 && epoch != None && producer == t.PreviousProducer && epoch == t.PreviousEpoch
}

// successor returns the state after an Init, with the id and epoch to grant. It returns false for a zombie.
func (t *Transaction) successor(r Init) (Transaction, bool) {
	next := *t
	next.State = Empty
	next.Start = None
	next.Partitions = nil
	next.PreviousEpoch = r.Epoch
	if t.resumedAfterExpiry(r.Producer, r.Epoch) { // the response to the first attempt was lost
		return next, true
	}

	newOrCurrent := r.Epoch == None || r.Epoch == t.Epoch
	outOfEpochs := newOrCurrent && t.Epoch >= LastEpoch
	switch {
	case t.Epoch == None: // the transactional id is new
		next.PreviousProducer = r.Producer // for resumedAfterExpiry
		next.Epoch = 0
	case outOfEpochs || t.awaitsNewID(r.Epoch):
		next.PreviousProducer = t.Producer
		next.Producer = r.Fresh
		next.Epoch = 0
	case newOrCurrent:
		next.Epoch = t.Epoch + 1
	default:
		isRetry := r.Epoch == t.PreviousEpoch // the first attempt raised the epoch, and its response was lost
		return next, isRetry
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
	if e == nil {
		m.Respond(token, kerr.InvalidProducerIDMapping)
		return
	}

	// A record in flight postpones even a refusal: the producer may already use the id and epoch in that record.
	code := e.admits(r.Producer, r.Epoch)
	if e.stateInFlight != nil || code == kerr.ConcurrentTransactions {
		m.park(e, token, func() { m.Join(m.now, token, r) }, func(code kerr.Code) any { return code })
		return
	}
	if code != kerr.None {
		m.Respond(token, code)
		return
	}
	addsPartition := slices.ContainsFunc(r.Partitions, func(p Partition) bool { return !e.hasPartition(p) })
	if e.State == Ongoing && !addsPartition {
		m.Respond(token, kerr.None)
		return
	}

	next := e.Transaction
	if next.State != Ongoing {
		next.State = Ongoing
		next.Start = m.Date(now)
		next.Partitions = nil
		next.PreviousEpoch = None // the producer has shown that it knows its epoch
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
	if code := e.checkEndSender(r); code != kerr.None {
		m.Respond(token, refused(code))
		return
	}

	switch {
	case e.State == Ongoing:
		m.decide(e, token, r)
	case e.State.awaitsMarkers() && e.hasOutcomeOf(r):
		m.Respond(token, refused(kerr.ConcurrentTransactions))
	case e.State.awaitsMarkers():
		m.Respond(token, refused(kerr.InvalidTxnState))
	default:
		m.endWithoutTransaction(e, token, r)
	}
}

// checkEndSender returns kerr.None if an End comes from the transactional id's producer, and can be handled now.
func (e *entry) checkEndSender(r End) kerr.Code {
	writing := e.stateInFlight != nil
	// This comes first, because a bumping producer may already use the id and epoch of the next state.
	if r.Bumps && (writing || e.isForNextTxn(r.Producer, r.Epoch)) {
		return kerr.ConcurrentTransactions
	}

	decided := e.State != Empty && e.State != Ongoing
	isRetry := decided && e.wasBumpedBy(r)
	switch {
	case e.Producer != r.Producer && !e.precedesBump(r):
		return kerr.InvalidProducerIDMapping
	case !isGrantable(r.Epoch), e.Epoch != r.Epoch && !isRetry:
		return kerr.ProducerFenced
	case writing:
		return kerr.ConcurrentTransactions
	}
	return kerr.None
}

// wasBumpedBy reports whether r counts as the retry of the End that made the last bump. Say r has epoch 4, and t has 5.
// That is a retry only if t.Bumps is set, because otherwise no End can have raised the epoch.
func (t *Transaction) wasBumpedBy(r End) bool { return t.Bumps && t.precedesBump(r) }

// precedesBump reports whether an End of a bumping producer has the id and epoch from just before the current ones. A
// retry does, because its first attempt bumped the epoch or, after LastEpoch, replaced the id.
func (t *Transaction) precedesBump(r End) bool {
	if !r.Bumps {
		return false
	}
	if oneIDBehind := t.PreviousProducer == r.Producer && r.Epoch == LastEpoch && t.Epoch == 0; oneIDBehind {
		return true
	}
	oneEpochBehind := t.Producer == r.Producer && t.Epoch == r.Epoch+1
	// LastEpoch+1 fences the producer unless a new id is in store for it: the last row of the table at the top.
	fenced := r.Epoch >= LastEpoch && t.NextProducer == None && !t.awaitsNewID(r.Epoch)
	return oneEpochBehind && !fenced
}

// endWithoutTransaction handles an End when the last transaction is complete, or there has been none.
func (m *Transactions) endWithoutTransaction(e *entry, token fsm.Token, r End) {
	// Only a bumping producer's epoch tells a new request from a retry. Any other producer's End counts as a retry.
	isNew := r.Bumps && !e.wasBumpedBy(r)
	switch {
	case isNew && !r.Commit: // aborting a transaction without partitions still bumps the epoch
		m.decide(e, token, r)
	case !isNew && e.hasOutcomeOf(r):
		m.confirmEnded(e, token, r)
	default:
		m.Respond(token, refused(kerr.InvalidTxnState))
	}
}

// hasOutcomeOf reports whether the transaction is decided as an End requests.
func (t *Transaction) hasOutcomeOf(r End) bool {
	if r.Commit {
		return t.State == PrepareCommit || t.State == CompleteCommit
	}
	return t.State == PrepareAbort || t.State == CompleteAbort
}

// confirmEnded responds to an End whose transaction has already ended as requested. If the coordinator has aborted it
// in LastEpoch, the producer gets its new id now.
func (m *Transactions) confirmEnded(e *entry, token fsm.Token, r End) {
	if !e.awaitsNewID(r.Epoch) {
		m.Respond(token, Granted{kerr.None, e.Producer, e.Epoch})
		return
	}
	next := e.Transaction
	next.PreviousProducer = e.Producer
	next.Producer = r.Fresh
	next.Epoch = 0
	next.Updated = m.Date(m.now)
	m.grant(e, next, token, Granted{kerr.None, next.Producer, next.Epoch})
}

// decide writes a transaction's outcome, and grants the id and epoch for the producer's next transaction.
func (m *Transactions) decide(e *entry, token fsm.Token, r End) {
	next := e.Transaction
	next.State = PrepareAbort
	if r.Commit {
		next.State = PrepareCommit
	}
	next.Updated = m.Date(m.now)
	if len(next.Partitions) == 0 {
		next.Start = next.Updated
	}
	// Take Bumps from this request, not from the earlier Join: partitions refuse a marker that claims an epoch bump
	// which did not happen.
	next.Bumps = r.Bumps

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

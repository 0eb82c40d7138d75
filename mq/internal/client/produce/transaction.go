package produce

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/client/kafka"
	"github.com/vivarium-go/vivarium/mq/internal/client/mqerr"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// Txn is one transaction at the coordinator. It ends by Commit or Abort, and then Close.
type Txn struct {
	// JoinsImplicitly is set if partitions join by being written to (KIP-890), not by AddPartitionsToTxn.
	JoinsImplicitly bool

	transactor  *transactor
	ctx         context.Context // ends with the transaction or the producer
	cancel      context.CancelFunc
	detachCtx   func() bool    // detaches ctx from the producer's context
	joinLock    chan struct{}  // a lock: holds a value while no AddPartitionsToTxn or RenewID is in progress
	idChecked   atomic.Bool    // RenewID has succeeded
	activeSinks sync.WaitGroup // sinks that are building a request

	mu struct {
		sync.Mutex
		err           error               // the first failure, which rules out the commit
		atCoordinator bool                // the coordinator may know of the transaction, which then needs an EndTxn
		joined        map[*Partition]bool // the partitions with records; true once the coordinator has added them
		onRefusal     func(Record, error) // see IsolateRefusals
	}
}

// Begin starts a transaction. The producer must have a TransactionalID.
func (p *Producer) Begin(ctx context.Context) (*Txn, error) { return p.transactor.begin(ctx) }

// Fenced reports whether a newer producer has taken over. Only the caller of Begin may ask, before Close.
func (p *Producer) Fenced() bool { return p.transactor.fenced }

// Close lets the next transaction begin.
func (tx *Txn) Close() { tx.transactor.cleanUp(tx) }

// Context returns a context that ends with the transaction or the producer.
func (tx *Txn) Context() context.Context { return tx.ctx }

// Identity returns the producer id and epoch.
func (tx *Txn) Identity() (id int64, epoch int16) { return tx.transactor.identity() }

// IsolateRefusals makes the producer find out which record of a batch a broker objects to, and pass it to refused.
func (tx *Txn) IsolateRefusals(refused func(Record, error)) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.mu.onRefusal = refused
}

// onRefusal returns the function of IsolateRefusals, or nil. tx may be nil.
func (tx *Txn) onRefusal() func(Record, error) {
	if tx == nil {
		return nil
	}
	tx.mu.Lock()
	defer tx.mu.Unlock()
	return tx.mu.onRefusal
}

func (p *Producer) isolatesRefusals() bool {
	return p.transactor != nil && p.transactor.current().onRefusal() != nil
}

// AddOffsets adds the group's offsets to the transaction.
func (tx *Txn) AddOffsets(group string) error {
	if err := tx.RenewID(); err != nil { // the TransactionalID may have expired
		return err
	}

	tx.mu.Lock()
	tx.mu.atCoordinator = true // from now on the transaction needs an EndTxn
	tx.mu.Unlock()
	if tx.JoinsImplicitly { // with KIP-890, TxnOffsetCommit itself adds the group
		return nil
	}
	req := kmsg.NewPtrAddOffsetsToTxnRequest()
	req.TransactionalID = tx.transactor.p.cfg.TransactionalID
	req.Group = group
	req.ProducerID, req.ProducerEpoch = tx.transactor.identity()
	return tx.request(req, func(resp kmsg.Response) error {
		return mqerr.Code(resp.(*kmsg.AddOffsetsToTxnResponse).ErrorCode)
	})
}

// Fail prevents the commit, unless err is nil. The first error is kept.
func (tx *Txn) Fail(err error) {
	if err == nil {
		return
	}
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if lost, ok := errors.AsType[*mqerr.UnknownOutcomeError](err); ok {
		err = lost.Cause // the record's outcome is unknown, but the transaction is certainly aborted
	}
	if tx.mu.err == nil {
		tx.mu.err = err
	}
}

// Failure returns the first error of Fail.
func (tx *Txn) Failure() error {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	return tx.mu.err
}

// mayBeAtCoordinator reports whether the coordinator may know of the transaction.
func (tx *Txn) mayBeAtCoordinator() bool {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	return tx.mu.atCoordinator
}

// refusesRecord reports whether err is a broker's objection to a record itself, which other records need not share.
func refusesRecord(err error) bool {
	return mqerr.Is(err, kerr.MessageTooLarge) || mqerr.Is(err, kerr.RecordListTooLarge) ||
		mqerr.Is(err, kerr.InvalidRecord) || mqerr.Is(err, kerr.InvalidTimestamp)
}

// Commit ends a transaction whose records and offsets are written. After an error it is aborted, or its outcome is
// unknown.
func (tx *Txn) Commit(ctx context.Context) (Outcome, error) {
	if !tx.mayBeAtCoordinator() {
		return Committed, nil
	}

	maybeEnded, err := tx.transactor.endTxn(ctx, Committed)
	if err == nil {
		return Committed, nil
	}

	// With maybeEnded the commit may have taken effect, which ErrInvalidTxnState rules out. An abort finds out.
	tx.transactor.maybeCommitted = maybeEnded && !mqerr.Is(err, kerr.InvalidTxnState)
	switch tx.Abort(ctx) {
	case Committed:
		return Committed, nil
	case Unknown:
		return Unknown, mqerr.UnknownOutcome(err)
	}
	return Aborted, err
}

// Abort fails the unwritten records and aborts the transaction. It may outlast ctx a little, since readers wait for the
// end of every transaction. If that time is not enough, the next transaction completes the abort first.
//
// The outcome is Aborted, unless a failed commit has set maybeCommitted. Then it is Committed if the coordinator
// has nothing left to abort, and Unknown if the abort fails in another way.
func (tx *Txn) Abort(ctx context.Context) Outcome {
	tx.cancel()
	limit := tx.transactor.p.c.RequestTimeout
	if ctx.Err() != nil {
		limit = min(limit, kafka.CloseTimeout)
	}
	ctx, cancel := tx.transactor.p.c.Running().WithTimeout(context.WithoutCancel(ctx), limit)
	defer cancel()
	tx.transactor.p.abortBatches(ctx)
	tx.transactor.detachSinks(tx) // waits until nothing more is sent for tx
	outcome := Aborted
	if tx.mayBeAtCoordinator() {
		tx.transactor.endUnconfirmed = true // until the coordinator confirms the end
		outcome, _ = tx.transactor.abortOpen(ctx)
	}
	return outcome
}

// ID returns the TransactionalID.
func (tx *Txn) ID() string { return tx.transactor.p.cfg.TransactionalID }

// This section has a transactional producer's requests to its coordinator. No transaction begins before the coordinator
// has confirmed the end of the previous one.
//
//  1. prepare aborts a transaction that was left open, and gets a producer id and epoch (InitProducerID).
//  2. Before a sink (the sender for one broker) sends a partition's first batch, join adds the partition to the
//     transaction (AddPartitionsToTxn). Newer brokers do that implicitly.
//  3. endTxn commits or aborts. If a commit's outcome is unknown, abortOpen learns it by trying to abort.

// Outcome is how a transaction ended.
type Outcome int8

// The outcomes.
const (
	Aborted Outcome = iota // also if the abort is still to come, since no commit can follow
	Committed
	Unknown
)

// The request versions with which partitions join a transaction implicitly, and each transaction gets its own epoch
// (KIP-890). Brokers treat them so once the cluster has finalized transaction.version at level 2.
const (
	produceVersionV2            = 12
	OffsetCommitVersionV2       = 5
	endTxnVersionV2             = 5
	initProducerIDVersionKIP360 = 3 // the first to tell a recovering producer from a new one (KIP-360, Kafka 2.5)
)

// transactor is a transactional producer's side of the protocol with the coordinator of its TransactionalID.
//
// The coordinator assigns the producer an id and an epoch, which fence older producers. All partition queues are empty
// between transactions, so partitions start a new sequence whenever the id or the epoch changes.
type transactor struct {
	p           *Producer
	coordinator kafka.Coordinator
	busy        atomic.Bool // a transaction is in progress
	renewable   atomic.Bool // the coordinator has KIP-360, so InitProducerID can renew an expired TransactionalID

	// These fields need no lock. They belong to the goroutine that set busy. Txn.RenewID, which renews an
	// expired TransactionalID, may use them from another goroutine, but the transaction waits for it.
	//
	// A failed commit may set maybeCommitted, and an abort sets endUnconfirmed. endTxn and abortOpen
	// clear both once the coordinator has no open transaction.
	fenced          bool // a newer producer has taken over the TransactionalID, for good
	endUnconfirmed  bool // the coordinator has not confirmed the end of the last transaction
	maybeCommitted  bool // a commit of that transaction may have been executed
	joinsImplicitly bool // the last transaction used KIP-890, so its EndTxn must too, even if repeated later

	mu struct {
		sync.Mutex
		tx            *Txn  // nil: none
		identityValid bool  // id and epoch are valid for the next transaction
		id            int64 // -1: none yet
		epoch         int16
		// usedAt is when the last request began that kept the TransactionalID from expiring.
		usedAt time.Time
	}
}

func newTransactor(p *Producer) *transactor {
	t := &transactor{p: p}
	t.coordinator = kafka.Coordinator{Client: p.c, Group: p.cfg.TransactionalID, Transactions: true, Class: p.c.Pool.NewClass()}
	t.mu.id = -1
	t.mu.epoch = -1
	return t
}

// begin starts a transaction, after completing what the previous one left undone.
func (t *transactor) begin(ctx context.Context) (*Txn, error) {
	if !t.busy.CompareAndSwap(false, true) {
		return nil, errors.New("mq: the producer already has an open transaction")
	}
	implicit, err := t.prepare(ctx)
	if err != nil {
		t.busy.Store(false)
		return nil, err
	}
	tx := &Txn{transactor: t, JoinsImplicitly: implicit, joinLock: make(chan struct{}, 1)}
	tx.joinLock <- struct{}{} // a mutex, which a send unlocks and a receive locks
	tx.ctx, tx.cancel = context.WithCancel(ctx)
	tx.detachCtx = context.AfterFunc(t.p.Ctx, tx.cancel)
	tx.mu.joined = make(map[*Partition]bool)
	t.joinsImplicitly = implicit
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.tx = tx
	return tx, nil
}

func (t *transactor) cleanUp(tx *Txn) {
	tx.detachCtx()
	tx.cancel()
	t.detachSinks(tx)
	t.busy.Store(false)
	if t.p.IsClosed() {
		t.close()
	}
}

// detachSinks waits until no sink sends anything more for the transaction.
func (t *transactor) detachSinks(tx *Txn) {
	t.mu.Lock()
	t.mu.tx = nil
	t.mu.Unlock()
	tx.activeSinks.Wait()
}

// close closes the connection to the coordinator, unless a transaction still needs it.
func (t *transactor) close() {
	if !t.busy.Load() {
		t.p.c.Pool.CloseClass(t.coordinator.Class)
	}
}

// prepare ends the previous transaction and obtains an id and an epoch, where necessary. implicit reports that the
// cluster lets partitions join a transaction implicitly.
func (t *transactor) prepare(ctx context.Context) (implicit bool, err error) {
	if t.p.IsClosed() {
		return false, kerr.ErrClosed
	}
	if t.endUnconfirmed && !t.fenced {
		if _, err := t.abortOpen(ctx); err != nil {
			return false, err
		}
	}

	if t.fenced {
		return false, mqerr.Code(kerr.ProducerFenced)
	}
	conn, err := t.connect(ctx)
	if err != nil {
		return false, err
	}

	t.mu.Lock()
	identityValid := t.mu.identityValid
	hadID := t.mu.id >= 0
	t.mu.Unlock()
	if identityValid {
		return conn.TransactionsV2(), nil
	}
	if versions, _ := conn.Versions(kmsg.InitProducerID.Int16()); hadID && versions.Max < initProducerIDVersionKIP360 {
		return false, fmt.Errorf("%w: continuing after an error needs Kafka 2.5 or later", transport.ErrVersion)
	}
	return conn.TransactionsV2(), t.initProducerID(ctx)
}

// connect returns a connection to the coordinator.
func (t *transactor) connect(ctx context.Context) (conn *transport.Conn, err error) {
	err = t.p.c.Retry(ctx, func() error {
		addr, err := t.coordinator.Find(ctx)
		if err != nil {
			return err
		}
		if conn, err = t.p.c.Pool.Get(ctx, addr, t.coordinator.Class); err != nil {
			t.coordinator.Forget()
		}
		return err
	})
	return conn, err
}

// initProducerID obtains an id and an epoch, or the next epoch. The coordinator first ends any open transaction.
func (t *transactor) initProducerID(ctx context.Context) error {
	req := kmsg.NewPtrInitProducerIDRequest()
	req.TransactionalID = &t.p.cfg.TransactionalID
	req.TransactionTimeoutMillis = int32(t.p.cfg.TransactionTimeout / time.Millisecond)
	req.ProducerID, req.ProducerEpoch = t.identity()
	req.UnknownTags.Set(wire.TxnIDExpirationTag, []byte{1}) // asks how long the coordinator keeps an unused id
	began := time.Now()
	return t.request(ctx, req, func(resp kmsg.Response) error {
		r := resp.(*kmsg.InitProducerIDResponse)
		if r.ErrorCode != 0 {
			return mqerr.WithLimit(r.ErrorCode)
		}
		t.coordinator.NoteRetention(&r.UnknownTags, wire.TxnIDExpirationTag)
		t.renewable.Store(r.Version >= initProducerIDVersionKIP360)
		t.setIdentity(r.ProducerID, r.ProducerEpoch)
		t.noteUse(began)
		return nil
	})
}

func (t *transactor) identity() (id int64, epoch int16) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.id, t.mu.epoch
}

func (t *transactor) setIdentity(id int64, epoch int16) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.identityValid = true
	t.mu.id = id
	t.mu.epoch = epoch
}

// needNewEpoch makes the next transaction begin with a new epoch, because a partition's sequence has a gap.
func (t *transactor) needNewEpoch() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.identityValid = false
}

// current returns the transaction in progress, or nil.
func (t *transactor) current() *Txn {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.tx
}

// acquireForSink returns the transaction in progress, or nil. The transaction cannot end before the sink has called
// tx.activeSinks.Done.
func (t *transactor) acquireForSink() *Txn {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.tx != nil {
		t.mu.tx.activeSinks.Add(1)
	}
	return t.mu.tx
}

// request sends req to the coordinator, and retries temporary errors until ctx ends.
func (t *transactor) request(ctx context.Context, req kmsg.Request, check func(kmsg.Response) error) error {
	_, err := t.coordinator.DoReportingLoss(ctx, req, check)
	return t.noteFenced(err)
}

// noteFenced maps both codes for a replaced producer to ErrProducerFenced, and remembers it.
func (t *transactor) noteFenced(err error) error {
	if mqerr.Is(err, kerr.ProducerFenced) || mqerr.Is(err, kerr.InvalidProducerEpoch) {
		t.fenced = true
		return mqerr.Code(kerr.ProducerFenced)
	}
	return err
}

// endTxn asks the coordinator to commit or abort. After an error, maybeEnded reports that it may have done so anyway.
func (t *transactor) endTxn(ctx context.Context, want Outcome) (maybeEnded bool, err error) {
	req := kmsg.NewPtrEndTxnRequest()
	req.TransactionalID = t.p.cfg.TransactionalID
	req.Commit = want == Committed
	req.ProducerID, req.ProducerEpoch = t.identity()
	if t.joinsImplicitly {
		req.SetVersion(endTxnVersionV2)
	}

	began := time.Now()
	maybeLogged := false // the coordinator may have logged the decision before it responded with an error
	responseLost, err := t.coordinator.DoReportingLoss(ctx, req, func(resp kmsg.Response) error {
		r := resp.(*kmsg.EndTxnResponse)
		if err := mqerr.Code(r.ErrorCode); err != nil {
			if transport.Temporary(err) || kerr.Code(r.ErrorCode) == kerr.UnknownServerError {
				maybeLogged = true
			}
			return err
		}
		if r.Version >= endTxnVersionV2 && r.ProducerID >= 0 {
			t.setIdentity(r.ProducerID, r.ProducerEpoch)
		}
		return nil
	})
	if err != nil {
		return maybeLogged || responseLost, t.noteFenced(err)
	}

	t.endUnconfirmed = false
	t.maybeCommitted = false
	if want == Committed { // an abort may only confirm a timeout that happened long ago
		t.noteUse(began)
	}
	return false, nil
}

// abortOpen aborts the open transaction. If the coordinator has none to abort, it was committed or never began. An
// error means that the coordinator could not be asked, and the next transaction must call abortOpen again.
func (t *transactor) abortOpen(ctx context.Context) (Outcome, error) {
	_, err := t.endTxn(ctx, Aborted)
	if err == nil {
		return Aborted, nil
	}

	nothingToAbort := mqerr.Is(err, kerr.InvalidTxnState)
	producerForgotten := mqerr.Is(err, kerr.InvalidProducerIDMapping)
	outcome := Aborted
	if t.maybeCommitted && nothingToAbort {
		outcome = Committed
	} else if t.maybeCommitted { // no other error tells whether the commit was executed
		outcome = Unknown
	}
	if !nothingToAbort && !producerForgotten {
		return outcome, err
	}

	// The coordinator has no open transaction of this producer.
	t.endUnconfirmed = false
	t.maybeCommitted = false
	t.needNewEpoch()
	return outcome, nil
}

// join adds partitions to the transaction before their records are sent, and returns the identity for those records.
// One request adds all partitions that have records by then. Those are the keys of tx.mu.joined: notePartition
// enters them as false, and join makes them true.
func (tx *Txn) join(ready []*Partition) (id int64, epoch int16, err error) {
	id, epoch = tx.transactor.identity()
	tx.mu.Lock()
	tx.mu.atCoordinator = true // AddPartitionsToTxn or Produce follows, so the transaction needs an EndTxn
	allJoined := tx.haveJoinedLocked(ready)
	tx.mu.Unlock()
	if allJoined {
		return id, epoch, nil
	}

	select {
	case <-tx.joinLock: // one sink at a time adds partitions
	case <-tx.ctx.Done():
		return id, epoch, tx.ctx.Err()
	}
	defer func() { tx.joinLock <- struct{}{} }()
	tx.mu.Lock()
	allJoined = tx.haveJoinedLocked(ready) // another sink may have added them meanwhile
	tx.mu.Unlock()
	if allJoined {
		return id, epoch, nil
	}

	var unjoined []*Partition
	tx.mu.Lock()
	for pp, joined := range tx.mu.joined {
		if !joined {
			unjoined = append(unjoined, pp)
		}
	}
	tx.mu.Unlock()
	if len(unjoined) == 0 {
		return id, epoch, nil
	}

	if err := tx.addPartitions(id, epoch, unjoined); err != nil {
		return id, epoch, err
	}
	tx.mu.Lock()
	defer tx.mu.Unlock()
	for _, pp := range unjoined {
		tx.mu.joined[pp] = true
	}
	return id, epoch, nil
}

// joinedOf returns the ready partitions that have joined the transaction. The others got their first record after join,
// or have none, and are scheduled again.
func (tx *Txn) joinedOf(s *sink, ready []*Partition) []*Partition {
	if tx.JoinsImplicitly {
		return ready
	}
	var joined, others []*Partition
	tx.mu.Lock()
	for _, pp := range ready {
		if tx.mu.joined[pp] {
			joined = append(joined, pp)
		} else {
			others = append(others, pp)
		}
	}
	tx.mu.Unlock()
	for _, pp := range others {
		pp.unschedule(s) // puts it back on the sink's list if it has something to send
	}
	return joined
}

// haveJoinedLocked reports whether all partitions that a sink is about to send are part of the transaction.
func (tx *Txn) haveJoinedLocked(ready []*Partition) bool {
	return tx.JoinsImplicitly || !slices.ContainsFunc(ready, func(pp *Partition) bool { return !tx.mu.joined[pp] })
}

// notePartition notes that a partition has records.
func (tx *Txn) notePartition(pp *Partition) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if _, known := tx.mu.joined[pp]; !known {
		tx.mu.joined[pp] = false
	}
}

// addPartitions sends AddPartitionsToTxn.
func (tx *Txn) addPartitions(id int64, epoch int16, unjoined []*Partition) error {
	req := kmsg.NewPtrAddPartitionsToTxnRequest()
	req.TransactionalID = tx.transactor.p.cfg.TransactionalID
	req.ProducerID = id
	req.ProducerEpoch = epoch
	byTopic := map[string][]int32{}
	for _, pp := range unjoined {
		byTopic[pp.topic.name] = append(byTopic[pp.topic.name], pp.number)
	}

	for topic, numbers := range byTopic {
		req.Topics = append(req.Topics, kmsg.AddPartitionsToTxnRequestTopic{Topic: topic, Partitions: numbers})
	}
	return tx.request(req, func(resp kmsg.Response) error {
		var first error
		for _, t := range resp.(*kmsg.AddPartitionsToTxnResponse).Topics {
			for _, part := range t.Partitions {
				err := mqerr.Code(part.ErrorCode)
				// ErrOperationNotAttempted only says that another partition has failed, whose error tells more.
				if err != nil && (first == nil || mqerr.Is(first, kerr.OperationNotAttempted)) {
					first = fmt.Errorf("%s: %w", kafka.TopicPartition{Topic: t.Topic, Partition: part.Partition}, err)
				}
			}
		}
		return first
	})
}

// request sends a request of the transaction to its coordinator.
func (tx *Txn) request(req kmsg.Request, check func(kmsg.Response) error) error {
	k := &tx.transactor.coordinator
	return tx.Retry(tx.ctx, k, func(ctx context.Context) error { return k.Once(ctx, 0, req, check) }) // 0: no long poll
}

// Retry repeats an attempt at a coordinator after temporary errors. When ctx ends, it waits a little longer for an
// attempt in flight, which must not arrive after the transaction's end.
func (tx *Txn) Retry(ctx context.Context, k *kafka.Coordinator, attempt func(context.Context) error) error {
	attemptCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() {
		_ = tx.transactor.p.c.Sleep(attemptCtx, kafka.CloseTimeout)
		cancel()
	})()
	_, err := k.RetryReportingLoss(ctx, func() error { return attempt(attemptCtx) })
	return err
}

// notePartition notes that a partition has records for the transaction. The partition's mutex is held.
func (t *transactor) notePartition(pp *Partition) {
	if tx := t.current(); tx != nil {
		tx.notePartition(pp)
	}
}

// noteBatchFailed fails the transaction because records will not be written. If they had sequence numbers, nothing can
// follow them under this epoch. The partition's mutex is held.
func (t *transactor) noteBatchFailed(b *pendingBatch, err error) {
	if b.sequenced {
		t.needNewEpoch()
	}
	tx := t.current()
	if tx == nil {
		return
	}

	if refused := tx.onRefusal(); refused != nil && len(b.entries) == 1 && refusesRecord(err) {
		refused(b.entries[0].Record, err)
	}
	tx.Fail(err)
}

// A coordinator forgets a TransactionalID that has been idle for long, and then refuses its producer's records. So a
// producer that has been idle first repeats InitProducerID with its id and epoch (KIP-360). It does so at a
// transaction's first record or offset, since a transaction may wait for its input for weeks.
//
// A renewal must be rare: on Apache Kafka, that of a replaced producer aborts its successor's open transaction.

// txnIDExpirationAssumed stands in for an expiration that the coordinator does not report: Apache Kafka's default.
const txnIDExpirationAssumed = 7 * 24 * time.Hour

// RenewID renews the TransactionalID if it may have expired. Only a transaction's first call has an effect, and
// concurrent calls wait for it. A failure fails the transaction.
func (tx *Txn) RenewID() error {
	if tx.idChecked.Load() {
		return nil
	}
	// joinLock is a mutex, which a receive locks and a send unlocks. AddPartitionsToTxn takes it too.
	<-tx.joinLock // its holder gives up when tx.ctx ends
	defer func() { tx.joinLock <- struct{}{} }()
	if err := tx.Failure(); err != nil {
		return err
	}

	t := tx.transactor
	// A concurrent call may have renewed the id while this one waited. The id is not renewable at a coordinator from
	// before KIP-360, which would take the request for that of a new producer.
	if !tx.idChecked.Load() && t.renewable.Load() && t.mayHaveExpired() {
		// The request raises the epoch. If its response is lost, the next transaction must not use the old one.
		t.needNewEpoch()
		if err := t.initProducerID(tx.ctx); err != nil {
			tx.Fail(err)
			return err
		}
	}
	tx.idChecked.Store(true)
	return nil
}

// mayHaveExpired reports whether the TransactionalID has been idle for half of the time that the coordinator keeps it.
// The monotonic clock may stand still while this machine sleeps, and the wall clock, which Round(0) selects, may be set
// back. So the longer of their two measurements counts.
func (t *transactor) mayHaveExpired() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	idle := max(time.Since(t.mu.usedAt), time.Since(t.mu.usedAt.Round(0)))
	expiration := cmp.Or(time.Duration(t.coordinator.Retention.Load()), txnIDExpirationAssumed)
	return idle >= expiration/2
}

// noteUse records the start of a request that has kept the TransactionalID from expiring.
func (t *transactor) noteUse(at time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.usedAt = at
}

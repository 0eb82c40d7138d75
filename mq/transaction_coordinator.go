package mq

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/transport"
)

// txnOutcome is what has become of a transaction.
type txnOutcome int8

const (
	txnAborted txnOutcome = iota // or certain to be
	txnCommitted
	txnUnknown
)

// The versions of requests by which partitions join a transaction, and by which each transaction gets an epoch of its own (KIP-890). Brokers take them so once the
// cluster has finalized transaction.version at level 2.
const (
	produceJoins         = 12
	txnOffsetCommitJoins = 5
	endTxnRaisesEpoch    = 5
	initProducerIDRenews = 3 // the first version that tells a producer that goes on from a newer one (KIP-360, Kafka 2.5)
)

// transactor is a transactional producer's side of the protocol with the coordinator of its TransactionalID.
//
// The coordinator gives the producer an id and an epoch, by which it fences older producers. Between transactions all queues of the producer are
// empty, so partitions begin a new sequence whenever id or epoch are new.
type transactor struct {
	p           *Producer
	coordinator groupClient
	busy        atomic.Bool // a transaction goes on

	// Of the goroutine that has set busy:
	fenced   bool // for good
	open     bool // a transaction has begun whose end the coordinator has not confirmed…
	doubt    bool // …of which a commit may have been executed
	implicit bool // …and how its partitions joined it

	mu struct {
		sync.Mutex
		tx    *Transaction // nil: none
		ready bool         // id and epoch will do for the next transaction
		id    int64        // -1: none yet
		epoch int16
	}
}

func newTransactor(p *Producer) *transactor {
	t := &transactor{p: p}
	t.coordinator = groupClient{c: p.c, group: p.cfg.TransactionalID, transactions: true, class: p.c.pool.NewClass()}
	t.mu.id, t.mu.epoch = -1, -1
	return t
}

// begin begins a transaction, after what a former one has left to do.
func (t *transactor) begin(ctx context.Context) (*Transaction, error) {
	if !t.busy.CompareAndSwap(false, true) {
		return nil, errors.New("mq: the producer has one already")
	}
	implicit, err := t.prepare(ctx)
	if err != nil {
		t.busy.Store(false)
		return nil, err
	}
	tx := &Transaction{t: t, implicit: implicit, joining: make(chan struct{}, 1)}
	tx.joining <- struct{}{}
	tx.ctx, tx.cancel = context.WithCancel(ctx)
	tx.unlink = context.AfterFunc(t.p.ctx, tx.cancel)
	tx.mu.joined = make(map[*producerPartition]bool)
	t.implicit = implicit
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.tx = tx
	return tx, nil
}

// over makes room for the next transaction.
func (t *transactor) over(tx *Transaction) {
	tx.unlink()
	tx.cancel()
	t.detach(tx)
	t.busy.Store(false)
	if t.p.isClosed() {
		t.close()
	}
}

// detach returns when nothing more is sent for the transaction.
func (t *transactor) detach(tx *Transaction) {
	t.mu.Lock()
	t.mu.tx = nil
	t.mu.Unlock()
	tx.users.Wait()
}

// close closes the connection to the coordinator, unless a transaction still needs it.
func (t *transactor) close() {
	if !t.busy.Load() {
		t.p.c.pool.CloseClass(t.coordinator.class)
	}
}

// prepare settles the former transaction and obtains an id and an epoch, as far as that is necessary.
func (t *transactor) prepare(ctx context.Context) (implicit bool, err error) {
	if t.p.isClosed() {
		return false, ErrClosed
	}
	if t.open && !t.fenced {
		if _, err := t.settle(ctx); err != nil {
			return false, err
		}
	}
	if t.fenced {
		return false, ErrProducerFenced
	}
	conn, err := t.connect(ctx)
	if err != nil {
		return false, err
	}
	t.mu.Lock()
	ready, renewal := t.mu.ready, t.mu.id >= 0
	t.mu.Unlock()
	if ready {
		return conn.TransactionsV2(), nil
	}
	if versions, _ := conn.Versions(kmsg.InitProducerID.Int16()); renewal && versions.Max < initProducerIDRenews {
		return false, fmt.Errorf("%w: to go on after an error takes a broker of Kafka 2.5", ErrVersion)
	}
	return conn.TransactionsV2(), t.identify(ctx)
}

// connect returns a connection to the coordinator.
func (t *transactor) connect(ctx context.Context) (conn *transport.Conn, err error) {
	err = t.p.c.retry(ctx, func() error {
		addr, err := t.coordinator.find(ctx)
		if err != nil {
			return err
		}
		if conn, err = t.p.c.pool.Get(ctx, addr, t.coordinator.class); err != nil {
			t.coordinator.forget()
		}
		return err
	})
	return conn, err
}

// identify obtains an id and an epoch, or the next epoch. The coordinator first ends a transaction that another producer has left.
func (t *transactor) identify(ctx context.Context) error {
	req := kmsg.NewPtrInitProducerIDRequest()
	req.TransactionalID = &t.p.cfg.TransactionalID
	req.TransactionTimeoutMillis = int32(t.p.cfg.TransactionTimeout / time.Millisecond)
	req.ProducerID, req.ProducerEpoch = t.identity()
	return t.ask(ctx, req, func(resp kmsg.Response) error {
		r := resp.(*kmsg.InitProducerIDResponse)
		if err := codeError(r.ErrorCode); err != nil {
			return err
		}
		t.identified(r.ProducerID, r.ProducerEpoch)
		return nil
	})
}

func (t *transactor) identity() (id int64, epoch int16) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.id, t.mu.epoch
}

func (t *transactor) identified(id int64, epoch int16) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.ready, t.mu.id, t.mu.epoch = true, id, epoch
}

// spoil has the next transaction begin with a new epoch: the sequence of a partition has a gap.
func (t *transactor) spoil() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.ready = false
}

// current returns the transaction that goes on.
func (t *transactor) current() *Transaction {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.tx
}

// use is current for a sink, which says Done to users.
func (t *transactor) use() *Transaction {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.tx != nil {
		t.mu.tx.users.Add(1)
	}
	return t.mu.tx
}

// ask sends a request to the coordinator until it has answered with something that is not temporary, or ctx ends.
func (t *transactor) ask(ctx context.Context, req kmsg.Request, check func(kmsg.Response) error) error {
	_, err := t.coordinator.try(ctx, ctx, req, check)
	return t.heed(err)
}

// heed makes the errors of a producer that has been replaced one, and remembers it.
func (t *transactor) heed(err error) error {
	if errors.Is(err, ErrProducerFenced) || errors.Is(err, ErrInvalidProducerEpoch) {
		t.fenced = true
		return ErrProducerFenced
	}
	return err
}

// finish asks the coordinator to commit or to abort. After an error doubt says that it may have done so all the same.
func (t *transactor) finish(ctx context.Context, commit bool) (doubt bool, err error) {
	req := kmsg.NewPtrEndTxnRequest()
	req.TransactionalID, req.Commit = t.p.cfg.TransactionalID, commit
	req.ProducerID, req.ProducerEpoch = t.identity()
	if t.implicit {
		req.SetVersion(endTxnRaisesEpoch)
	}
	lost, err := t.coordinator.try(ctx, ctx, req, func(resp kmsg.Response) error {
		r := resp.(*kmsg.EndTxnResponse)
		if err := codeError(r.ErrorCode); err != nil {
			doubt = doubt || transport.Temporary(err) || r.ErrorCode == ErrUnknownServerError.Code() // its log may have it
			return err
		}
		if r.Version >= endTxnRaisesEpoch && r.ProducerID >= 0 {
			t.identified(r.ProducerID, r.ProducerEpoch)
		}
		return nil
	})
	if err == nil {
		t.open, t.doubt = false, false
	}
	return doubt || lost, t.heed(err)
}

// settle aborts the open transaction. If it is not there to be aborted, it has been committed, or none has begun. An error says that the coordinator could not be
// asked, and the next transaction has to begin with it.
func (t *transactor) settle(ctx context.Context) (txnOutcome, error) {
	_, err := t.finish(ctx, false)
	committed := txnAborted
	if t.doubt {
		committed = txnUnknown
	}
	switch {
	case err == nil:
		return txnAborted, nil
	case errors.Is(err, ErrInvalidTxnState):
		if t.doubt {
			committed = txnCommitted
		}
		fallthrough
	case errors.Is(err, ErrInvalidProducerIDMapping): // the coordinator knows nothing of this producer any more
		t.open, t.doubt = false, false
		t.spoil()
		return committed, nil
	}
	return committed, err
}

// join has partitions join the transaction before their records are sent, and returns the identity for these. All that have records by then are announced at once.
func (tx *Transaction) join(ready []*producerPartition) (id int64, epoch int16, err error) {
	id, epoch = tx.t.identity()
	if tx.haveJoined(ready) {
		return id, epoch, nil
	}
	select {
	case <-tx.joining:
	case <-tx.ctx.Done():
		return id, epoch, tx.ctx.Err()
	}
	defer func() { tx.joining <- struct{}{} }()
	if tx.haveJoined(ready) {
		return id, epoch, nil
	}
	var fresh []*producerPartition
	tx.mu.Lock()
	for pp, joined := range tx.mu.joined {
		if !joined {
			fresh = append(fresh, pp)
		}
	}
	tx.mu.Unlock()
	if len(fresh) == 0 {
		return id, epoch, nil
	}
	if err := tx.announce(id, epoch, fresh); err != nil {
		return id, epoch, err
	}
	tx.mu.Lock()
	defer tx.mu.Unlock()
	for _, pp := range fresh {
		tx.mu.joined[pp] = true
	}
	return id, epoch, nil
}

// joinedOf returns those of the partitions that have joined. One that has got its first record since then, or none, is to be put on the sink's list again.
func (tx *Transaction) joinedOf(s *producerSink, ready []*producerPartition) []*producerPartition {
	if tx.implicit {
		return ready
	}
	var joined, others []*producerPartition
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
		pp.unschedule(s)
	}
	return joined
}

// haveJoined reports whether the partitions need not be announced. From then on the coordinator may know of the transaction.
func (tx *Transaction) haveJoined(ready []*producerPartition) bool {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.mu.begun = true
	return tx.implicit || !slices.ContainsFunc(ready, func(pp *producerPartition) bool { return !tx.mu.joined[pp] })
}

// touch takes note of a partition that has records.
func (tx *Transaction) touch(pp *producerPartition) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if _, known := tx.mu.joined[pp]; !known {
		tx.mu.joined[pp] = false
	}
}

// announce tells the coordinator that partitions join.
func (tx *Transaction) announce(id int64, epoch int16, fresh []*producerPartition) error {
	req := kmsg.NewPtrAddPartitionsToTxnRequest()
	req.TransactionalID, req.ProducerID, req.ProducerEpoch = tx.t.p.cfg.TransactionalID, id, epoch
	partitions := make([]TopicPartition, 0, len(fresh))
	for _, pp := range fresh {
		partitions = append(partitions, TopicPartition{pp.topic.name, pp.number})
	}
	for topic, numbers := range byTopic(partitions) {
		t := kmsg.NewAddPartitionsToTxnRequestTopic()
		t.Topic, t.Partitions = topic, numbers
		req.Topics = append(req.Topics, t)
	}
	return tx.ask(tx.ctx, &tx.t.coordinator, req, func(resp kmsg.Response) error {
		var first error
		for _, t := range resp.(*kmsg.AddPartitionsToTxnResponse).Topics {
			for _, part := range t.Partitions {
				err := codeError(part.ErrorCode)
				if err != nil && (first == nil || errors.Is(first, ErrOperationNotAttempted)) {
					first = fmt.Errorf("%s: %w", TopicPartition{t.Topic, part.Partition}, err)
				}
			}
		}
		return first
	})
}

// ask has a coordinator take something into the transaction. When ctx ends, what was sent is waited for a moment longer: it must not overtake the transaction's end.
func (tx *Transaction) ask(ctx context.Context, k *groupClient, req kmsg.Request, check func(kmsg.Response) error) error {
	attempt, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() {
		_ = tx.t.p.c.sleep(attempt, closeTimeout)
		cancel()
	})()
	_, err := k.try(ctx, attempt, req, check)
	return err
}

// errOutsideTransaction is for a transactional producer's Send.
var errOutsideTransaction = errors.New("mq: a producer with a TransactionalID sends within Transact or Process")

// touch takes note of a partition that has records for the transaction. The partition's mutex is held.
func (t *transactor) touch(pp *producerPartition) {
	if tx := t.current(); tx != nil {
		tx.touch(pp)
	}
}

// unschedule lets the partition be put on the sink's list again.
func (pp *producerPartition) unschedule(s *producerSink) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	if pp.sink == s {
		pp.scheduled = false
		pp.scheduleLocked()
	}
}

// failed says that records will not be written, which fails the transaction. If they had their place in the sequence, nothing can follow them under this epoch. The
// partition's mutex is held.
func (t *transactor) failed(sequenced bool, err error) {
	if sequenced {
		t.spoil()
	}
	if tx := t.current(); tx != nil {
		tx.fail(err)
	}
}

// abandon gives up what the transaction has not sent, and waits until it is clear what has become of the rest: a request that is still on its way must not come to
// a broker after the transaction's end. What is not clear when ctx ends is given up as well.
func (p *Producer) abandon(ctx context.Context) {
	for _, all := range []bool{false, true} {
		for _, t := range *p.topics.Load() {
			for _, pp := range *t.partitions.Load() {
				pp.abandon(all)
			}
		}
		if p.written(ctx) == nil {
			return
		}
	}
}

// abandon gives up the batches that were never sent, or all.
func (pp *producerPartition) abandon(all bool) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	if all {
		for len(pp.sent) > 0 {
			pp.finishLocked(0, -1, -1, ErrTransactionAbortable)
		}
		pp.inFlight, pp.recovering = 0, false
	}
	pp.failQueueLocked(func(b *producerBatch) error {
		if all || b.attempt == 0 {
			return ErrTransactionAbortable
		}
		return nil
	})
}

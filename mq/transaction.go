package mq

import (
	"context"
	"errors"
	"iter"
	"slices"
	"sync"
	"time"
)

// Transaction is what Producer.Transact and Producer.Process hand to their function, and good for as long as that runs. Its methods are safe for
// concurrent use.
type Transaction struct {
	t      *transactor
	ctx    context.Context // ends with the transaction and with the producer, too
	cancel context.CancelFunc
	unlink func() bool // parts ctx from the producer
	// implicit: partitions join by what is written to them (KIP-890); else they are announced.
	implicit bool
	joining  chan struct{}  // holds a value while no partitions are being announced
	sending  sync.WaitGroup // calls of Send
	users    sync.WaitGroup // sinks that make a request of it

	mu struct {
		sync.Mutex
		ended     bool                        // it takes nothing more
		err       error                       // why it cannot be committed
		begun     bool                        // the coordinator may know of it
		joined    map[*producerPartition]bool // those with records; true once announced
		consumers []*Consumer                 // whose records it consumes
	}
}

// Transact calls fn and commits what it has sent with tx, to any topics: consumers with ReadCommitted see all of it, or nothing. If fn returns an error,
// panics, or leaves a record that cannot be written, the transaction is aborted. The error tells what has become of it:
//
//   - nil: it is committed;
//   - ErrUnknownOutcome: ctx ended while it was being committed, and nobody could say whether it was. Nothing is left half done;
//   - any other: it is aborted, and ReadCommitted will never show anything of it. If fn returned an error, it is that one.
//
// ErrProducerFenced, alone or beside fn's error, says that the cluster has given the TransactionalID to a newer producer: this one can only be closed. On Apache Kafka before 4 that is also what a producer is
// told whose transaction has taken longer than TransactionTimeout. After every other error it may be used again.
//
// A producer has one transaction at a time; a second one gets an error. The first one of a producer ends what others with its TransactionalID have left open.
func (p *Producer) Transact(ctx context.Context, fn func(tx *Transaction) error) error {
	_, err := p.transact(ctx, fn)
	return err
}

// Process consumes, calls fn for each record, and writes what fn sends with tx exactly once: the consumer's offsets are committed in the same transaction
// (KIP-447). A transaction takes the records that are there, for a tenth of a second at most.
//
// It goes on until ctx ends, and then returns ctx's error, or until fn, the consumer or the cluster returns an error. That aborts the transaction and takes the
// consumer back to where it began, so that the next call, in this process or another, goes on as if the records had not been consumed. A rebalance does the same,
// and Process goes on by itself. So fn may see a record more than once, and what it does besides sending happens as often.
//
// The consumer needs a Group, no AutoCommitInterval, and ReadCommitted where its topics are written in transactions; Process must be its only loop.
func (p *Producer) Process(ctx context.Context, c *Consumer, fn func(tx *Transaction, r *Record) error) error {
	for failures := 0; ; {
		again, err := p.transact(ctx, func(tx *Transaction) error {
			for r, err := range tx.Records(c) {
				if err == nil {
					err = fn(tx, r)
				}
				if err != nil {
					return err
				}
			}
			return ctx.Err()
		})
		switch {
		case err == nil:
			failures = 0
			continue
		case !again:
			return err
		}
		failures++
		if err := p.c.sleep(ctx, p.c.backoff(failures)); err != nil {
			return err
		}
	}
}

// Send adds records to the transaction. It may return before they are written: whether they are, Transact says. It blocks as Producer.Send does, until
// the context of Transact ends. Once it has returned an error, the transaction can only be aborted. The records are the transaction's until that has ended; see Record.
func (tx *Transaction) Send(records ...*Record) error {
	tx.mu.Lock()
	err := tx.mu.err
	if tx.mu.ended {
		err = &OpError{Op: "send", Err: errors.New("mq: the transaction has ended")}
	}
	if err != nil {
		tx.mu.Unlock()
		return err
	}
	tx.sending.Add(1)
	tx.mu.Unlock()
	defer tx.sending.Done()
	for _, r := range records {
		if err := tx.t.p.send(tx.ctx, r, producerEntry{record: r}); err != nil {
			tx.fail(err)
			return err
		}
	}
	return nil
}

// transactionSpan is for how long Transaction.Records goes on while there are records. Their transaction stays small, and its readers do not wait.
const transactionSpan = 100 * time.Millisecond

// Records yields records of a consumer as Consumer.Records does, and has the transaction commit their offsets: all that were yielded, whether their loop
// bodies have ended or not. It waits for the first one, and ends when no more are there or a tenth of a second has gone by. See Process for
// what the consumer needs, and what an abort does to it. When ctx ends, so does the loop.
func (tx *Transaction) Records(c *Consumer) iter.Seq2[*Record, error] {
	return func(yield func(*Record, error) bool) {
		if err := tx.enlist(c); err != nil {
			tx.fail(err)
			yield(nil, err)
			return
		}
		var until time.Time
		c.records(tx.ctx, true, func(r *Record, err error) bool {
			if until.IsZero() {
				until = time.Now().Add(transactionSpan)
			}
			return yield(r, err) && time.Now().Before(until)
		})
	}
}

// enlist makes the consumer's offsets part of the transaction.
func (tx *Transaction) enlist(c *Consumer) error {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	switch {
	case tx.mu.ended:
		return &OpError{Op: "consume", Err: errors.New("mq: the transaction has ended")}
	case slices.Contains(tx.mu.consumers, c):
		return nil
	}
	if err := c.enlist(); err != nil {
		return &OpError{Op: "consume in a transaction", Err: err}
	}
	tx.mu.consumers = append(tx.mu.consumers, c)
	return nil
}

// fail makes it certain that the transaction is not committed, unless err is nil. The first reason counts.
func (tx *Transaction) fail(err error) {
	if err == nil {
		return
	}
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if lost, ok := errors.AsType[*unknownOutcomeError](err); ok {
		err = lost.cause // of the record, not of the transaction
	}
	if tx.mu.err == nil {
		tx.mu.err = err
	}
}

func (tx *Transaction) failure() error {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	return tx.mu.err
}

// end has the transaction take nothing more.
func (tx *Transaction) end() {
	tx.mu.Lock()
	tx.mu.ended = true
	tx.mu.Unlock()
	tx.sending.Wait()
}

// transact is Transact. Again says that the same may well succeed: the transaction failed for a reason that has gone with it.
func (p *Producer) transact(ctx context.Context, fn func(*Transaction) error) (again bool, err error) {
	if p.txns == nil {
		return false, &OpError{Op: "begin a transaction", Err: errors.New("mq: the producer has no TransactionalID")}
	}
	tx, err := p.txns.begin(ctx)
	if err != nil {
		return false, &OpError{Op: "begin a transaction of", Subject: p.cfg.TransactionalID, Err: err}
	}
	defer p.txns.over(tx)
	returned := false
	defer func() {
		if !returned { // fn has panicked, or ended its goroutine
			tx.end()
			tx.abort(ctx)
		}
	}()
	err = fn(tx)
	returned = true
	tx.end()
	if own := tx.failure(); err != nil && (own == nil || !errors.Is(err, own)) {
		tx.abort(ctx)
		if p.txns.fenced {
			return false, oneLine(err, ErrProducerFenced)
		}
		return false, err
	}
	if err = tx.commit(ctx); err == nil {
		return false, nil
	}
	if p.txns.fenced && !errors.Is(err, ErrProducerFenced) {
		err = oneLine(ErrProducerFenced, err)
	}
	if ended := ctx.Err(); ended != nil && !errors.Is(err, ended) {
		err = oneLine(ended, err)
	}
	again = !p.txns.fenced && ctx.Err() == nil && passing(err)
	return again, &OpError{Op: "commit a transaction of", Subject: p.cfg.TransactionalID, Err: err}
}

// passing reports whether what made a transaction fail ends with it.
func passing(err error) bool {
	code, ok := errors.AsType[Error](err)
	return ok && (groupMovedOn(err) || sequenceError(code) || code == ErrTransactionAbortable || code == ErrInvalidTxnState)
}

// commit has everything written, then the transaction committed. On an error that is not ErrUnknownOutcome it is aborted.
func (tx *Transaction) commit(ctx context.Context) error {
	if tx.failure() == nil {
		var wg sync.WaitGroup
		for _, c := range tx.mu.consumers {
			wg.Go(func() { tx.fail(c.commitIn(ctx, tx)) })
		}
		tx.fail(tx.t.p.written(ctx))
		wg.Wait()
	}
	if err := tx.failure(); err != nil {
		tx.abort(ctx)
		return err
	}
	if !tx.begun() {
		tx.release(txnCommitted)
		return nil
	}
	doubt, err := tx.t.finish(ctx, true)
	if err == nil {
		tx.release(txnCommitted)
		return nil
	}
	tx.t.doubt = doubt && !errors.Is(err, ErrInvalidTxnState) // which says that it is not committed
	switch tx.abort(ctx) {
	case txnCommitted:
		return nil
	case txnUnknown:
		return unknownOutcome(err)
	}
	return err
}

// begun reports whether the coordinator may know of the transaction.
func (tx *Transaction) begun() bool {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	return tx.mu.begun
}

// abort gives up what is not written and has the transaction aborted. It may take a moment longer than ctx, since readers wait for the end of every transaction. If
// that time does not suffice, the next transaction begins with it.
func (tx *Transaction) abort(ctx context.Context) txnOutcome {
	tx.cancel()
	limit := tx.t.p.c.cfg.RequestTimeout
	if ctx.Err() != nil {
		limit = min(limit, closeTimeout)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
	defer cancel()
	tx.t.p.abandon(ctx)
	tx.t.detach(tx)
	outcome := txnAborted
	if tx.begun() {
		tx.t.open = true
		outcome, _ = tx.t.settle(ctx)
	}
	tx.release(outcome)
	return outcome
}

// release tells the consumers what has become of the transaction.
func (tx *Transaction) release(outcome txnOutcome) {
	for _, c := range tx.mu.consumers {
		c.settled(outcome)
	}
	tx.mu.consumers = nil
}

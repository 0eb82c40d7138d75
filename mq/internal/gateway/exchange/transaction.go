package exchange

import (
	"cmp"
	"context"
	"slices"
)

// transaction buffers a channel's publications and verdicts (ack, nack and reject) since its last commit or rollback.
// It is no Kafka transaction: the brokers see nothing of it before Commit.
type transaction struct {
	publications     []*publication
	acknowledgements []acknowledgement
	bytes            int
	failed           bool // a queue has not taken one of the publications
}

// SelectTransactions makes publications and verdicts wait for Commit.
func (ch *Channel) SelectTransactions() error {
	if ch.confirms {
		return Refuse(PreconditionFailed, "cannot switch from confirm to tx mode")
	}
	ch.transactional = true
	return nil
}

var errNotTransactional = Refuse(PreconditionFailed, "channel is not transactional")

// Commit sends the transaction's publications and then, if all have reached their queues, its verdicts. It returns when
// the brokers have saved both. A failure may leave some of the publications, but never a verdict without them.
func (ch *Channel) Commit(ctx context.Context) error {
	if !ch.transactional {
		return errNotTransactional
	}
	c, b := ch.c, ch.c.b
	b.mu.Lock()
	publications := ch.tx.publications
	ch.tx.publications = nil
	b.mu.Unlock()

	for _, p := range publications {
		if err := ch.send(ctx, p); err != nil {
			return c.reply(err)
		}
	}

	if err := ch.Flush(ctx); err != nil {
		return err
	}
	if !ch.commitVerdicts() {
		return c.reply(Refuse(PreconditionFailed, "partial tx completion"))
	}
	return ch.Settle(ctx)
}

// commitVerdicts applies the transaction's verdicts and ends the transaction. It returns false if a publication has
// failed, or if the channel has stopped, which rolls the transaction back.
func (ch *Channel) commitVerdicts() bool {
	ch.c.b.mu.Lock()
	defer ch.c.b.mu.Unlock()
	tx := ch.tx
	if tx.failed || ch.stopped {
		return false
	}

	ch.tx = transaction{}
	ch.c.messageMemory.Release(tx.bytes)
	for _, ack := range tx.acknowledgements {
		ch.applyVerdictLocked(ack)
	}
	return true
}

// Rollback drops the transaction's publications and verdicts. Its deliveries are unacknowledged again.
func (ch *Channel) Rollback() error {
	if !ch.transactional {
		return errNotTransactional
	}
	ch.c.b.mu.Lock()
	defer ch.c.b.mu.Unlock()
	ch.rollbackLocked()
	return nil
}

func (ch *Channel) rollbackLocked() {
	for _, ack := range ch.tx.acknowledgements {
		ch.unacked = append(ch.unacked, ack.deliveries...)
	}
	slices.SortFunc(ch.unacked, func(a, b *delivery) int { return cmp.Compare(a.tag, b.tag) })
	ch.c.messageMemory.Release(ch.tx.bytes)
	ch.tx = transaction{}
}

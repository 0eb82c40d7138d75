package server

import (
	"cmp"
	"context"
	"slices"

	"github.com/vivarium-go/vivarium/mq"
)

// A retained publication needs two writes: first to the topic of retained messages, and then to its own topic. In that
// order a new subscription gets at least one of them. Between the writes the publication is staged.
//
// Invariant: a client's publications reach the producer in the order of their arrival.
//  1. stageLocked stages a retained publication, and any publication that follows a staged one. Reading goes on.
//  2. writeStaged takes all staged publications as a batch, and writes the retained messages among them.
//  3. It then passes the batch to the producer. What was staged meanwhile is the next batch.

// stageLocked stages a publication if it must wait, and reports whether it did.
func (c *conn) stageLocked(pub *publication) bool {
	idle := len(c.mu.staged) == 0
	if idle && !pub.retain {
		return false
	}

	c.mu.staged = append(c.mu.staged, pub)
	if idle {
		c.staging.Go(c.writeStaged)
	}
	return true
}

// writeStaged passes the staged publications to the producer, until there are none.
func (c *conn) writeStaged() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(c.mu.staged) > 0 {
		batch := c.mu.staged
		c.mu.Unlock()

		for i, err := range c.retain(batch) {
			// After a failure the client sends again, so no later publication may be written.
			if err := cmp.Or(err, context.Cause(c.ctx)); err != nil {
				batch[i].finish(err)
			} else {
				batch[i].produce()
			}
		}

		c.mu.Lock()
		c.mu.staged = slices.Delete(c.mu.staged, 0, len(batch))
	}
	c.mu.staged = nil
}

// retain writes the retained messages among some publications, and returns the outcome for each publication.
func (c *conn) retain(batch []*publication) []error {
	type outcome struct {
		index int
		err   error
	}
	outcomes := make(chan outcome, 2*len(batch)) // a retained message has two records at most
	errs := make([]error, len(batch))
	sent := 0

	for i, pub := range batch {
		if !pub.retain {
			continue
		}
		errs[i] = c.checkLease()
		if errs[i] != nil {
			continue
		}
		for _, r := range c.b.retained.records(&pub.record) {
			errs[i] = c.b.producer.Send(c.ctx, r, func(_ *mq.Record, err error) { outcomes <- outcome{i, err} })
			if errs[i] != nil {
				break
			}
			sent++
		}
	}

	for range sent {
		select {
		case o := <-outcomes:
			errs[o.index] = cmp.Or(errs[o.index], o.err)
		case <-c.ctx.Done():
			return slices.Repeat([]error{context.Cause(c.ctx)}, len(batch))
		}
	}
	return errs
}

// checkLease returns an error unless a retained message may be written now. The producer cannot take a record back. If
// the record arrived after the client had moved to another gateway, it would permanently replace a newer message. So a
// gateway that is cut off or was paused must not begin the write. probe checks that the topic's leader has responded
// lately, and verify that this connection still holds its client id's lock.
func (c *conn) checkLease() error {
	if err := c.b.retained.probe(c.ctx); err != nil {
		return err
	}
	return cmp.Or(c.lock.verify(c.ctx), context.Cause(c.ctx))
}

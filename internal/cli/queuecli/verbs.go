package queuecli

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"strings"

	"github.com/vivarium-go/vivarium/mq"
)

// This file implements the verbs of "vivarium queues" that change a queue or its messages.

// printDone prints what was done to the queue, unless that has failed.
func (c *call) printDone(failure error, done string) error {
	if failure != nil {
		return failure
	}
	_, err := fmt.Fprintln(c.stdout, done, quoteIfNeeded(c.queueConfig.Name))
	return err
}

// printCount prints how many messages a call has changed, also if it has failed after some.
func (c *call) printCount(done string, n int64, failure error) error {
	if failure != nil && n == 0 {
		return failure
	}
	_, err := fmt.Fprintln(c.stdout, done, n)
	return cmp.Or(failure, err)
}

// declare replaces the queue's declaration. It names each setting that this turns off, since its flag may only have
// been forgotten.
func (c *call) declare(q *mq.Queue) error {
	before, _ := c.client.DescribeGroupConfigs(c.ctx, c.queueConfig.Name) // Declare reports a failure
	if err := q.Declare(c.ctx); err != nil {
		return err
	}

	omitted := map[string]bool{
		"queue.filter":              len(c.queueConfig.Filter.Subjects)+len(c.queueConfig.Filter.Headers) == 0,
		"queue.order.by.key":        !c.queueConfig.OrderByKey,
		"queue.turns.by.key":        !c.queueConfig.TurnsByKey && c.queueConfig.KeyConcurrency == 0 && c.queueConfig.KeyInterval == 0,
		"queue.key.concurrency":     c.queueConfig.KeyConcurrency == 0,
		"queue.key.interval.ms":     c.queueConfig.KeyInterval == 0,
		"queue.durable.locks":       !c.queueConfig.DurableLocks,
		"queue.duplicate.window.ms": c.queueConfig.DuplicateWindow == 0,
	}
	for _, setting := range before {
		wasOn := setting.Value != "" && setting.Value != "false" && setting.Value != "0"
		if wasOn && omitted[setting.Name] {
			c.warn(fmt.Sprintf("the new declaration lacks %s=%s; to keep that, declare again with its flag", setting.Name, quoteIfNeeded(setting.Value)))
		}
	}
	return c.printDone(nil, "declared")
}

func (c *call) purge(q *mq.Queue) error {
	n, err := q.Purge(c.ctx)
	return c.printCount("purged", n, err)
}

func (c *call) delete(q *mq.Queue) error {
	kept, err := q.Delete(c.ctx)
	if err := c.printDone(err, "deleted"); err != nil {
		return err
	}
	if len(kept) == 0 {
		return nil
	}
	_, err = fmt.Fprintf(c.stdout, "kept, because other groups use them or no queue has created them: %s\n"+
		"a new queue of this name would find their records again\n", strings.Join(kept, ", "))
	return err
}

// chosenRefs returns the message references on the command line or, with -all, the reference of every message in list.
func (c *call) chosenRefs(list iter.Seq2[*mq.ListedMessage, error]) (refs []string, _ error) {
	if !c.all {
		return c.refs, nil
	}
	for m, err := range list {
		if err != nil {
			return nil, err
		}
		refs = append(refs, m.Ref)
	}
	return refs, nil
}

// withoutSchedules leaves the schedules out of a list of delayed messages.
func withoutSchedules(list messageList) messageList {
	return func(yield func(*mq.ListedMessage, error) bool) {
		for m, err := range list {
			isSchedule := err == nil && m.Repeat != nil
			if !isSchedule && !yield(m, err) {
				return
			}
		}
	}
}

// printChanged reports the number of changed messages, like printCount. It also returns an error if a reference on the
// command line changed no message.
func (c *call) printChanged(done string, n int, failure error) error {
	named := map[string]bool{}
	for _, ref := range c.refs {
		named[ref] = true
	}
	if err := c.printCount(done, int64(n), failure); err != nil || n >= len(named) {
		return err
	}
	return fmt.Errorf("%d of the %d references name nothing that could be %s", len(named)-n, len(named), done)
}

func (c *call) cancel(q *mq.Queue) error {
	if c.id != "" {
		n, err := q.Cancel(c.ctx, c.id)
		return c.printCount("cancelled", int64(n), err)
	}
	if c.key != "" {
		n, err := q.CancelKey(c.ctx, c.key)
		return c.printCount("cancelled", int64(n), err)
	}
	refs, err := c.chosenRefs(withoutSchedules(q.Delayed(c.ctx)))
	if err != nil {
		return err
	}

	var delayed, inTopic []string
	for _, ref := range refs {
		if strings.Contains(ref, ":") { // only a message in a topic has the topic in its reference
			inTopic = append(inTopic, ref)
		} else {
			delayed = append(delayed, ref)
		}
	}

	n, err := q.CancelDelayed(c.ctx, delayed...)
	if err != nil || len(inTopic) == 0 {
		return c.printChanged("cancelled", n, err)
	}
	more, err := q.CancelListed(c.ctx, inTopic...)
	return c.printChanged("cancelled", n+more, err)
}

func (c *call) retry(q *mq.Queue) error {
	if c.all {
		n, err := q.RetryAllNow(c.ctx)
		return c.printCount("retried", int64(n), err)
	}
	n, err := q.RetryNow(c.ctx, c.refs...)
	return c.printChanged("retried", n, err)
}

var errNoDeadLetters = errors.New("the queue has no topic for dead letters")

func (c *call) redrive(q *mq.Queue) error {
	if c.queueConfig.DeadLetters == "" {
		return errNoDeadLetters
	}
	if c.all {
		n, err := q.Redrive(c.ctx)
		return c.printCount("redriven", int64(n), err)
	}
	n, err := q.RedriveLetters(c.ctx, c.refs...)
	return c.printChanged("redriven", n, err)
}

func (c *call) drop(q *mq.Queue) error {
	if c.queueConfig.DeadLetters == "" {
		return errNoDeadLetters
	}
	refs, err := c.chosenRefs(q.DeadLetters(c.ctx))
	if err != nil {
		return err
	}
	n, err := q.DropLetters(c.ctx, refs...)
	return c.printChanged("dropped", n, err)
}

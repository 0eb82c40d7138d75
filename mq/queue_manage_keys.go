package mq

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
)

// FindKey and CancelKey are Find and Cancel with another queueadmin.Selector. This file has what only keys need.

func init() {
	queueseam.CheckKey = func(ctx context.Context, q any, key string) error {
		return q.(*Queue).checkKey(ctx, "deleting results by key", key)
	}
}

// FindKey is [Queue.Find] for the messages with this Message.Key, such as all jobs of one tenant. It leaves out the
// cancelled ones. Keys have no index, so each call reads all of the queue's unfinished messages and dead letters.
//
// An error ends the sequence. Errors: ErrInvalidRequest for an empty key, or one above 1 MB; ErrClosed;
// errors.ErrUnsupported on Apache Kafka, and until every broker with replicas is upgraded.
func (q *Queue) FindKey(ctx context.Context, key string) iter.Seq2[*ListedMessage, error] {
	return func(yield func(*ListedMessage, error) bool) {
		err := q.checkKey(ctx, "finding messages by key", key)
		if err == nil {
			err = q.find(ctx, queueadmin.Selector{Key: queueadmin.Name(key)}, func(m *ListedMessage, err error) bool {
				return m.State == StateCancelled || yield(m, err)
			})
		}
		if err != nil {
			yield(nil, q.failed("find messages of", err))
		}
	}
}

// CancelKey is [Queue.Cancel] for the messages and schedules with this Message.Key, also those in a long backlog. It
// drops their dead letters too, and returns the number of all these, which may be 0. Once it has returned nil, no
// message with the key that was sent before the call starts or is found. As with Cancel, a handler that is running may
// take longer to return, and the caller's own message is spared. Later messages with the key run as usual.
//
// CancelKey waits for the messages that are being dead-lettered, and for a Redrive that is under way. It reads the
// whole queue, as [Queue.FindKey] does, and needs the permissions of Cancel and of [Queue.DropLetters]. After an error
// it is safe to call again.
//
// Errors, whose texts say more:
//
//   - ErrInvalidRecordState if a message cannot be cancelled now: it waits for an open transaction, behind 250,000
//     other unfinished messages of its partition, or in a long backlog that it shares with another key of the same
//     hash. The others are cancelled.
//   - ErrOffsetMetadataTooLarge as for DropLetters. The unfinished messages are cancelled.
//   - The errors of FindKey.
func (q *Queue) CancelKey(ctx context.Context, key string) (int, error) {
	c := &canceller{q: q}
	err := c.cancelKey(ctx, key)
	return c.cancelled, q.failed("cancel messages of", err)
}

// checkKey refuses a key that no call can look for, and brokers that cannot. what names the feature in errors.
func (q *Queue) checkKey(ctx context.Context, what, key string) error {
	if err := checkSought("key", key); err != nil {
		return err
	}
	if q.producer.isClosed() {
		return ErrClosed
	}
	if known, err := q.c.brokersHeedMarks(ctx); err != nil || known {
		return err
	}
	return unsupported(what)
}

func (c *canceller) cancelKey(ctx context.Context, key string) error {
	if err := c.q.checkKey(ctx, "cancelling messages by key", key); err != nil {
		return err
	}
	if err := c.begin(ctx, queueadmin.Selector{Key: queueadmin.Name(key)}); err != nil {
		return err
	}

	// A pass follows the way of a message. The next pass finds what has gone back meanwhile: a successor that a handler
	// has sent, or a dead letter that was redriven.
	var lettersErr error
	for pass := range cancelPassesMax {
		if err := c.search(ctx, queueadmin.FindDelayed, c.cancelDelayed); err != nil {
			return err
		}
		before := c.cancelled
		if err := c.cancelDueOfKey(ctx); err != nil {
			return err
		}
		var hadLetters bool
		hadLetters, lettersErr = c.dropLetters(ctx)
		if pass > 0 && c.cancelled == before && (!hadLetters || lettersErr != nil) {
			break
		}
	}
	return oneLine(c.refusal, lettersErr)
}

// cancelDueOfKey has the leaders find and cancel the key's messages that are in their topics. It returns when none of
// them is dying.
func (c *canceller) cancelDueOfKey(ctx context.Context) (err error) {
	if !c.declared { // a call that finds nothing declares nothing
		if found, err := c.findsDue(ctx); !found {
			return err
		}
	}
	queue := c.queue
	queue.Spared, err = parseRefsWithTopic(c.q.callersRefs(ctx))
	if err != nil {
		return err
	}

	for attempt := 1; ; attempt++ {
		c.refusal = nil // the leaders look at all of the key's messages again
		result, err := c.cancelAtLeaders(ctx, queue)
		if err != nil {
			return err
		}
		c.noteSpared(ctx, result)
		if !slices.ContainsFunc(result.Parts, func(p queueadmin.Part) bool { return p.Counts.Dying > 0 }) {
			return nil
		}
		if err := c.q.c.sleep(ctx, c.q.c.backoff(attempt)); err != nil {
			return fmt.Errorf("a message with the key waits for its dead letter to be written: %w", err)
		}
	}
}

// findsDue reports whether a selected message is in its topic.
func (c *canceller) findsDue(ctx context.Context) (bool, error) {
	for _, err := range c.q.list(ctx, cancelling, queueadmin.Find, c.queue) {
		return err == nil, err
	}
	return false, nil
}

// noteSpared deals with the caller's own messages that have the key, as Cancel does.
func (c *canceller) noteSpared(ctx context.Context, result *queueadmin.Result) {
	var refs []string
	for _, part := range result.Parts {
		for _, offset := range part.Offsets {
			refs = append(refs, part.Topic+":"+refOf(part.Index, offset))
		}
	}
	_, deferred := c.q.spareCaller(ctx, refs)
	c.cancelled += deferred
}

// dropLetters drops the selected dead letters, and reports whether it has found any.
func (c *canceller) dropLetters(ctx context.Context) (found bool, _ error) {
	var refs []string
	var listErr error
	for m, err := range c.q.findLetters(ctx, c.queue) {
		if err != nil {
			listErr = err // the other partitions' letters are dropped all the same
			break
		}
		refs = append(refs, m.Ref)
	}
	if len(refs) == 0 {
		return false, listErr
	}
	n, err := c.q.chooseLetters(ctx, c.queue.DeadLetters, refs, dropLettersInTurn)
	c.cancelled += n
	return true, cmp.Or(listErr, err)
}

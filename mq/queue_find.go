package mq

import (
	"context"
	"fmt"
	"iter"

	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
)

// MessageState says where in its queue a ListedMessage is.
type MessageState string

// The states of a message. A finished message has none.
const (
	// StateDelayed is that of a message that is not due before its DeliverAt.
	StateDelayed MessageState = "delayed"
	// StateReady is that of a message that waits for a receiver. Until the queue has read that far, a duplicate has it
	// too, and so may a message that will be blocked by its key, or that runs and has just got a new leader.
	StateReady MessageState = "ready"
	// StateBlocked is that of a message that waits behind another of its key, or for the end of a transaction.
	StateBlocked MessageState = "blocked"
	// StateRunning is that of a message that a receiver is handling, or has fetched ahead.
	StateRunning MessageState = "running"
	// StateRetrying is that of a message that has failed or was postponed, and comes again at its DeliverAt. A message
	// that waits because of crashes has it too. Its Reason says so, and its DeliverAt holds if the receivers live on.
	StateRetrying MessageState = "retrying"
	// StateCancelled is that of a cancelled message until its handler, or those before it with its key, are done.
	StateCancelled MessageState = "cancelled"
	// StateDying is that of a message that is given up, until its dead letter is written.
	StateDying MessageState = "dying"
	// StateDead is that of a dead letter.
	StateDead MessageState = "dead"
)

var errEmptyID = fmt.Errorf("the ID is empty: %w", ErrInvalidRequest)

// Find yields the queue's messages with this Message.ID, each with its State: first the delayed ones, then the other
// unfinished ones, then the dead letters. It yields nothing for a message that has finished, just as for one that was
// never sent. A message that moves on during the call may come twice, but is missed only if it is redriven. Reason is
// the last error, as far as [Queue.Retrying] has it.
//
// There is no index of IDs: Find reads all of the queue's unfinished messages and dead letters, a page at a time. So it
// suits an occasional question, and not polling. It needs the rights of Retrying, and to go on to dead letters those of
// DeadLetters.
//
// An error is the last value. Errors: ErrInvalidRequest for an empty ID; ErrClosed; errors.ErrUnsupported as for
// Client.Queues.
func (q *Queue) Find(ctx context.Context, id string) iter.Seq2[*ListedMessage, error] {
	return func(yield func(*ListedMessage, error) bool) {
		if err := q.find(ctx, id, yield); err != nil {
			yield(nil, q.failed("find a message of", err))
		}
	}
}

func (q *Queue) find(ctx context.Context, id string, yield func(*ListedMessage, error) bool) error {
	const what = "finding a message"
	if id == "" {
		return errEmptyID
	}
	queue, _, err := q.lookUp(ctx, what) // with the topics that the cluster has stored for it
	if err != nil {
		return err
	}
	queue.ID = queueadmin.Name(id) // the message ID to search for

	// The lists are lazy, and in the order in which a message passes through them, so that none slips past the search.
	for _, list := range []messageList{
		q.list(ctx, what, queueadmin.FindDelayed, queue),
		q.list(ctx, what, queueadmin.Find, queue),
		q.findLetters(ctx, queue),
	} {
		for m, err := range list {
			if err != nil || !yield(m, nil) {
				return err
			}
		}
	}
	return nil
}

// findLetters yields the dead letters with queue.ID. It goes by the stored topic of dead letters, which the local
// configuration need not name.
func (q *Queue) findLetters(ctx context.Context, queue queueadmin.Queue) messageList {
	return func(yield func(*ListedMessage, error) bool) {
		if queue.DeadLetters == "" {
			return
		}
		stored := &Queue{c: q.c, cfg: q.cfg, topics: q.topics, producer: q.producer}
		stored.cfg.DeadLetters = queue.DeadLetters

		for m, err := range stored.DeadLetters(ctx) {
			wanted := err != nil || m.ID == string(queue.ID)
			if wanted && !yield(m, err) {
				return
			}
		}
	}
}

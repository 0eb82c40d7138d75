package exchange

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// An exclusive queue belongs to one connection, and has only a znode to delete. Any other queue is shared: it also has
// topics and a share group, and is deleted in steps. Its znode first gets the state Deleting, and peers.announce waits
// until every gateway knows that. Then the bindings, the topics, the group and the znode go. If the group still has
// members, the znode stays as Deleted, which a new declaration may replace. A sweeper, a gateway's background task,
// finishes what is left.
//
// A foreign topic has the name of a queue's topic, but was not created for that queue. It is never deleted.

// DeleteQueue deletes a queue if it exists, and returns the number of its ready messages.
func (ch *Channel) DeleteQueue(ctx context.Context, name string, ifUnused, ifEmpty bool) (messages int, _ error) {
	b := ch.c.b
	err := ch.c.do(ctx, func(ctx context.Context) error {
		name, err := ch.queueName(name)
		if err != nil {
			return err
		}
		q, err := ch.useQueue(ctx, name, mq.ACLDelete)
		if isNotFound(err) {
			return nil
		}
		if err != nil {
			return err
		}

		messages, err = b.checkAndDelete(ctx, q, ifUnused, ifEmpty)
		if isNotFound(err) {
			return nil
		}
		if err != nil {
			return err
		}
		return b.catalog.sync(ctx) // so that the queue and its bindings no longer count for the limits
	})
	return messages, err
}

// checkAndDelete deletes a queue if checkDeletion allows it. Only a shared queue needs the lock of its znode.
func (b *backend) checkAndDelete(ctx context.Context, q *queue, ifUnused, ifEmpty bool) (messages int, err error) {
	if q.exclusive() {
		if messages, err = b.checkDeletion(ctx, q, ifUnused, ifEmpty); err != nil {
			return messages, err
		}
		return messages, b.deleteExclusive(ctx, q)
	}

	err = b.catalog.changeQueue(ctx, q, func(lock *znodeLock, e *entry) (err error) {
		if messages, err = b.checkDeletion(ctx, q, ifUnused, ifEmpty); err != nil {
			return err
		}
		if ifEmpty {
			return b.deleteIfEmpty(ctx, lock, q, *e.Queue)
		}
		return b.deleteShared(ctx, lock, q)
	})
	return messages, err
}

// checkDeletion counts a queue's ready messages, and returns an error if the client's conditions do not hold.
func (b *backend) checkDeletion(ctx context.Context, q *queue, ifUnused, ifEmpty bool) (int, error) {
	if ifUnused {
		// The consumers of dead gateways must not count as use.
		if err := b.reclaimConsumers(ctx, q); err != nil {
			return 0, err
		}
	}
	messages, err := q.count(ctx, exactCount)
	switch {
	case err != nil:
		return 0, err
	case ifUnused && q.consumers() > 0:
		return messages, Refuse(PreconditionFailed, "%s in use", q)
	case ifEmpty && messages > 0:
		return messages, q.notEmpty()
	}
	return messages, nil
}

// deleteIfEmpty deletes a shared queue that was empty a moment ago, unless it has got a message since. The caller holds
// the lock of its znode, which has def. If the gateway ends halfway, a sweeper opens the queue again.
func (b *backend) deleteIfEmpty(ctx context.Context, lock *znodeLock, q *queue, def topology.Queue) error {
	reopen := func(cause error) error {
		def.Closing = false
		return cmp.Or(b.znodes.setState(def, topology.Ready), cause)
	}

	// The queue stays Ready, but gets the flag Closing. No gateway confirms a message to such a queue, so the count
	// includes every confirmed message.
	def.Closing = true
	if err := b.znodes.setState(def, topology.Ready); err != nil {
		return reopen(err)
	}
	if err := b.peers.announce(ctx); err != nil {
		return reopen(err)
	}
	messages, err := q.count(ctx, exactCount)
	if err != nil {
		return reopen(err)
	}
	if messages > 0 {
		return reopen(q.notEmpty())
	}
	return b.deleteShared(ctx, lock, q)
}

func (q *queue) notEmpty() error { return Refuse(PreconditionFailed, "%s not empty", q) }

// deleteShared deletes a shared queue. The caller holds the znode's lock, which deleteShared may release. If the
// brokers cannot delete the topics now, a sweeper deletes them later.
func (b *backend) deleteShared(ctx context.Context, lock *znodeLock, q *queue) error {
	if err := b.znodes.setState(*q.def, topology.Deleting); err != nil {
		return err
	}
	if err := b.peers.announce(ctx); err != nil {
		return err
	}
	if err := b.unbindAll(ctx, q.def.ID); err != nil {
		return err
	}
	err := b.finishDeletionAndUnlock(ctx, lock, q.def)
	b.warnOfCluster("cannot delete the topics of a queue yet", err, "queue", q.def.Name)
	return nil
}

// deleteExclusive deletes an exclusive queue. Only its owner's gateway calls it, so it needs no lock.
func (b *backend) deleteExclusive(ctx context.Context, q *queue) error {
	if err := b.endExclusive(q); err != nil {
		return err
	}
	if err := b.peers.announce(ctx); err != nil {
		return err
	}
	return b.unbindAll(ctx, q.def.ID)
}

// endExclusive ends an exclusive queue and deletes its znode, but not that of a later queue with its name.
func (b *backend) endExclusive(q *queue) error {
	b.mu.Lock()
	wasGone := q.gone
	q.endLocked()
	b.mu.Unlock()
	if wasGone {
		return nil
	}

	sent := false
	return gateway.Again(b.ctx, func() error {
		if sent { // the response was lost: the deletion may have succeeded, and the name been taken again
			if err := b.catalog.sync(b.ctx); err != nil {
				return err
			}
			if e := b.catalog.entry(topology.QueuesDir, q.znode()); !e.isQueue(q.def.ID) {
				return nil
			}
		}
		sent = true
		// Delete only while this gateway is registered. After its eviction, another queue may have taken the name.
		return b.znodes.removeQueueWhile(b.znodes.Path(topology.GatewaysDir, b.id), q)
	})
}

// finishDeletion deletes the topics, the share group and the znode of a queue that is Deleting or Deleted. The caller
// holds the lock of the znode.
func (b *backend) finishDeletion(ctx context.Context, def *topology.Queue) error {
	lastWrites, err := b.deleteStorage(ctx, def)
	if err != nil {
		return err
	}
	return b.znodes.writeEach(lastWrites)
}

// finishDeletionAndUnlock is like finishDeletion, but makes the last writes in one transaction with the lock's release.
func (b *backend) finishDeletionAndUnlock(ctx context.Context, lock *znodeLock, def *topology.Queue) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	lastWrites, err := b.deleteStorage(ctx, def)
	if err != nil {
		return gateway.Ignore(err, zk.ErrNoNode)
	}
	err = lock.release(lastWrites...)
	if errors.Is(err, zk.ErrNoNode) { // a topic's note (see deleteStorage) has just been removed by WidenTopics
		return b.znodes.writeEach(lastWrites)
	}
	return err
}

// deleteStorage deletes the topics and the share group of a queue, and returns the writes that record the outcome.
func (b *backend) deleteStorage(ctx context.Context, def *topology.Queue) ([]zk.Op, error) {
	q := b.newQueue(def, b.catalog.host(def.VirtualHost))
	own, err := q.deletableTopics(ctx) // all but the foreign ones
	if err != nil {
		return nil, err
	}
	if def.State != topology.Deleted { // a Deleted queue has been through this step
		if q.options().DeadLetterExchange != nil {
			// Routing the queue's remaining dead letters needs its znode.
			if err := b.brokerLetters.awaitRouted(ctx, def.Topic); err != nil {
				return nil, err
			}
		}
		if err := b.deleteTopics(ctx, own); err != nil {
			return nil, err
		}
	}
	writes, err := b.znodes.RemoveNoteOps(ctx, q.topics()) // a note is a znode that marks a topic with too few replicas
	if err != nil {
		return nil, err
	}

	removeZnode := zk.DeleteOp(b.znodes.Path(topology.QueuesDir, q.znode()), zk.AnyVersion)
	if hasForeignTopic := len(own) != len(q.topics()); hasForeignTopic { // the group of that name may be foreign too
		return append(writes, removeZnode), nil
	}
	switch err := q.deleteGroup(ctx); {
	case err == nil:
		return append(writes, removeZnode), nil
	case !errors.Is(err, mq.ErrNonEmptyGroup):
		return nil, err
	}

	// The group still has members, such as a killed gateway's receivers. They may take long to expire, so free the name
	// for a new declaration now.
	if def.State != topology.Deleted {
		writes = append(writes, b.znodes.stateOp(*def, topology.Deleted))
	}
	return writes, nil
}

// deleteTopics deletes topics of a queue. The caller holds the lock of its znode.
func (b *backend) deleteTopics(ctx context.Context, topics []string) error {
	for _, topic := range topics {
		// If the session has ended meanwhile, so has the lock, and the topic may be that of a new queue.
		if err := b.catalog.ensureFresh(ctx); err != nil {
			return err
		}
		if err := b.own.kafka.DeleteTopics(ctx, topic); gateway.Ignore(err, mq.ErrUnknownTopicOrPartition) != nil {
			return err
		}
	}
	return nil
}

// leaveTime is how long deleteGroup waits for the members of a share group to leave.
const leaveTime = 200 * time.Millisecond

func (q *queue) deleteGroup(ctx context.Context) error {
	began := time.Now()
	return withQueue(q.b.own, q.config(), func(stored *mq.Queue) error {
		for attempts := 1; ; attempts++ {
			_, err := stored.Delete(ctx)
			if !errors.Is(err, mq.ErrNonEmptyGroup) || time.Since(began) > leaveTime || retry.Sleep(ctx, pollBackoff.Delay(attempts)) != nil {
				return err
			}
		}
	})
}

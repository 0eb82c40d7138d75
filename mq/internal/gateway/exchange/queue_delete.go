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

		remove := func(lock *znodeLock, e *entry) (err error) {
			if ifUnused {
				// The consumers of dead gateways must not count as use.
				if err := b.reclaimConsumers(ctx, q); err != nil {
					return err
				}
			}
			switch messages, err = q.count(ctx, exactCount); {
			case err != nil:
				return err
			case ifUnused && q.consumers() > 0:
				return Refuse(PreconditionFailed, "%s in use", q)
			case ifEmpty && messages > 0:
				return q.notEmpty()
			case ifEmpty && !q.exclusive():
				return b.deleteIfEmpty(ctx, lock, q, *e.Queue)
			}
			return b.deleteQueue(ctx, lock, q)
		}
		if q.exclusive() {
			err = remove(nil, nil) // only its owner changes an exclusive queue, so it needs no lock
		} else {
			err = b.catalog.changeQueue(ctx, q, remove)
		}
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

// deleteIfEmpty deletes a shared queue that was empty a moment ago, unless it has got a message since. The caller holds
// the lock of its znode, which has def. If the gateway ends halfway, a sweeper opens the queue again.
func (b *backend) deleteIfEmpty(ctx context.Context, lock *znodeLock, q *queue, def topology.Queue) error {
	reopen := func(cause error) error {
		def.Closing = false
		return cmp.Or(b.znodes.setState(def, topology.Ready), cause)
	}

	// No gateway confirms a message to a closing queue, so the count includes every confirmed message.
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
	return b.deleteQueue(ctx, lock, q)
}

func (q *queue) notEmpty() error { return Refuse(PreconditionFailed, "%s not empty", q) }

// deleteQueue deletes a queue. For a shared queue the caller holds the znode's lock, which deleteQueue may release. For
// an exclusive queue lock is nil. If the brokers cannot delete the topics now, a sweeper deletes them later.
func (b *backend) deleteQueue(ctx context.Context, lock *znodeLock, q *queue) error {
	var err error
	if q.exclusive() {
		err = b.removeExclusive(q)
	} else {
		err = b.znodes.setState(*q.def, topology.Deleting)
	}
	if err != nil {
		return err
	}
	if err := b.peers.announce(ctx); err != nil {
		return err
	}
	if err := b.unbindAll(ctx, q.def.ID); err != nil {
		return err
	}
	if !q.exclusive() {
		b.warnOfCluster("cannot delete the topics of a queue yet", b.finishDeletionAndUnlock(ctx, lock, q.def), "queue", q.def.Name)
	}
	return nil
}

// removeExclusive deletes the znode of an exclusive queue, but not that of a later queue with its name.
func (b *backend) removeExclusive(q *queue) error {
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
	if errors.Is(err, zk.ErrNoNode) { // WidenTopics has just removed a topic's znode
		return b.znodes.writeEach(lastWrites)
	}
	return err
}

// deleteStorage deletes the topics and the share group of a queue, and returns the writes that record the outcome.
func (b *backend) deleteStorage(ctx context.Context, def *topology.Queue) ([]zk.Op, error) {
	q := b.newQueue(def, b.catalog.host(def.VirtualHost))
	own, err := q.ownTopics(ctx)
	if err != nil {
		return nil, err
	}
	if def.State != topology.Deleted {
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

	if len(own) == len(q.topics()) { // with a foreign topic, the group of that name may be foreign too
		err = q.deleteGroup(ctx)
	}
	switch {
	case err == nil:
		return append(writes, zk.DeleteOp(b.znodes.Path(topology.QueuesDir, q.znode()), zk.AnyVersion)), nil
	case !errors.Is(err, mq.ErrNonEmptyGroup):
		return nil, err
	case def.State == topology.Deleted:
		return writes, nil
	}
	// The group still has members, such as a killed gateway's receivers. They may take long to expire, so free the name
	// for a new declaration now.
	return append(writes, b.znodes.stateOp(*def, topology.Deleted)), nil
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

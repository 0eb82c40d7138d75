package exchange

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// A shared queue consists of a znode, topics and a share group, which cannot be created or deleted atomically. So the
// znode records a state, from which any gateway's sweeper can finish the work.
//
// Invariant: only a Ready queue is in the routing table, and the state changes only under the znode's lock.
//  1. Creating: createShared has written the znode, and creates the topics and the group.
//  2. Ready: clients use the queue.
//  3. Deleting: deleteQueue removes the bindings, and finishDeletion deletes the topics, the group and the znode.
//  4. Deleted: the topics are gone, but the group still has members. A client may declare the name again.

// createFromScratch is createShared for the usual case, in two writes: the queue has one topic, all releases read its
// znode, and nothing of it exists. In any other case it returns false and no error.
func (c *Connection) createFromScratch(ctx context.Context, def topology.Queue) (created bool, _ error) {
	b := c.b
	def.State = topology.Creating
	def.Marked = true
	def.Topic = topology.QueueTopic(b.cfg.Name, def.VirtualHost, def.Name, false)
	q := b.newQueue(&def, nil)
	z := topology.Znode{Queue: &def}
	if q.options().Levels() > 1 || z.LaterFeature() != "" {
		return false, nil
	}
	if !b.rights.allowsEverything(ctx) { // an earlier release's sweeper would adopt an existing topic, whatever the user's rights are
		if exists, err := b.topics.exists(ctx, def.Topic); exists || err != nil {
			return false, err
		}
	}

	lock := b.znodes.lockOf(topology.QueuesDir, q.znode())
	if err := lock.tryAcquire(b.znodes.createOp(topology.QueuesDir, q.znode(), z, zk.Persistent), b.znodes.NoteOp(def.Topic)); err != nil {
		return false, gateway.Ignore(err, zk.ErrNodeExists)
	}
	defer lock.unlock()
	if err := b.catalog.sync(ctx); err != nil {
		return false, err
	}
	q.applyPolicies(b.catalog.host(def.VirtualHost)) // whoever changes them from now on sees the znode

	err := q.writeMarked(func(settings []mq.ConfigChange) error {
		return c.user.kafka.CreateTopic(ctx, newTopic(def.Topic, settings))
	})
	if errors.Is(err, mq.ErrTopicAlreadyExists) { // createShared decides whether the queue may adopt the topic
		return false, q.removeZnodes(ctx)
	}
	if err != nil {
		return false, gateway.Ignore(q.undoCreation(ctx, nil, err), mq.ErrInvalidTopicException) // see twins.go
	}
	if err := q.declareGroup(ctx); err != nil {
		return false, q.undoCreation(ctx, q.topics(), err)
	}

	if err := lock.release(b.znodes.stateOp(def, topology.Ready)); err != nil {
		return false, err
	}
	return true, b.peers.announce(ctx)
}

// undoCreation deletes a queue that the brokers have refused, and returns the refusal. After any other failure a
// sweeper finishes the creation. created has the topics that this declaration has created. Any other topic stays, even
// if it was missing a moment ago.
func (q *queue) undoCreation(ctx context.Context, created []string, cause error) error {
	b := q.b
	if AsError(cause).Code == InternalError {
		return cause
	}
	if len(created) == len(q.topics()) {
		q.def.State = topology.Deleting
		return errors.Join(cause, b.znodes.setState(*q.def, topology.Deleting), b.finishDeletion(ctx, q.def))
	}
	// The state Deleting would let a sweeper delete all the topics.
	return errors.Join(cause, b.deleteTopics(ctx, created), q.removeZnodes(ctx))
}

// removeZnodes removes the znode of a queue that never was Ready, and the notes of its topics.
func (q *queue) removeZnodes(ctx context.Context) error {
	b := q.b
	notes, err := b.znodes.RemoveNoteOps(ctx, q.topics())
	return errors.Join(err, b.znodes.writeEach(notes), b.znodes.remove(topology.QueuesDir, q.znode()))
}

// createShared creates a shared queue. The caller holds the lock of its znode, which is missing or Deleted. If the
// gateway ends halfway, a sweeper goes on.
func (c *Connection) createShared(ctx context.Context, def topology.Queue) error {
	def.State = topology.Creating
	def.Marked = true
	b, q := c.b, c.b.newQueue(&def, nil)
	existing, err := c.checkExistingTopics(ctx, q)
	if err == nil {
		err = b.catalog.sync(ctx)
	}

	e := b.catalog.entry(topology.QueuesDir, q.znode())
	markedDeleted := e != nil && e.Queue != nil && e.Queue.State == topology.Deleted
	if err == nil && markedDeleted {
		err = b.znodes.setState(def, topology.Creating)
	} else if err == nil {
		err = b.znodes.create(topology.QueuesDir, q.znode(), topology.Znode{Queue: &def}, zk.Persistent)
	}
	if err == nil {
		err = b.catalog.sync(ctx)
	}

	if e := b.catalog.entry(topology.QueuesDir, q.znode()); err != nil || !e.isQueue(def.ID) {
		return err // an exclusive queue has come first
	}
	q.applyPolicies(b.catalog.host(def.VirtualHost)) // whoever changes them from now on sees the znode

	created, err := c.createTopics(ctx, q, existing)
	if err == nil {
		err = q.declareGroup(ctx)
	}
	if err != nil {
		return q.undoCreation(ctx, created, err)
	}
	return b.znodes.setState(def, topology.Ready)
}

// checkExistingTopics returns the topics of a new queue that exist already, and checks the rights to adopt them. The
// right to create each topic is checked here too, because a sweeper may finish the creation with the gateway's login.
func (c *Connection) checkExistingTopics(ctx context.Context, q *queue) (existing []string, _ error) {
	for _, topic := range q.topics() {
		exists, err := c.b.topics.exists(ctx, topic)
		if err == nil {
			err = c.need(ctx, mq.ACLCreate, "queue", q.def.Name, topic)
		}
		if err == nil && exists {
			existing = append(existing, topic)
			err = c.needToAdopt(ctx, q, topic)
		}
		if err != nil {
			return nil, err
		}
	}
	return existing, nil
}

// needToAdopt checks the rights to make an existing topic a part of a queue. The topic will lose its acknowledged
// records, and be deleted with the queue.
func (c *Connection) needToAdopt(ctx context.Context, q *queue, topic string) error {
	return cmp.Or(c.need(ctx, mq.ACLRead, "queue", q.def.Name, topic), c.need(ctx, mq.ACLDelete, "queue", q.def.Name, topic))
}

// createTopics creates or adopts the topics of a new queue. It returns those that it has created, also with an error.
func (c *Connection) createTopics(ctx context.Context, q *queue, existing []string) (created []string, _ error) {
	for _, topic := range q.topics() {
		if !slices.Contains(existing, topic) {
			err := q.createTopic(ctx, c.user, topic)
			if err == nil {
				created = append(created, topic)
				continue
			}
			if errors.Is(err, mq.ErrTopicAlreadyExists) { // another client has just created it
				err = c.needToAdopt(ctx, q, topic)
			}
			if err != nil {
				return created, err
			}
		}

		if err := q.adoptTopic(ctx, c.user, topic); err != nil {
			return created, err
		}
	}
	return created, nil
}

// deleteIfEmpty deletes a shared queue that was empty a moment ago, unless it has got a message since. The caller holds
// the lock of its znode, which has def. If the gateway ends halfway, a sweeper opens the queue again.
func (b *backend) deleteIfEmpty(ctx context.Context, lock *znodeLock, q *queue, def topology.Queue) error {
	def.Closing = true
	err := b.znodes.setState(def, topology.Ready)
	messages := 0
	if err == nil {
		err = b.peers.announce(ctx)
	}
	if err == nil {
		messages, err = q.count(ctx, true)
	}
	if err == nil && messages == 0 {
		return b.deleteQueue(ctx, lock, q)
	}
	def.Closing = false
	return cmp.Or(b.znodes.setState(def, topology.Ready), err, q.notEmpty())
}

func (q *queue) notEmpty() error { return Refuse(PreconditionFailed, "%s not empty", q) }

// deleteQueue deletes a queue. For a shared queue the caller holds the znode's lock, and does nothing more under
// it. If the brokers cannot delete the topics now, a sweeper deletes them later.
func (b *backend) deleteQueue(ctx context.Context, lock *znodeLock, q *queue) error {
	var err error
	if q.exclusive() {
		err = b.removeExclusive(q)
	} else {
		err = b.znodes.setState(*q.def, topology.Deleting)
	}
	if err == nil {
		err = b.peers.announce(ctx)
	}
	if err == nil {
		err = b.unbindAll(ctx, q.def.ID)
	}
	if err == nil && !q.exclusive() {
		ctx, cancel := context.WithTimeout(ctx, stepTimeout)
		defer cancel()
		lastWrites, failure := b.deleteStorage(ctx, q.def)
		if failure == nil {
			failure = lock.release(lastWrites...)
		}
		if errors.Is(failure, zk.ErrNoNode) { // WidenTopics has just removed a topic's note
			failure = b.znodes.writeEach(lastWrites)
		}
		b.warnOfCluster("cannot delete the topics of a queue yet", failure, "queue", q.def.Name)
	}
	return err
}

// removeExclusive deletes the znode of an exclusive queue, but not that of a later queue with its name.
func (b *backend) removeExclusive(q *queue) error {
	q.b.mu.Lock()
	again := q.gone
	q.endLocked()
	q.b.mu.Unlock()
	if again {
		return nil
	}
	return gateway.Again(b.ctx, func() error {
		if again {
			if err := b.catalog.sync(b.ctx); err != nil {
				return err
			}
			if e := b.catalog.entry(topology.QueuesDir, q.znode()); !e.isQueue(q.def.ID) {
				return nil
			}
		}
		again = true
		return b.znodes.removeQueueWhile(b.znodes.Path(topology.GatewaysDir, b.id), q) // an evicted gateway has lost the name
	})
}

// leaveTime is how long deleteGroup waits for the members of a share group to leave.
const leaveTime = 200 * time.Millisecond

// finishDeletion deletes the topics, the share group and the znode of a queue that is Deleting or Deleted. The caller
// holds the lock of the znode.
func (b *backend) finishDeletion(ctx context.Context, def *topology.Queue) error {
	lastWrites, err := b.deleteStorage(ctx, def)
	if err != nil {
		return err
	}
	return b.znodes.writeEach(lastWrites)
}

// deleteStorage deletes the topics and the share group of a queue, and returns the writes that record the outcome.
func (b *backend) deleteStorage(ctx context.Context, def *topology.Queue) ([]zk.Op, error) {
	q := b.newQueue(def, b.catalog.host(def.VirtualHost))
	own, err := q.ownTopics(ctx)
	if err != nil {
		return nil, err
	}
	if def.State != topology.Deleted {
		if err := q.deleteTopics(ctx, own); err != nil {
			return nil, err
		}
	}
	writes, err := b.znodes.RemoveNoteOps(ctx, q.topics())
	if err != nil {
		return nil, err
	}

	if len(own) == len(q.topics()) { // the group of a foreign topic's name may be foreign too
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
	// The receivers of a killed gateway stay members for longer than a client can wait to declare the name again.
	return append(writes, b.znodes.stateOp(*def, topology.Deleted)), nil
}

func (q *queue) deleteTopics(ctx context.Context, topics []string) error {
	b := q.b
	if q.options().DeadLetterExchange != nil {
		if err := b.brokerLetters.awaitRouted(ctx, q.def.Topic); err != nil {
			return err
		}
	}
	return b.deleteTopics(ctx, topics)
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

func (q *queue) deleteGroup(ctx context.Context) error {
	began := time.Now()
	return withQueue(q.b.own, q.config(), func(stored *mq.Queue) error {
		for attempts := 1; ; attempts++ {
			_, err := stored.Delete(ctx)
			if !errors.Is(err, mq.ErrNonEmptyGroup) || time.Since(began) > leaveTime || retry.Sleep(ctx, lockBackoff.Delay(attempts)) != nil {
				return err
			}
		}
	})
}

// maintainQueue does what is due for the shared queue with a znode. The caller may have taken its lock already.
func (b *backend) maintainQueue(ctx context.Context, lock *znodeLock, key string) error {
	return b.catalog.changeUnder(ctx, lock, topology.QueuesDir, key, func(lock *znodeLock, e *entry) error {
		if e == nil || e.Queue == nil || e.Queue.Topic == "" {
			return nil
		}
		def := *e.Queue
		if def.State != topology.Ready {
			return b.finishStateChange(ctx, &def)
		} else if def.Closing { // its deleter has lost the lock
			def.Closing = false
			return b.znodes.setState(def, topology.Ready)
		}
		b.mu.Lock()
		q := b.catalog.queues[def.ID]
		due := q != nil && q.dueLocked(e, 0)
		broken := q != nil && q.broken
		if broken {
			q.broken = false
		}
		b.mu.Unlock()
		switch {
		case due && def.Consumed && !def.AutoDelete:
			def.Consumed = false
			return b.znodes.setState(def, topology.Ready)
		case due:
			return b.deleteQueue(ctx, lock, q)
		case broken:
			return q.provision(ctx)
		}
		return nil
	})
}

// finishStateChange finishes the creation or the deletion of a shared queue. The caller holds the lock of its znode.
func (b *backend) finishStateChange(ctx context.Context, def *topology.Queue) error {
	if def.State != topology.Creating {
		if err := b.peers.announce(ctx); err != nil {
			return err
		}
		return b.finishDeletion(ctx, def)
	}

	def = new(*def) // provision may change it
	switch err := b.newQueue(def, b.catalog.host(def.VirtualHost)).provision(ctx); {
	case err == nil:
		return b.znodes.setState(*def, topology.Ready)
	case AsError(err).Code == InternalError:
		return err
	}
	// The topics stay, since they may have been there before.
	return b.znodes.remove(topology.QueuesDir, topology.Key(def.VirtualHost, def.Name))
}

package exchange

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"sync/atomic"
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
//  1. Creating: createShared has written the znode, and provision creates the topics and the group.
//  2. Ready: clients use the queue.
//  3. Deleting: retire removes the bindings, and destroy deletes the topics, the group and the znode.
//  4. Deleted: the topics are gone, but the group still has members. A client may declare the name again.

// queue is a gateway's state for one queue. A shared queue keeps its messages in topics. An exclusive queue keeps them
// in a single source, in the memory of its owner's gateway.
type queue struct {
	b *backend
	// def is the queue as the gateway first saw it, so its State, Consumed and Closing mean nothing.
	def       *topology.Queue
	effective atomic.Pointer[topology.Options] // see options
	resource  string                           // the topic by which ACLs name the queue

	sources map[sourceKey]*source
	owner   *Connection // of an exclusive queue in this gateway
	gone    bool
	broken  bool // a topic or the share group is missing, or has other settings
	// closing follows the znode until the queue is gone. withheld has the outcomes that wait: see reportLocked.
	closing  bool
	withheld []func(error)
	// counted caches the number of ready messages for Get, as of countedAt. It is 0 or less if the number is unknown.
	counted   int
	countedAt time.Time
	// used is when a client last declared an exclusive queue, got from it or stopped consuming it.
	used            time.Time
	limiter         limiter
	letterWriter    letterWriter
	nextLockCheck   time.Time // see watchLocksLocked
	consumerStarted time.Time // of the latest one in this gateway
	// expiries are the times at which messages that this gateway has stored expire, in order.
	expiries       []time.Time
	expiry         *time.Timer
	expiring       bool // expire runs
	metPlainRecord bool // see expiredLocked
}

type sourceKey struct {
	user  *user
	polls bool
}

// newQueue returns a queue under the policies of a host, which may be nil.
func (b *backend) newQueue(def *topology.Queue, host *topology.Host) *queue {
	q := &queue{b: b, def: def, resource: def.Topic, used: time.Now()}
	q.applyPolicies(host)
	if q.exclusive() {
		q.resource = topology.QueueTopic(b.cfg.Name, def.VirtualHost, def.Name, false)
	}
	return q
}

// options returns what the queue's arguments and its policy mean now. They change only under the mutex.
func (q *queue) options() *topology.Options { return q.effective.Load() }

func (q *queue) applyPolicies(host *topology.Host) {
	options, _ := q.def.Options(host) // its declaration or prepareForPolicies has reported any error
	q.effective.Store(&options)
}

func (q *queue) String() string  { return describe("queue", q.def.Name, q.def.VirtualHost) }
func (q *queue) exclusive() bool { return q.def.Topic == "" }
func (q *queue) znode() string   { return topology.Key(q.def.VirtualHost, q.def.Name) }
func (q *queue) missing() error  { return missing("queue", q.def.Name, q.def.VirtualHost) }

// lockDuration is how long the messages of a gateway that hangs stay locked.
const lockDuration = 15 * time.Second

// config returns the mq.Queue of a shared queue. Gateways apply x-delivery-limit themselves, to give the reason.
func (q *queue) config() mq.QueueConfig {
	return mq.QueueConfig{Name: q.def.Topic, Topic: q.def.Topic, Priorities: q.options().Levels(), DeliveriesMax: -1, LockDuration: lockDuration}
}

// with calls fn with an mq.Queue that lasts for the call.
func with(u *user, cfg mq.QueueConfig, fn func(*mq.Queue) error) error {
	stored, err := u.kafka.NewQueue(cfg)
	if err != nil {
		return err
	}
	defer stored.Close()
	return fn(stored)
}

// endLocked cancels the consumers of a queue that is deleted, and drops what the gateway has of its messages.
func (q *queue) endLocked() {
	q.gone = true
	delete(q.b.mu.queues, q.def.ID)
	q.reportWithheldLocked()
	for _, s := range q.sources {
		s.endLocked(nil)
	}
	if q.owner != nil {
		delete(q.owner.queues, q)
	}
	if q.expiry != nil {
		q.expiry.Stop()
	}
}

// consumersLocked counts the queue's consumers in all gateways.
func (q *queue) consumersLocked() int {
	if s := q.memoryLocked(); s != nil {
		return len(s.consumers)
	}
	return len(q.b.mu.consumers[q.def.ID])
}

func (q *queue) consumers() int {
	q.b.mu.Lock()
	defer q.b.mu.Unlock()
	return q.consumersLocked()
}

// memoryLocked returns the source of an exclusive queue in this gateway, and otherwise nil.
func (q *queue) memoryLocked() *source { return q.sources[sourceKey{}] }

// giveBackTime is a little more than a receiver takes to give back what it has fetched in vain.
const giveBackTime = 300 * time.Millisecond

// unsettledUntilLocked returns the latest source.unsettledUntil of all sources but one.
func (q *queue) unsettledUntilLocked(except sourceKey) (until time.Time) {
	for key, s := range q.sources {
		if key != except && s.unsettledUntil.After(until) {
			until = s.unsettledUntil
		}
	}
	return until
}

// awaitOthers waits until the gateway's other sources have given back what they have fetched in vain, so that a source
// does not hand out later messages first. A source that has lost its consumers waits for itself too.
func (q *queue) awaitOthers(ctx context.Context, key sourceKey) (err error) {
	q.b.mu.Lock()
	if s := q.sources[key]; s != nil && !key.polls && len(s.consumers) == 0 {
		key = sourceKey{}
	}
	until := q.unsettledUntilLocked(key)
	q.b.mu.Unlock()
	if time.Until(until) > 0 {
		_, err = q.count(ctx, true)
	}
	return err
}

// count returns the number of ready messages. With exact, it first waits until this gateway's receivers have given back
// their surplus messages.
func (q *queue) count(ctx context.Context, exact bool) (int, error) {
	b := q.b
	b.mu.Lock()
	s, until := q.memoryLocked(), q.unsettledUntilLocked(sourceKey{})
	if q.exclusive() {
		defer b.mu.Unlock()
		if s == nil {
			return 0, q.missing()
		}
		s.expireLocked()
		return len(s.ready), nil
	}
	b.mu.Unlock()

	for {
		info, err := q.info(ctx)
		b.mu.Lock()
		held, spare, gone := 0, 0, q.gone
		for _, s := range q.sources {
			held, spare = held+s.held-s.releasing, spare+len(s.ready)
		}
		b.mu.Unlock()
		switch {
		case gone:
			return 0, q.missing()
		case err != nil:
			return 0, err
		}
		ready, fetched := int(info.Ready+info.Retrying)+spare, int(info.Locked)-held
		if fetched <= 0 || time.Until(until) <= 0 {
			return ready, nil
		} else if !exact { // a poll has fetched one message of each other level
			return ready + min(fetched, q.options().Levels()-1), nil
		}
		if err := retry.Sleep(ctx, 5*time.Millisecond); err != nil {
			return 0, err
		}
	}
}

// info has the brokers count the messages of a shared queue.
func (q *queue) info(ctx context.Context) (info mq.QueueInfo, _ error) {
	b, began := q.b, time.Now()
	infos, err := b.own.kafka.Queues(ctx, q.def.Topic)
	if time.Since(began) > slowCount {
		b.noteSlowCount(q.def.Topic)
	}
	switch {
	case err == nil:
		return infos[0], nil
	case !errors.Is(err, mq.ErrGroupIDNotFound):
		return info, err
	}
	b.mu.Lock()
	q.markBrokenLocked()
	b.mu.Unlock()
	err = with(b.own, q.config(), func(stored *mq.Queue) (err error) {
		info, err = stored.Info(ctx)
		return err
	})
	return info, err
}

// slowCount is a little less than the time that a count waits for an unresponsive broker. A count asks every broker.
const slowCount = 400 * time.Millisecond

// noteSlowCount makes Get stop counting messages, until a count in the background is fast again.
func (b *backend) noteSlowCount(group string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.countsSlowly {
		return
	}
	b.mu.countsSlowly = true
	b.goLocked(func() {
		for slow := true; slow; {
			began := time.Now()
			_, _ = b.own.kafka.Queues(b.ctx, group) // only its time matters
			slow = time.Since(began) > slowCount
		}
		b.mu.Lock()
		defer b.mu.Unlock()
		b.mu.countsSlowly = false
	})
}

func (b *backend) countsSlowly() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.countsSlowly
}

// Get reuses a count of at least longQueue messages for countLasts, unless this gateway changes the queue in another
// way.
const longQueue, countLasts = 100, 100 * time.Millisecond

// left returns the number of ready messages after Get has taken one.
func (q *queue) left(ctx context.Context, taken *item) (n int, err error) {
	b := q.b
	if q.exclusive() {
		return q.count(ctx, false)
	}
	b.mu.Lock()
	q.counted--
	n, slow := q.counted, b.mu.countsSlowly
	known := n >= longQueue && time.Since(q.countedAt) < countLasts && q.consumersLocked() == 0
	b.mu.Unlock()
	if known {
		return n, nil
	} else if slow {
		return q.estimate(ctx, taken)
	}
	n, err = q.count(ctx, false)
	b.mu.Lock()
	defer b.mu.Unlock()
	q.counted, q.countedAt = n, time.Now()
	return n, err
}

// estimate approximates the number of ready messages, and asks only the queue's leaders. It counts the records after
// taken and the records of lower priority levels, although some may not be ready.
func (q *queue) estimate(ctx context.Context, taken *item) (n int, _ error) {
	for level := range q.options().Levels() {
		kafka, topic := q.b.own.kafka, topology.LevelTopic(q.def.Topic, level)
		ends, err := kafka.ListOffsets(ctx, topic, mq.OffsetLatest)
		if err != nil {
			return 0, err
		}
		if topic == taken.stored.Topic {
			return n + int(max(ends[taken.stored.Partition].Offset-taken.stored.Offset-1, 0)), nil
		}
		starts, err := kafka.ListOffsets(ctx, topic, mq.OffsetEarliest)
		if err != nil {
			return 0, err
		}
		n += int(max(ends[0].Offset-starts[0].Offset, 0))
	}
	return n, nil
}

// markBrokenLocked marks a shared queue as broken, so that the sweeper provisions it again.
func (q *queue) markBrokenLocked() { q.broken, q.b.mu.watched[q.znode()] = true, struct{}{} }

// deleteFinished is the setting with which a topic keeps exactly the messages that are not acknowledged.
const deleteFinished = "queue.delete.finished"

// checkTopic checks a topic's settings after a record was written at offset 0. If the topic was deleted, a receiver may
// have created it again with the brokers' default retention.
func (q *queue) checkTopic(topic string) {
	b := q.b
	ctx, cancel := context.WithTimeout(b.ctx, stepTimeout)
	defer cancel()
	if on, err := b.settingIsOn(ctx, topic, deleteFinished); !on && err == nil {
		b.mu.Lock()
		defer b.mu.Unlock()
		q.markBrokenLocked()
	}
}

// settingIsOn reports whether a topic exists, and has a setting with the value true.
func (b *backend) settingIsOn(ctx context.Context, topic, name string) (bool, error) {
	entries, err := b.own.kafka.DescribeTopicConfigs(ctx, topic)
	on := slices.ContainsFunc(entries, func(e mq.ConfigEntry) bool { return e.Name == name && e.Value == "true" })
	return on, gateway.Ignore(err, mq.ErrUnknownTopicOrPartition)
}

// ensureTopic creates a topic with one partition as u, or gives one that exists the same settings.
func (b *backend) ensureTopic(ctx context.Context, u *user, topic string, further ...mq.ConfigChange) error {
	configs := map[string]string{"max.message.bytes": strconv.Itoa(recordBytesMax + 4*textBytesMax), deleteFinished: "true"}
	for _, setting := range further {
		configs[setting.Name] = setting.Value
	}
	exists, err := b.topicExists(ctx, topic)
	if exists {
		var changes []mq.ConfigChange
		for name, value := range configs {
			changes = append(changes, mq.ConfigChange{Name: name, Value: value})
		}
		// A broker may still describe a topic that has just been deleted.
		if err := b.own.kafka.AlterTopicConfigs(ctx, topic, changes...); !errors.Is(err, mq.ErrUnknownTopicOrPartition) {
			return err
		}
	} else if err != nil {
		return err
	}
	configs["retention.bytes"], configs["cleanup.policy"] = "-1", "delete" // whatever the brokers' defaults are
	return b.znodes.CreateTopic(ctx, u.kafka, mq.TopicSpec{Name: topic, Partitions: 1, Configs: configs})
}

func (b *backend) topicExists(ctx context.Context, topic string) (bool, error) {
	_, err := b.own.kafka.DescribeTopic(ctx, topic)
	return err == nil, gateway.Ignore(err, mq.ErrUnknownTopicOrPartition)
}

// provision creates what the brokers lack of a shared queue. The caller holds the lock of its znode.
func (q *queue) provision(ctx context.Context, u *user) error {
	b, cfg := q.b, q.config()
	var settings []mq.ConfigChange
	if q.options().TTLMillis != topology.None { // a sender's clock must not decide when its records expire
		settings = append(settings, mq.ConfigChange{Name: "message.timestamp.type", Value: "LogAppendTime"})
	}
	for level := range cfg.Priorities {
		if err := b.ensureTopic(ctx, u, topology.LevelTopic(cfg.Topic, level), settings...); err != nil {
			return err
		}
	}
	if q.options().DeadLetterExchange != nil {
		cfg.DeadLetters = b.lettersTopic()
		if err := b.ensureLetters(ctx); err != nil {
			return err
		}
	}
	return with(b.own, cfg, func(stored *mq.Queue) error { return stored.Declare(ctx) })
}

// setState writes a shared queue's znode, whose lock the caller holds.
func (b *backend) setState(def topology.Queue, state topology.State) error {
	def.State = state
	return b.update(topology.QueuesDir, topology.Key(def.VirtualHost, def.Name), topology.Znode{Queue: &def})
}

// createShared creates a shared queue. The caller holds the lock of its znode, which is missing or Deleted. If the
// gateway ends halfway, a sweeper goes on.
func (c *Connection) createShared(ctx context.Context, def topology.Queue) error {
	def.State = topology.Creating
	b, q := c.b, c.b.newQueue(&def, nil)
	adopts, err := c.adopts(ctx, q)
	if err == nil {
		err = b.sync(ctx)
	}

	e := b.entry(topology.QueuesDir, q.znode())
	markedDeleted := e != nil && e.Queue != nil && e.Queue.State == topology.Deleted
	if err == nil && markedDeleted {
		err = b.setState(def, topology.Creating)
	} else if err == nil {
		err = b.create(topology.QueuesDir, q.znode(), topology.Znode{Queue: &def}, zk.Persistent)
	}
	if err == nil {
		err = b.sync(ctx)
	}

	if e := b.entry(topology.QueuesDir, q.znode()); err != nil || !e.isQueue(def.ID) {
		return err // an exclusive queue has come first
	}
	q.applyPolicies(b.host(def.VirtualHost)) // whoever changes them from now on sees the znode
	switch err = q.provision(ctx, c.user); {
	case err == nil:
		return b.setState(def, topology.Ready)
	case AsError(err).Code == InternalError:
		return err
	case adopts:
		return errors.Join(err, b.remove(topology.QueuesDir, q.znode()))
	}
	return errors.Join(err, b.setState(def, topology.Deleting), b.destroy(ctx, &def))
}

// adopts reports whether a topic of a new queue exists already. Such a topic will lose its acknowledged records and be
// deleted with the queue, so the user needs the rights to read and delete it. The right to create each topic is checked
// here too, because a sweeper may finish the creation with the gateway's login.
func (c *Connection) adopts(ctx context.Context, q *queue) (some bool, _ error) {
	for level := range q.options().Levels() {
		topic, needed := topology.LevelTopic(q.def.Topic, level), []mq.ACLOperation{mq.ACLCreate}
		exists, err := c.b.topicExists(ctx, topic)
		if exists {
			some, needed = true, append(needed, mq.ACLRead, mq.ACLDelete)
		}
		for _, op := range needed {
			if err == nil {
				err = c.need(ctx, op, "queue", q.def.Name, topic)
			}
		}
		if err != nil {
			return false, err
		}
	}
	return some, nil
}

// retireEmpty deletes a shared queue that was empty a moment ago, unless it has got a message since. The caller holds
// the lock of its znode, which has def. If the gateway ends halfway, a sweeper opens the queue again.
func (b *backend) retireEmpty(ctx context.Context, q *queue, def topology.Queue) error {
	def.Closing = true
	err, messages := b.setState(def, topology.Ready), 0
	if err == nil {
		err = b.announce(ctx)
	}
	if err == nil {
		messages, err = q.count(ctx, true)
	}
	if err == nil && messages == 0 {
		return b.retire(ctx, q)
	}
	def.Closing = false
	return cmp.Or(b.setState(def, topology.Ready), err, q.notEmpty())
}

func (q *queue) notEmpty() error { return Refuse(PreconditionFailed, "%s not empty", q) }

// retire deletes a queue. For a shared queue the caller holds the znode's lock. If the brokers cannot delete the topics
// now, a sweeper deletes them later.
func (b *backend) retire(ctx context.Context, q *queue) error {
	var err error
	if q.exclusive() {
		err = b.removeExclusive(q)
	} else {
		err = b.setState(*q.def, topology.Deleting)
	}
	if err == nil {
		err = b.announce(ctx)
	}
	if err == nil {
		err = b.unbindAll(ctx, q.def.ID)
	}
	if err == nil && !q.exclusive() {
		ctx, cancel := context.WithTimeout(ctx, stepTimeout)
		defer cancel()
		b.warn("cannot delete the topics of a queue yet", b.destroy(ctx, q.def), "queue", q.def.Name)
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
			if err := b.sync(b.ctx); err != nil {
				return err
			}
			if e := b.entry(topology.QueuesDir, q.znode()); !e.isQueue(q.def.ID) {
				return nil
			}
		}
		again = true
		return b.removeQueueWhile(b.znodes.Path(topology.GatewaysDir, b.id), q) // an evicted gateway has lost the name
	})
}

// leaveTime is how long destroy waits for the members of a share group to leave.
const leaveTime = 200 * time.Millisecond

// destroy deletes the topics, the share group and the znode of a queue that is Deleting or Deleted. The caller holds
// the lock of the znode.
func (b *backend) destroy(ctx context.Context, def *topology.Queue) error {
	q := b.newQueue(def, b.host(def.VirtualHost))
	cfg, letters := q.config(), q.options().DeadLetterExchange != nil
	if def.State != topology.Deleted {
		if letters {
			if err := b.awaitLetters(ctx, cfg.Name); err != nil {
				return err
			}
		}
		for level := range cfg.Priorities {
			// If the session has ended meanwhile, so has the lock, and the topic may be that of a new queue.
			if err := b.fresh(ctx); err != nil {
				return err
			}
			if err := b.znodes.DeleteTopic(ctx, b.own.kafka, topology.LevelTopic(cfg.Topic, level)); err != nil {
				return err
			}
		}
	}

	err := with(b.own, cfg, func(stored *mq.Queue) error {
		for began, attempts := time.Now(), 1; ; attempts++ {
			_, err := stored.Delete(ctx)
			if !errors.Is(err, mq.ErrNonEmptyGroup) || time.Since(began) > leaveTime || retry.Sleep(ctx, lockBackoff.Delay(attempts)) != nil {
				return err
			}
		}
	})
	switch {
	case err == nil:
		return b.remove(topology.QueuesDir, q.znode())
	case !errors.Is(err, mq.ErrNonEmptyGroup):
		return err
	case def.State == topology.Deleted:
		return nil
	}
	// The receivers of a killed gateway stay members for longer than a client can wait to declare the name again.
	return b.setState(*def, topology.Deleted)
}

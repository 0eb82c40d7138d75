package exchange

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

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
	// closing follows the znode until the queue is gone. withheldOutcomes wait meanwhile: see reportLocked.
	closing          bool
	withheldOutcomes []func(error)
	// cachedCount caches the number of ready messages for Get, as of countedAt. It is 0 or less if the number is
	// unknown.
	cachedCount int
	countedAt   time.Time
	// used is when a client last declared an exclusive queue, got from it or stopped consuming it.
	used            time.Time
	limiter         limiter
	letterWriter    letterWriter
	nextLockCheck   time.Time // see watchLocksLocked
	consumerStarted time.Time // of the latest one in this gateway
	// expiries are the times at which messages that this gateway has stored expire, in order.
	expiries            []time.Time
	expiry              *time.Timer
	expiring            bool // expire runs
	sawRecordWithoutTTL bool // see expiredLocked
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
func (q *queue) notFound() error { return notFound("queue", q.def.Name, q.def.VirtualHost) }

// lockDuration is how long the messages of a gateway that hangs stay locked.
const lockDuration = 15 * time.Second

// config returns the mq.Queue of a shared queue. Gateways apply x-delivery-limit themselves, to give the reason.
func (q *queue) config() mq.QueueConfig {
	return mq.QueueConfig{Name: q.def.Topic, Topic: q.def.Topic, Priorities: q.options().Levels(), DeliveriesMax: -1, LockDuration: lockDuration}
}

// topics returns the topics of a shared queue, one for each level of priority.
func (q *queue) topics() (topics []string) {
	for level := range q.options().Levels() {
		topics = append(topics, topology.LevelTopic(q.def.Topic, level))
	}
	return topics
}

// withQueue calls fn with an mq.Queue that lasts for the call.
func withQueue(u *user, cfg mq.QueueConfig, fn func(*mq.Queue) error) error {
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
	delete(q.b.catalog.queues, q.def.ID)
	q.limiter.closeAccount()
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
	if s := q.exclusiveSourceLocked(); s != nil {
		return len(s.consumers)
	}
	return len(q.b.catalog.consumers[q.def.ID])
}

func (q *queue) consumers() int {
	q.b.mu.Lock()
	defer q.b.mu.Unlock()
	return q.consumersLocked()
}

// exclusiveSourceLocked returns the source of an exclusive queue in this gateway, and otherwise nil.
func (q *queue) exclusiveSourceLocked() *source { return q.sources[sourceKey{}] }

// giveBackTime is a little more than a receiver takes to give back the messages that no consumer has taken.
const giveBackTime = 300 * time.Millisecond

// surplusUntilLocked returns the latest source.surplusUntil of all sources but one.
func (q *queue) surplusUntilLocked(except sourceKey) (until time.Time) {
	for key, s := range q.sources {
		if key != except && s.surplusUntil.After(until) {
			until = s.surplusUntil
		}
	}
	return until
}

// awaitOtherSources waits until the gateway's other sources have given back their surplus messages, so that a source
// does not hand out later messages first. A source that has lost its consumers waits for itself too.
func (q *queue) awaitOtherSources(ctx context.Context, key sourceKey) (err error) {
	q.b.mu.Lock()
	if s := q.sources[key]; s != nil && !key.polls && len(s.consumers) == 0 {
		key = sourceKey{}
	}
	until := q.surplusUntilLocked(key)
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
	s := q.exclusiveSourceLocked()
	until := q.surplusUntilLocked(sourceKey{})
	if q.exclusive() {
		defer b.mu.Unlock()
		if s == nil {
			return 0, q.notFound()
		}
		s.expireLocked()
		return len(s.ready), nil
	}
	b.mu.Unlock()

	for {
		info, err := q.info(ctx)
		b.mu.Lock()
		held := 0
		spare := 0
		gone := q.gone
		for _, s := range q.sources {
			held = held + s.heldLocks - s.releasing
			spare = spare + len(s.ready)
		}
		b.mu.Unlock()
		switch {
		case gone:
			return 0, q.notFound()
		case err != nil:
			return 0, err
		}
		ready := int(info.Ready+info.Retrying) + spare
		fetched := int(info.Locked) - held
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
		b.slowCounts.note(q.def.Topic)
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
	err = withQueue(b.own, q.config(), func(stored *mq.Queue) (err error) {
		info, err = stored.Info(ctx)
		return err
	})
	return info, err
}

// slowCount is a little less than the time that a count waits for an unresponsive broker. A count asks every broker.
const slowCount = 400 * time.Millisecond

// slowCounts tracks whether counting a queue's messages is slow, as it is while any broker does not respond. Get then
// estimates the number, so that one dead broker does not slow down the queues on all others.
type slowCounts struct {
	*session
	kafka *mq.Client
	slow  bool
}

// note makes Get stop counting messages, until a count in the background is fast again.
func (s *slowCounts) note(group string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.slow {
		return
	}
	s.slow = true
	s.goLocked(func() {
		for slow := true; slow; {
			began := time.Now()
			_, _ = s.kafka.Queues(s.ctx, group) // only its time matters
			slow = time.Since(began) > slowCount
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.slow = false
	})
}

func (s *slowCounts) isSlow() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.slow
}

// Get reuses a count of at least longQueue messages for countLasts, unless this gateway changes the queue in another
// way.
const longQueue, countLasts = 100, 100 * time.Millisecond

// readyAfterGet returns the number of ready messages after Get has taken one.
func (q *queue) readyAfterGet(ctx context.Context, taken *item) (n int, err error) {
	b := q.b
	if q.exclusive() {
		return q.count(ctx, false)
	}
	b.mu.Lock()
	q.cachedCount--
	n, slow := q.cachedCount, b.slowCounts.slow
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
	q.cachedCount = n
	q.countedAt = time.Now()
	return n, err
}

// estimate approximates the number of ready messages, and asks only the queue's leaders. It counts the records after
// taken and the records of lower priority levels, although some may not be ready.
func (q *queue) estimate(ctx context.Context, taken *item) (n int, _ error) {
	for level := range q.options().Levels() {
		kafka := q.b.own.kafka
		topic := topology.LevelTopic(q.def.Topic, level)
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

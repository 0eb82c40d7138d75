package mq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/transport"
)

// ConsumerConfig configures a Consumer: what it consumes, and how.
//
// With Group and Topics the consumer is a member of a group, whose members share the partitions of the topics. With Topics
// alone it consumes all their partitions. With Partitions it consumes exactly those; a Group then only holds its commits.
type ConsumerConfig struct {
	// Group is the group's name.
	Group string
	// Topics to consume. A topic need not exist yet.
	Topics []string
	// Partitions to consume, each from the given offset, or OffsetEarliest, OffsetLatest, OffsetCommitted.
	Partitions map[TopicPartition]int64
	// AutoOffsetReset says where to start when the group has no committed offset, or the offset is out of range. The position found is
	// committed at once, also without AutoCommitInterval, unless records were consumed that are not committed: from then on the group goes on
	// from there, whoever restarts. A partition or topic that is created after the consumer began is read from its start under ResetLatest too.
	AutoOffsetReset Reset
	// Isolation says which records of transactions are seen.
	Isolation Isolation
	// Rack (client.rack) is where the consumer runs. If a partition's leader is in another rack and an in-sync follower is in this one, the
	// consumer reads from the follower (KIP-392). Apache Kafka needs replica.selector.class for that. Empty: it reads from leaders.
	Rack string
	// AutoCommitInterval commits in the background what Commit would, and once more before partitions are given away and in
	// Close. A record whose loop body was left by break or return is not covered by that, only by a call of Commit. 0: off, which leaves
	// it to the caller to commit what was consumed.
	AutoCommitInterval time.Duration

	// GroupProtocol says how the group divides its partitions. 0: GroupProtocolAuto.
	GroupProtocol GroupProtocol
	// SessionTimeout is how long the group waits for a heartbeat before it gives this member's partitions away. 0: 10 s.
	SessionTimeout time.Duration
	// HeartbeatInterval is how often the member reports, and thus how soon it learns of a rebalance. 0: 1 s, or a third of
	// SessionTimeout if that is less.
	HeartbeatInterval time.Duration
	// RebalanceTimeout is how long the group waits for this member to rejoin in a rebalance. Half of it is how long a
	// rebalance waits for the loop body that is running. 0: 60 s.
	RebalanceTimeout time.Duration
	// InstanceID makes this a static member (KIP-345): it may be away for a session timeout without a rebalance, and Close
	// does not leave the group. Empty: a dynamic member.
	InstanceID string
	// Assignors, in order of preference; all members must have one in common. Nil: RangeAssignor, RoundRobinAssignor.
	Assignors []Assignor
	// OnAssigned is called when this member was given partitions, before their first record is yielded. It may call Seek.
	OnAssigned func(ctx context.Context, c *Consumer, partitions []TopicPartition)
	// OnRevoked is called when partitions are about to be given away, after the last of their records was yielded and its
	// loop body ended; a Commit in it is still accepted. ctx ends when the group will wait no longer.
	OnRevoked func(ctx context.Context, c *Consumer, partitions []TopicPartition)
	// OnLost is called when partitions were lost because the group gave this member up; others may already consume them.
	// Nil: OnRevoked.
	OnLost func(ctx context.Context, c *Consumer, partitions []TopicPartition)

	// FetchWaitMax is how long a broker holds a fetch back while there are fewer than FetchBytesMin bytes. 0: 500 ms.
	FetchWaitMax time.Duration
	// FetchBytesMin: 0 means 1, an answer as soon as there is anything.
	FetchBytesMin int
	// FetchBytesMax bounds one answer; PartitionBytesMax the part of one partition. A single batch larger than either is
	// still delivered. 0: 16 MiB and 1 MiB.
	FetchBytesMax, PartitionBytesMax int
	// PrefetchBytesMax bounds the fetched bytes that wait to be yielded: no fetch is sent while there are more. 0: 32 MiB.
	PrefetchBytesMax int
	// BatchBytesMax bounds one batch after decompression. 0: 64 MiB.
	BatchBytesMax int
}

// withDefaults checks the configuration and fills in what is zero.
func (cfg ConsumerConfig) withDefaults() (ConsumerConfig, error) {
	for _, v := range []struct {
		name  string
		value int64
	}{
		{"AutoCommitInterval", int64(cfg.AutoCommitInterval)},
		{"SessionTimeout", int64(cfg.SessionTimeout)},
		{"HeartbeatInterval", int64(cfg.HeartbeatInterval)},
		{"RebalanceTimeout", int64(cfg.RebalanceTimeout)},
		{"FetchWaitMax", int64(cfg.FetchWaitMax)},
		{"FetchBytesMin", int64(cfg.FetchBytesMin)},
		{"FetchBytesMax", int64(cfg.FetchBytesMax)},
		{"PartitionBytesMax", int64(cfg.PartitionBytesMax)},
		{"PrefetchBytesMax", int64(cfg.PrefetchBytesMax)},
		{"BatchBytesMax", int64(cfg.BatchBytesMax)},
	} {
		if v.value < 0 {
			return cfg, fmt.Errorf("mq: ConsumerConfig.%s is negative", v.name)
		}
	}
	switch {
	case (len(cfg.Topics) == 0) == (len(cfg.Partitions) == 0):
		return cfg, fmt.Errorf("mq: ConsumerConfig needs Topics or Partitions, and not both")
	case cfg.Group == "" && cfg.AutoCommitInterval > 0:
		return cfg, fmt.Errorf("mq: ConsumerConfig.AutoCommitInterval without a Group")
	case cfg.AutoOffsetReset < ResetEarliest || cfg.AutoOffsetReset > ResetNone:
		return cfg, fmt.Errorf("mq: ConsumerConfig.AutoOffsetReset: %d is none of ResetEarliest, ResetLatest, ResetNone", cfg.AutoOffsetReset)
	case cfg.Isolation != ReadUncommitted && cfg.Isolation != ReadCommitted:
		return cfg, fmt.Errorf("mq: ConsumerConfig.Isolation: %d is neither ReadUncommitted nor ReadCommitted", cfg.Isolation)
	}
	for tp, offset := range cfg.Partitions {
		if offset < 0 && offset != OffsetEarliest && offset != OffsetLatest && (offset != OffsetCommitted || cfg.Group == "") {
			return cfg, fmt.Errorf("mq: ConsumerConfig.Partitions: %s cannot start at offset %d", tp, offset)
		}
	}
	if err := cmp.Or(cfg.checkNames(), cfg.checkProtocol()); err != nil {
		return cfg, err
	}
	if cfg.OnLost == nil {
		cfg.OnLost = cfg.OnRevoked
	}
	setDefault(&cfg.SessionTimeout, 10*time.Second)
	setDefault(&cfg.HeartbeatInterval, min(time.Second, cfg.SessionTimeout/3))
	setDefault(&cfg.RebalanceTimeout, time.Minute)
	setDefault(&cfg.FetchWaitMax, 500*time.Millisecond)
	setDefault(&cfg.FetchBytesMin, 1)
	setDefault(&cfg.FetchBytesMax, 16<<20)
	setDefault(&cfg.PartitionBytesMax, 1<<20)
	setDefault(&cfg.PrefetchBytesMax, 32<<20)
	setDefault(&cfg.BatchBytesMax, 64<<20)
	cfg.Topics = slices.Compact(slices.Sorted(slices.Values(cfg.Topics)))
	return cfg, nil
}

// Consumer reads records: see Records. Its other methods are safe for concurrent use, also from the loop's body.
//
// Goroutines, all of which end with Close: run keeps the group membership, or the list of partitions; one fetch for each broker that leads a
// partition; keepCommits with a group; one that takes or gives back partitions under the consumer protocol.
type Consumer struct {
	c      *Client
	cfg    ConsumerConfig
	ctx    context.Context // ends with the consumer
	cancel context.CancelFunc
	wg     sync.WaitGroup
	class  transport.Class // of fetches
	group  *consumerGroup  // nil without a group

	iterating atomic.Bool
	active    atomic.Pointer[consumerPartition] // whose records are being yielded
	idle      chan struct{}                     // capacity 1: active changed, while somebody waits
	more      chan struct{}                     // capacity 1: there is something to yield
	topicsNew chan struct{}                     // capacity 1: the topics' partitions may have changed
	found     chan struct{}                     // capacity 1: a reset found a position that the group does not know

	mu struct {
		sync.Mutex
		closed     bool
		revoking   bool // partitions are being given back: transactions get no records
		partitions map[TopicPartition]*consumerPartition
		former     map[TopicPartition]*consumerPartition // given back before the group knew their start
		topics     map[string]topicBegin                 // of the configuration, once seen
		fetchers   map[int32]*consumerFetcher
		chunks     []*consumerChunk   // fetched and not yet yielded, in order of arrival
		buffered   int                // bytes of chunks, those of the one being yielded included
		errs       []error            // to be yielded
		refused    time.Time          // when the last refusal was among them
		left       *consumerPartition // whose last record's body was left by break or return…
		leftNext   int64              // …and the offset after it
	}
	txn        consumerTxn   // guarded by mu, too
	committing chan struct{} // holds a value while no commit is in progress
	callback   callback      // of the configuration's functions
	end        ending
}

// consumerTxn is what a consumer knows of the transaction that consumes with it.
type consumerTxn struct {
	on         bool
	used       bool         // it has been given records…
	lost       bool         // …of partitions that were given back since
	committing bool         // it has taken the turn to commit…
	items      []commitItem // …these offsets
}

// NewConsumer returns a consumer that begins to join its group and to fetch at once. Errors are the configuration's, or ErrClosed.
func (c *Client) NewConsumer(cfg ConsumerConfig) (*Consumer, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	k := &Consumer{
		c: c, cfg: cfg, class: c.pool.NewClass(),
		idle: make(chan struct{}, 1), more: make(chan struct{}, 1), topicsNew: make(chan struct{}, 1),
		found: make(chan struct{}, 1), committing: make(chan struct{}, 1), end: newEnding(),
	}
	k.ctx, k.cancel = context.WithCancel(context.Background())
	k.mu.partitions = make(map[TopicPartition]*consumerPartition)
	k.mu.former = make(map[TopicPartition]*consumerPartition)
	k.mu.topics = make(map[string]topicBegin)
	k.noteTopicsLocked(c.cluster.View(), true)
	k.mu.fetchers = make(map[int32]*consumerFetcher)
	k.committing <- struct{}{}
	if cfg.Group != "" {
		k.group = newConsumerGroup(k)
	}
	if err := c.adopt(k); err != nil {
		k.cancel()
		return nil, err
	}
	c.cluster.Subscribe(k.ctx, k.metadataChanged)
	added := c.cluster.Track(false, cfg.Topics...)
	for tp := range cfg.Partitions {
		added = c.cluster.Track(false, tp.Topic) || added
	}
	if added {
		c.cluster.RefreshSoon()
	}
	k.wg.Go(k.run)
	if k.group != nil {
		k.wg.Go(k.keepCommits)
	}
	return k, nil
}

// Assignment returns the partitions that the consumer has at the moment, in order.
func (c *Consumer) Assignment() []TopicPartition {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.assignmentLocked()
}

func (c *Consumer) assignmentLocked() []TopicPartition {
	partitions := make([]TopicPartition, 0, len(c.mu.partitions))
	for tp := range c.mu.partitions {
		partitions = append(partitions, tp)
	}
	slices.SortFunc(partitions, compareTopicPartitions)
	return partitions
}

// Position returns the offset of the next record to be yielded of a partition, negative while it is not yet known. It returns
// ErrNotAssigned if the consumer does not have the partition.
func (c *Consumer) Position(tp TopicPartition) (int64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	pp := c.mu.partitions[tp]
	if pp == nil {
		return -1, &OpError{Op: "position", Subject: tp.String(), Err: ErrNotAssigned}
	}
	return pp.position.Load(), nil
}

// Seek makes a partition go on at an offset, which may be OffsetEarliest or OffsetLatest. Records before it count as consumed for
// Commit, those from it on do not. Called from the loop's body, it takes effect with the next record. It returns
// ErrNotAssigned if the consumer does not have the partition.
func (c *Consumer) Seek(tp TopicPartition, offset int64) error {
	if offset < 0 && offset != OffsetEarliest && offset != OffsetLatest {
		return &OpError{Op: "seek", Subject: tp.String(), Err: fmt.Errorf("mq: invalid offset %d", offset)}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.seekToLocked(tp, offset)
}

func (c *Consumer) seekToLocked(tp TopicPartition, offset int64) error {
	pp := c.mu.partitions[tp]
	if pp == nil || pp.revoked.Load() {
		return &OpError{Op: "seek", Subject: tp.String(), Err: ErrNotAssigned}
	}
	if pp.position.Load() <= max(pp.origin, 0) || offset >= 0 && offset < pp.origin {
		pp.origin = offset
	}
	c.seekLocked(pp, offset, -1)
	c.coverLocked(pp, offset)
	c.wakeLocked(pp)
	return nil
}

// Rewind makes the record be yielded again, with all after it in its partition, and not count as consumed: for a record that could not
// be processed. The more often in a row it is rewound, the longer the partition pauses first, up to five times ClientConfig.RetryBackoffMax. It returns
// ErrNotAssigned if the consumer no longer has the partition.
func (c *Consumer) Rewind(r *Record) error {
	tp := TopicPartition{r.Topic, r.Partition}
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.seekToLocked(tp, r.Offset); err != nil {
		return err
	}
	pp := c.mu.partitions[tp]
	if pp.rewound != r.Offset {
		pp.rewound, pp.rewinds = r.Offset, 0
	}
	pp.rewinds++
	pp.notBefore = time.Now().Add(c.c.longBackoff(pp.rewinds))
	return nil
}

// Shutdown commits what AutoCommitInterval would, if that is on, leaves the group, and closes. ctx bounds the first two. It does not wait for the loop's body.
// Called from OnAssigned, OnRevoked, OnLost or an Assignor it commits and returns, and the consumer leaves and ends when they have returned.
func (c *Consumer) Shutdown(ctx context.Context) error {
	c.mu.Lock()
	if c.mu.closed {
		c.mu.Unlock()
		c.end.again()
		return nil
	}
	c.mu.closed = true
	for _, pp := range c.mu.partitions {
		pp.revoked.Store(true)
	}
	c.mu.Unlock()
	signal(c.more)

	err := c.commitLast(ctx)
	c.cancel()
	c.end.end([]*callback{&c.callback}, func() {
		c.wg.Wait()
		if c.group != nil {
			if c.end.behind.Load() { // the caller's time for this is over
				after, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
				defer cancel()
				ctx = after
			}
			c.group.leave(ctx)
			c.c.pool.CloseClass(c.group.coordinator.class)
		}
		c.c.pool.CloseClass(c.class)
		c.c.disown(c)
	})
	return err
}

func (c *Consumer) called() *callback { return &c.callback }

// closeTimeout bounds what Consumer.Close does out of courtesy.
const closeTimeout = 2 * time.Second

// Close is Shutdown within 2 seconds. It is idempotent.
func (c *Consumer) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), min(closeTimeout, c.c.cfg.RequestTimeout))
	defer cancel()
	return c.Shutdown(ctx)
}

// signal makes a channel of capacity 1 hold a value.
func signal(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// checkNames refuses names that are too long.
func (cfg *ConsumerConfig) checkNames() error {
	err := cmp.Or(transport.CheckString("Group", cfg.Group), transport.CheckString("InstanceID", cfg.InstanceID), transport.CheckString("Rack", cfg.Rack))
	if err != nil {
		return fmt.Errorf("mq: ConsumerConfig.%w", err)
	}
	err = checkTopicNames(cfg.Topics...)
	for tp := range cfg.Partitions {
		err = cmp.Or(err, checkTopicNames(tp.Topic))
	}
	if err != nil {
		return fmt.Errorf("mq: ConsumerConfig: %w", err)
	}
	return nil
}

// Lag returns, for each partition that the consumer has, how many offsets lie between its Position and the end of what it may read: the high watermark,
// or under ReadCommitted the last stable offset. It asks the leaders, so the answer is also right for a consumer that stands still. Records that were
// fetched and not yielded count, as do the markers of transactions and the gaps of compaction.
//
// A partition whose position is not known yet is left out. With an error Lag returns what it could find out; errors are those of Client.ListOffsets.
func (c *Consumer) Lag(ctx context.Context) (map[TopicPartition]int64, error) {
	if c.ctx.Err() != nil {
		return nil, &OpError{Op: "lag", Err: ErrClosed}
	}
	lag := map[TopicPartition]int64{}
	var errs []error
	for topic, partitions := range byTopic(c.Assignment()) {
		starts, ends := map[int32]ListedOffset{}, map[int32]ListedOffset{}
		err := c.c.eachLeader(ctx, topic, partitions, func(leader int32, led []int32) error {
			if err := c.c.listOffsets(ctx, leader, topic, led, OffsetEarliest, c.cfg.Isolation, starts); err != nil {
				return err
			}
			return c.c.listOffsets(ctx, leader, topic, led, OffsetLatest, c.cfg.Isolation, ends)
		})
		if err != nil {
			errs = append(errs, &OpError{Op: "lag in", Subject: topic, Err: err})
		}
		for index, end := range ends {
			tp := TopicPartition{topic, index}
			if at, err := c.Position(tp); err == nil && (at >= 0 || at == OffsetEarliest) {
				lag[tp] = max(end.Offset-max(at, starts[index].Offset), 0)
			}
		}
	}
	return lag, errors.Join(errs...)
}

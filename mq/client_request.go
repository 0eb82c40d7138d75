package mq

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	mathrand "math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// This file has what all requests of a Client share: the protocol versions, retries with backoff, and asking each
// broker.

// clientVersions lists the request versions that this client supports. The highest are mostly those of Kafka 2.8, which
// all later brokers understand; they are higher where groups of newer protocols or static leaders (KIP-814) need it.
// The lowest are those that require record batches of format 2. The versions with topic ids are chosen for each request
// (consumer_topic_id.go).
var clientVersions = map[kmsg.Key]transport.VersionRange{
	kmsg.Produce:                 {Min: 3, Max: 9},
	kmsg.Fetch:                   {Min: 4, Max: 12},
	kmsg.ListOffsets:             {Min: 1, Max: 6},
	kmsg.Metadata:                {Min: 1, Max: 11},
	kmsg.OffsetCommit:            {Min: 2, Max: 8},
	kmsg.OffsetFetch:             {Min: 1, Max: 7},
	kmsg.FindCoordinator:         {Min: 0, Max: 3},
	kmsg.JoinGroup:               {Min: 0, Max: 9},
	kmsg.Heartbeat:               {Min: 0, Max: 4},
	kmsg.LeaveGroup:              {Min: 0, Max: 5},
	kmsg.SyncGroup:               {Min: 0, Max: 5},
	kmsg.DescribeGroups:          {Min: 0, Max: 6},
	kmsg.ListGroups:              {Min: 0, Max: 5},
	kmsg.CreateTopics:            {Min: 0, Max: 6},
	kmsg.DeleteTopics:            {Min: 0, Max: 5},
	kmsg.DeleteRecords:           {Min: 0, Max: 2},
	kmsg.InitProducerID:          {Min: 0, Max: 4},
	kmsg.OffsetForLeaderEpoch:    {Min: 2, Max: 3},
	kmsg.DescribeConfigs:         {Min: 0, Max: 4},
	kmsg.ElectLeaders:            {Min: 1, Max: 2}, // 0 has no election type
	kmsg.IncrementalAlterConfigs: {Min: 0, Max: 1},
	kmsg.CreatePartitions:        {Min: 0, Max: 3},
	kmsg.DeleteGroups:            {Min: 0, Max: 2},
	kmsg.ConsumerGroupHeartbeat:  {Min: 1, Max: 1}, // 0 is the preview in Kafka 3
	kmsg.ConsumerGroupDescribe:   {Min: 0, Max: 1},
	kmsg.AddPartitionsToTxn:      {Min: 0, Max: 3},
	kmsg.AddOffsetsToTxn:         {Min: 0, Max: 3},
	kmsg.TxnOffsetCommit:         {Min: 0, Max: 3},
	kmsg.EndTxn:                  {Min: 0, Max: 3},

	kmsg.SASLHandshake:                {Min: 1, Max: 1},
	kmsg.SASLAuthenticate:             {Min: 0, Max: 2},
	kmsg.DescribeACLs:                 {Min: 1, Max: 3}, // 0 has no prefixes
	kmsg.CreateACLs:                   {Min: 1, Max: 3},
	kmsg.DeleteACLs:                   {Min: 1, Max: 3},
	kmsg.DescribeClientQuotas:         {Min: 0, Max: 1},
	kmsg.AlterClientQuotas:            {Min: 0, Max: 1},
	kmsg.DescribeUserSCRAMCredentials: {Min: 0, Max: 0},
	kmsg.AlterUserSCRAMCredentials:    {Min: 0, Max: 0},

	kmsg.ShareGroupHeartbeat: {Min: 1, Max: 1},
	kmsg.ShareGroupDescribe:  {Min: 1, Max: 1},
	kmsg.ShareFetch:          {Min: 2, Max: 2}, // 1 cannot renew locks
	kmsg.ShareAcknowledge:    {Min: 2, Max: 2},

	kmsg.DescribeShareGroupOffsets: {Min: 0, Max: 0},
	kmsg.AlterShareGroupOffsets:    {Min: 0, Max: 0},

	kmsg.AlterPartitionAssignments:  {Min: 0, Max: 0},
	kmsg.ListPartitionReassignments: {Min: 0, Max: 0},
	kmsg.RemoveRaftVoter:            {Min: 0, Max: 0},
}

// lockedRand is a source of random numbers that is safe for concurrent use.
type lockedRand struct {
	mu  sync.Mutex
	rng *mathrand.Rand
}

func (r *lockedRand) seed() {
	var seed [32]byte
	_, _ = rand.Read(seed[:])
	r.rng = mathrand.New(mathrand.NewChaCha8(seed))
}

func (r *lockedRand) intN(n int) int { return int(r.int64N(int64(n))) }

func (r *lockedRand) int64N(n int64) int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.rng.Int64N(n)
}

// backoff returns how long to wait after the given number of consecutive failures.
func (c *Client) backoff(failures int) time.Duration {
	return c.backoffUpTo(failures, c.cfg.RetryBackoffMax)
}

// longBackoff is backoff with a higher limit, for failures that tend to last.
func (c *Client) longBackoff(failures int) time.Duration {
	return c.backoffUpTo(failures, 5*c.cfg.RetryBackoffMax)
}

func (c *Client) backoffUpTo(failures int, limit time.Duration) time.Duration {
	d := retry.Backoff{First: c.cfg.RetryBackoff, Max: max(limit, 1)}.Delay(min(failures, 21)) // 20 doublings at most
	return retry.Jitter(d, c.random.int64N)
}

// sleep is retry.Sleep that also ends, with ErrClosed, when the client closes.
func (c *Client) sleep(ctx context.Context, d time.Duration) error {
	either, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.ctx, cancel)()
	if retry.Sleep(either, d) != nil {
		return cmp.Or(ctx.Err(), ErrClosed)
	}
	return nil
}

// retry calls op until it succeeds, its error is not temporary, or ctx ends. If ctx ends during a backoff, the error
// wraps both ctx's error and op's last one.
func (c *Client) retry(ctx context.Context, op func() error) error {
	var streak retry.Lasting
	for failures := 1; ; failures++ {
		err := op()
		if f, ok := errors.AsType[*finalError](err); ok {
			return f.err
		}
		if err == nil || !transport.Temporary(err) {
			return err
		}
		if ctx.Err() != nil {
			return err
		}
		c.logIfPersistent(&streak, "a request keeps failing, and is tried again", "", err)
		doublings := failures
		if errors.Is(err, ErrConcurrentTransactions) { // normal after each transaction, until its markers are written
			doublings = 1 + failures/8
		}
		if serr := c.sleep(ctx, c.backoff(doublings)); serr != nil {
			return fmt.Errorf("%w; last error: %w", serr, err)
		}
	}
}

// logIfPersistent records a failure that is retried, and logs it if such failures have gone on for long. The subject
// may be empty.
func (c *Client) logIfPersistent(streak *retry.Lasting, what, subject string, err error) {
	if lasted, report := streak.Failed(c.running().Now()); report {
		if subject != "" {
			err = fmt.Errorf("%s: %w", subject, err)
		}
		c.cfg.Logger.Warn(what, "for", lasted, "err", err, "cure", c.cfg.cure(err))
	}
}

// onceOK runs a function until it has succeeded once. Concurrent callers each run it, under their own contexts.
type onceOK struct{ done atomic.Bool }

func (o *onceOK) do(fn func() error) error {
	if o.done.Load() {
		return nil
	}
	err := fn()
	if err == nil {
		o.done.Store(true)
	}
	return err
}

// finalError stops Client.retry, which returns err.
type finalError struct{ err error }

func (e *finalError) Error() string { return e.err.Error() }

// final wraps a non-nil error so that Client.retry does not retry it.
func final(err error) error {
	if err == nil {
		return nil
	}
	return &finalError{err}
}

func isFinal(err error) bool {
	_, ok := errors.AsType[*finalError](err)
	return ok
}

// newTopicWaitMax is how long an unknown topic is retried, in case it was just created.
const newTopicWaitMax = time.Second

// lastsFor reports whether more than limit has passed since *since, which it sets to now if it is zero.
func (c *Client) lastsFor(since *time.Time, limit time.Duration) bool {
	if since.IsZero() {
		*since = c.running().Now()
	}
	return c.running().Since(*since) > limit
}

// brokerIDs returns the ids of the brokers, sorted. A broker that is not registered yet may list none. brokerIDs then
// returns a temporary error, because otherwise a caller that asks every broker would succeed without a response.
func (c *Client) brokerIDs() ([]int32, error) {
	ids := slices.Sorted(maps.Keys(c.cluster.View().Brokers))
	if len(ids) == 0 {
		c.cluster.RefreshSoon()
		return nil, fmt.Errorf("the cluster lists no broker: %w", ErrBrokerNotAvailable)
	}
	return ids, nil
}

// eachBroker calls ask for one broker after the other. It stops at an error that is marked as final, and otherwise
// returns the first error at the end. With skipNonLeaders it passes over a broker that does not respond and leads no
// partition of the topics. It then asks the earlier ones again, which may have taken over from that broker after their
// responses.
func (c *Client) eachBroker(ctx context.Context, topics []string, skipNonLeaders bool, ask func(ctx context.Context, id int32) error) error {
	ids, firstErr := c.brokerIDs()
	skipper := c.newBrokerSkipper(ctx, topics, skipNonLeaders)
	for i := 0; i < len(ids); i++ {
		asking, end := skipper.ask(ctx, ids[i])
		err := ask(asking, ids[i])
		if err = end(err, isFinal(err)); isFinal(err) {
			return err
		}
		firstErr = cmp.Or(firstErr, err)
		if skipper.skipped.Swap(nil) != nil {
			ids = slices.Delete(ids, i, i+1)
			i = -1
		}
	}
	return firstErr
}

// eachCoordinator is eachBroker for a request about the groups that a broker coordinates.
func (c *Client) eachCoordinator(ctx context.Context, ask func(ctx context.Context, id int32) error) error {
	return c.eachBroker(ctx, []string{topicname.Offsets}, true, ask)
}

// nonLeaderWait is how long a queue waits for a broker that leads none of its partitions.
const nonLeaderWait = 500 * time.Millisecond

// brokerSkipper lets a queue skip unresponsive brokers that lead none of its partitions. A broker that is cut off from
// the others resigns but stays registered, and clients on the other machines cannot reach it. Skipping that broker is
// safe, because it reads the queue's settings before it can lead again.
type brokerSkipper struct {
	leaders func() []int32        // returns nil if the leaders are unknown, or no broker may be skipped
	skipped atomic.Pointer[error] // the failure of the last broker that was skipped; nil if none was
}

func (c *Client) newBrokerSkipper(ctx context.Context, topics []string, skipNonLeaders bool) *brokerSkipper {
	var once wake.Once
	var leaders []int32
	return &brokerSkipper{leaders: func() []int32 {
		if skipNonLeaders {
			once.Do(func() { leaders = c.leadersOf(ctx, topics) })
		}
		return leaders
	}}
}

// leadersOf returns the leaders of all partitions of the topics, or nil if any leader is unknown.
func (c *Client) leadersOf(ctx context.Context, topics []string) (ids []int32) {
	resp, err := c.cluster.Metadata(ctx, topics, false)
	if err != nil {
		return nil
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			ids = append(ids, p.Leader)
		}
		if t.ErrorCode != 0 || slices.Contains(ids, -1) {
			return nil
		}
	}
	return ids
}

// ask returns the context for the requests to one broker, and a function to call with their result. That function
// returns the error, or nil if the broker can be skipped.
func (b *brokerSkipper) ask(ctx context.Context, id int32) (context.Context, func(err error, responded bool) error) {
	skippable := func() bool { return b.leaders() != nil && !slices.Contains(b.leaders(), id) }
	asking, cancel := context.WithCancel(ctx)
	timer := time.AfterFunc(nonLeaderWait, func() {
		if skippable() {
			cancel()
		}
	})

	return asking, func(err error, responded bool) error {
		defer cancel()
		timer.Stop()
		if err == nil || responded || ctx.Err() != nil {
			return err
		}
		failure := err
		if asking.Err() != nil {
			failure = fmt.Errorf("broker %d does not respond: %w", id, ErrBrokerNotAvailable)
		} else if !transport.Temporary(err) || !skippable() {
			return err
		}
		b.skipped.Store(&failure)
		return nil
	}
}

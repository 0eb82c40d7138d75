package mq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// Handle retries a failed record without blocking other partitions:
//
//  1. handleRecord calls the handler. After a failure it seeks back to the record, and pauses the partition.
//  2. The consumer fetches the record again after the pause. recordHandler.failing counts its deliveries.
//  3. After the last delivery or a Reject, the record becomes a dead letter, or Handle returns its error.

// HandleConfig says what Consumer.Handle does about records that fail.
type HandleConfig struct {
	// DeliveriesMax is how often a record is tried before it is given up, counted per call of Handle. 0: 5. -1: no
	// limit.
	DeliveriesMax int
	// DeadLetters is the topic for records that are given up, with the headers of a Queue's dead letters. It is created
	// if it is missing. Empty: Handle returns the record's error, and the consumer stays at the record.
	DeadLetters string
	// RetryBackoff and RetryBackoffMax are as in QueueConfig.
	RetryBackoff, RetryBackoffMax time.Duration
}

// handleCommitPeriod is how often Handle commits.
const handleCommitPeriod = time.Second

// Handle calls handle for one record at a time until ctx ends or Client.Shutdown begins, and then returns nil. The
// handler's result has the same meaning as in Queue.Receive, but order is kept: while a record waits for a retry, its
// partition pauses and the others continue. With a Group, handled and dead-lettered records are committed every second,
// before a partition goes to another member, and when Handle returns.
//
// Handle returns the first error that Records yields, the error of a record that is given up and cannot be
// dead-lettered, or the error of the last commit. It may be called again afterwards.
func (c *Consumer) Handle(ctx context.Context, cfg HandleConfig, handle func(ctx context.Context, r *Record) error) error {
	switch {
	case handle == nil:
		return errors.New("mq: Handle needs a handler")
	case cfg.DeliveriesMax < -1 || cfg.RetryBackoff < 0 || cfg.RetryBackoffMax < 0:
		return errors.New("mq: HandleConfig.DeliveriesMax, RetryBackoff or RetryBackoffMax is negative")
	case slices.Contains(c.cfg.Topics, cfg.DeadLetters):
		return fmt.Errorf("mq: HandleConfig.DeadLetters is %q, which the consumer itself reads", cfg.DeadLetters)
	}
	c.client.warnOfUnits(reflect.ValueOf(cfg))
	c.commitReminder.dismiss()

	running := c.client.loops.begin(ctx, "the handler of "+c.name())
	defer c.client.loops.end(running)
	return c.client.ignoreClosedInShutdown(c.handleAndCommit(running, cfg, handle))
}

// withHandleHook returns a loop's body with OnHandle around it.
func (c *Consumer) withHandleHook(ctx context.Context, yield func(*Record, error) bool) func(*Record, error) bool {
	if !c.hasHook() {
		return yield
	}
	return func(r *Record, err error) (more bool) {
		if err != nil {
			return yield(r, err)
		}
		_ = c.withinHandleHook(ctx, r, 0, func(context.Context) error {
			more = yield(r, nil)
			return nil
		})
		return more
	}
}

func (c *Consumer) handleAndCommit(running *loop, cfg HandleConfig, handle func(context.Context, *Record) error) error {
	ctx := running.handlerCtx
	producer, err := c.client.NewProducer(ProducerConfig{DisableHooks: true})
	if err != nil {
		return err
	}
	defer producer.Close()

	h := &recordHandler{consumer: c, cfg: cfg, handle: handle, letters: producer, failing: map[TopicPartition]failingRecord{}}
	if c.cfg.Group == "" {
		return h.run(ctx, running.intakeCtx)
	}

	c.handleCalls.Add(1)
	committing, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { c.keepCommitting(committing) })

	err = h.run(ctx, running.intakeCtx)
	stop()
	wg.Wait()
	if c.client.stopping() { // the client commits after it has flushed what the handler has sent
		return err
	}

	last, cancel := c.client.running().WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	commitErr := c.ignoreTopicGone(c.Commit(last))
	if !errors.Is(commitErr, ErrClosed) { // else Consumer.Shutdown commits
		c.handleCalls.Add(-1)
	}
	return cmp.Or(err, commitErr)
}

// keepCommitting commits periodically until ctx ends. After a failure, the next commit covers the same records.
func (c *Consumer) keepCommitting(ctx context.Context) {
	var streak retry.Lasting
	for c.client.sleep(ctx, handleCommitPeriod) == nil {
		err := c.Commit(ctx)
		if err == nil || isRebalanceError(err) || errors.Is(err, ErrClosed) {
			streak = retry.Lasting{}
			continue
		}
		c.client.logIfPersistent(&streak, "mq consumer: commits keep failing, so handled records may come again", c.name(), err)
	}
}

// commitsForHandle reports whether the consumer must commit for Handle before it gives up partitions. It must not
// during Client.Close, which drops the records that the handler has left with producers.
func (c *Consumer) commitsForHandle() bool {
	c.client.mu.Lock()
	defer c.client.mu.Unlock()
	return c.handleCalls.Load() > 0 && !c.client.mu.closed
}

// awaitHandler lets a running handler finish, so that the last commit covers its record. It leaves half of
// ctx's time for that commit.
func (c *Consumer) awaitHandler(ctx context.Context) {
	hadItsTime := c.client.stopping()
	if !c.commitsForHandle() || hadItsTime || c.client.loops.hasCaller() {
		return
	}

	limit := closeTimeout
	if deadline, ok := ctx.Deadline(); ok {
		limit = time.Until(deadline)
	}
	ctx, cancel := c.client.running().WithTimeout(ctx, limit/2)
	defer cancel()
	c.awaitBody(ctx)
}

// recordHandler is one call of Handle.
type recordHandler struct {
	consumer *Consumer
	cfg      HandleConfig
	handle   func(context.Context, *Record) error
	letters  *Producer
	created  onceOK
	failing  map[TopicPartition]failingRecord
}

// failingRecord is the last record of a partition that has failed.
type failingRecord struct {
	topicID    [16]byte
	offset     int64
	deliveries int
	due        time.Time
	logAt      time.Time // a failure is logged if the next try is due then or later
}

// run handles records until intake ends. ctx is for the handler.
func (h *recordHandler) run(ctx, intake context.Context) (failure error) {
	h.consumer.records(intake, false, func(r *Record, err error) bool {
		if err == nil {
			err = h.handleRecord(ctx, r)
		}
		if ctx.Err() == nil {
			failure = err
		}
		return failure == nil
	})
	return failure
}

func (h *recordHandler) handleRecord(ctx context.Context, r *Record) error {
	tp := TopicPartition{r.Topic, r.Partition}
	f, failedBefore := h.failing[tp]
	delete(h.failing, tp)
	topicID := h.consumer.yieldingTopicID
	if !failedBefore || f.offset != r.Offset || f.topicID != topicID {
		f = failingRecord{topicID: topicID, offset: r.Offset}
	} else if time.Now().Before(f.due) { // a new leader or a rebalance has ended the pause
		h.retry(tp, f)
		return nil
	}

	failure := callRecovering(ctx, h.consumer.client, func(ctx context.Context, r *Record) error { // the hook may panic too
		return h.consumer.withinHandleHook(ctx, r, f.deliveries+1, func(ctx context.Context) error { return callRecovering(ctx, h.consumer.client, h.handle, r) })
	}, r)
	if failure == nil {
		return nil
	}

	uncounted := postponed(failure) || ctx.Err() != nil
	f.deliveries += btoi(!uncounted)
	reject, wait := retryPolicy(failure, f.deliveries, h.cfg.RetryBackoff, h.cfg.RetryBackoffMax)
	deliveriesLeft := h.cfg.DeliveriesMax < 0 || f.deliveries < cmp.Or(h.cfg.DeliveriesMax, 5)
	if uncounted || (!reject && deliveriesLeft) {
		f.due = time.Now().Add(wait)
		if !uncounted {
			h.logIfPersistent(tp, &f, failure)
		}
		h.retry(tp, f)
		return nil
	}

	if h.cfg.DeadLetters != "" {
		err := h.writeDeadLetter(ctx, r, f.deliveries, reject, failure)
		if err == nil {
			h.consumer.client.alerts.Warn("a record is given up", "group", h.consumer.cfg.Group, "record", fmt.Sprintf("%s at offset %d", tp, f.offset),
				"deliveries", f.deliveries, "err", failure)
			return nil
		}
		failure = oneLine(failure, err)
	}
	h.retry(tp, f)
	return &OpError{Op: "handle", Subject: fmt.Sprintf("%s at offset %d", tp, f.offset), Err: failure}
}

// logIfPersistent logs a record whose failures hold up its partition for long, at most once a minute.
func (h *recordHandler) logIfPersistent(tp TopicPartition, f *failingRecord, failure error) {
	if f.logAt.IsZero() {
		f.logAt = time.Now().Add(retry.LastingAfter)
	}
	if f.due.Before(f.logAt) {
		return
	}

	f.logAt = f.due.Add(time.Minute)
	h.consumer.client.cfg.Logger.Warn("mq consumer: a record fails, and holds up its partition",
		"group", h.consumer.cfg.Group, "partition", tp.String(), "offset", f.offset, "deliveries", f.deliveries, "next try", f.due, "err", failure,
		"cure", "mend the cause, or set HandleConfig.DeadLetters and return mq.Reject")
}

// retry pauses the partition and seeks back to the record. If the partition is being revoked, its next owner gets the
// record.
func (h *recordHandler) retry(tp TopicPartition, f failingRecord) {
	h.failing[tp] = f
	h.consumer.mu.Lock()
	defer h.consumer.mu.Unlock()
	if h.consumer.seekBackLocked(tp, f.offset) == nil {
		h.consumer.mu.partitions[tp].backoffUntil = f.due
	}
}

func (h *recordHandler) writeDeadLetter(ctx context.Context, r *Record, deliveries int, rejected bool, failure error) error {
	declare := func() error {
		client := h.consumer.client
		err := client.ensureTopic(ctx, h.cfg.DeadLetters, client.letterConfigs(ctx, r.Topic))
		if err == nil {
			client.disownTopic(ctx, h.cfg.DeadLetters) // a queue may have created it, and would delete these letters
		}
		return err
	}

	if err := h.created.do(declare); err != nil {
		return err
	}
	h.consumer.client.warnOfUnprotectedLetters(ctx, h.cfg.DeadLetters, r.Topic)

	fate := share.Exhausted
	if rejected {
		fate = share.Rejected
	}

	letter := &Record{Topic: h.cfg.DeadLetters, Key: r.Key, Value: r.Value, Headers: ownHeaders(r)}
	about := share.Letter{Offset: r.Offset, Fate: fate, Count: deliveries, Reason: reasonOf(failure)}
	about.Headers(h.consumer.cfg.Group, r.Topic, r.Partition, func(key, value string) { letter.Headers = append(letter.Headers, Header{key, []byte(value)}) })
	err := h.letters.sendAnySize(ctx, letter)
	if errors.Is(err, ErrUnknownTopicOrPartition) { // the topic was deleted
		if err = declare(); err == nil {
			err = h.letters.sendAnySize(ctx, letter)
		}
	}
	return err
}

// warnOfUnprotectedLetters logs once that the ACLs of the consumed topic (source) do not protect the dead letters that
// Consumer.Handle writes. Handle does not turn that protection on, since it would lock out present readers of the
// letters.
func (c *Client) warnOfUnprotectedLetters(ctx context.Context, letters, source string) {
	if _, checked := c.alerts.loggedMistakes.LoadOrStore(mistake("letters of "+source+" in "+letters), true); checked {
		return
	}

	entries, _ := c.DescribeTopicConfigs(ctx, letters)
	sources, known := byName(entries)[share.KeyLetterSources]
	if !known || share.HasSource(sources.Value, source) {
		return
	}

	_, err := c.DescribeACLs(ctx, ACLFilter{Name: source})
	hasAuthorizer := err == nil || errors.Is(err, ErrClusterAuthorizationFailed)
	if hasAuthorizer {
		c.alerts.Warn("clients that may not read a topic can read its dead letters; add the source to the setting "+
			share.KeyLetterSources+" of their topic", "source", source, "topic", letters)
	}
}

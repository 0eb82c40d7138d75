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

	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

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
// and when Handle returns.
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
	c.c.warnOfUnits(reflect.ValueOf(cfg))
	c.reminder.dismiss()

	running := c.c.loops.begin(ctx, "the handler of "+c.name())
	defer c.c.loops.end(running)
	return c.c.unlessShutDown(c.handleAndCommit(running, cfg, handle))
}

func (c *Consumer) handleAndCommit(running *loop, cfg HandleConfig, handle func(context.Context, *Record) error) error {
	ctx := running.work
	producer, err := c.c.NewProducer(ProducerConfig{DisableHooks: true})
	if err != nil {
		return err
	}
	defer producer.Close()

	h := &recordHandler{c: c, cfg: cfg, handle: handle, letters: producer, failing: map[TopicPartition]failingRecord{}}
	if c.cfg.Group == "" {
		return h.run(ctx, running.intake)
	}
	committing, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for c.c.sleep(committing, handleCommitPeriod) == nil {
			_ = c.Commit(committing) // after a failure, the next commit covers the same records
		}
	})

	err = h.run(ctx, running.intake)
	stop()
	wg.Wait()
	if c.c.stopping() { // the client commits after it has flushed what the handler has sent
		c.commitsAtClose.Store(true)
		return err
	}

	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	return cmp.Or(err, c.Commit(last))
}

// recordHandler is one call of Handle.
type recordHandler struct {
	c       *Consumer
	cfg     HandleConfig
	handle  func(context.Context, *Record) error
	letters *Producer
	created onceOK
	failing map[TopicPartition]failingRecord
}

// failingRecord is the last record of a partition that has failed.
type failingRecord struct {
	offset     int64
	deliveries int
	due        time.Time
}

// run handles records until intake ends. ctx is for the handler.
func (h *recordHandler) run(ctx, intake context.Context) (failure error) {
	h.c.records(intake, false, func(r *Record, err error) bool {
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
	f, again := h.failing[tp]
	delete(h.failing, tp)
	if !again || f.offset != r.Offset {
		f = failingRecord{offset: r.Offset}
	} else if time.Now().Before(f.due) { // a new leader or a rebalance has ended the pause
		h.retry(tp, f)
		return nil
	}

	failure := callRecovering(ctx, h.c.c, func(ctx context.Context, r *Record) error { // the hook may panic too
		return h.c.handling(ctx, r, f.deliveries+1, func(ctx context.Context) error { return callRecovering(ctx, h.c.c, h.handle, r) })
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
		h.retry(tp, f)
		return nil
	}

	if h.cfg.DeadLetters != "" {
		err := h.writeDeadLetter(ctx, r, f.deliveries, reject, failure)
		if err == nil {
			h.c.c.alerts.Warn("a record is given up", "group", h.c.cfg.Group, "record", fmt.Sprintf("%s at offset %d", tp, f.offset),
				"deliveries", f.deliveries, "err", failure)
			return nil
		}
		failure = oneLine(failure, err)
	}
	h.retry(tp, f)
	return &OpError{Op: "handle", Subject: fmt.Sprintf("%s at offset %d", tp, f.offset), Err: failure}
}

// retry pauses the partition and seeks back to the record, unless the partition has been revoked.
func (h *recordHandler) retry(tp TopicPartition, f failingRecord) {
	h.failing[tp] = f
	h.c.mu.Lock()
	defer h.c.mu.Unlock()
	if h.c.seekToLocked(tp, f.offset) == nil {
		h.c.mu.partitions[tp].notBefore = f.due
	}
}

func (h *recordHandler) writeDeadLetter(ctx context.Context, r *Record, deliveries int, rejected bool, failure error) error {
	declare := func() error {
		client := h.c.c
		err := client.ensureTopic(ctx, h.cfg.DeadLetters, client.letterConfigs(ctx, r.Topic))
		if err == nil {
			client.disownTopic(ctx, h.cfg.DeadLetters) // a queue may have created it, and would delete these letters
		}
		return err
	}

	if err := h.created.do(declare); err != nil {
		return err
	}
	h.c.c.warnOfOpenLetters(ctx, h.cfg.DeadLetters, r.Topic)

	fate := share.Exhausted
	if rejected {
		fate = share.Rejected
	}

	letter := &Record{Topic: h.cfg.DeadLetters, Key: r.Key, Value: r.Value, Headers: ownHeaders(r)}
	about := share.Letter{Offset: r.Offset, Fate: fate, Count: deliveries, Reason: reasonOf(failure)}
	about.Headers(h.c.cfg.Group, r.Topic, r.Partition, func(key, value string) { letter.Headers = append(letter.Headers, Header{key, []byte(value)}) })
	err := h.letters.sendAnySize(ctx, letter)
	if errors.Is(err, ErrUnknownTopicOrPartition) { // the topic was deleted
		if err = declare(); err == nil {
			err = h.letters.sendAnySize(ctx, letter)
		}
	}
	return err
}

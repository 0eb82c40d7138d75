package mq

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/client/consume"
)

// HandleBatch runs on the loop of Handle, to which a batch is its first record (consume/batch.go). A failure halves the
// partition's batches, and a success doubles them. Only a record that fails alone uses up a delivery, and from there on
// the rules are those of Handle.

const batchRecordsDefault = 500

// HandleBatch is [Consumer.Handle] for many records at a time, as for one transaction of a database. A batch has
// records of one partition, in order. It takes what is already fetched, and so waits for nothing: up to
// HandleConfig.BatchRecordsMax records, and about ConsumerConfig.PartitionBytesMax bytes. The handler may keep the
// slice.
//
// The handler's result is that of the whole batch. After a failure, HandleBatch delivers the records again in ever
// smaller batches, until one record fails alone. Only that record is retried with a backoff, or dead-lettered. So
// return [Reject] if any record is invalid. [Postpone] repeats the whole batch.
//
// ClientConfig.OnHandle is called for each record, and [Record.Context] returns its result.
func (c *Consumer) HandleBatch(ctx context.Context, cfg HandleConfig, handle func(ctx context.Context, batch []*Record) error) error {
	if handle == nil {
		return errors.New("mq: HandleBatch needs a handler")
	}
	if err := c.checkHandleConfig(cfg); err != nil {
		return err
	}

	cfg.BatchRecordsMax = cmp.Or(cfg.BatchRecordsMax, batchRecordsDefault)
	h := &recordHandler{consumer: c, cfg: cfg}
	h.handle = func(ctx context.Context, _ *Record) error { return handle(ctx, h.batch) }
	return h.serve(ctx)
}

func (h *recordHandler) takesBatches() bool { return h.cfg.BatchRecordsMax > 0 }

// withBatches returns a loop's body that makes the Records of each batch in h.batch, and passes the first to yield.
func (h *recordHandler) withBatches(yield func(*Record, error) bool) func(*consume.Yielded, error) bool {
	engine := h.consumer.engine
	add := h.consumer.withRecords(func(r *Record, _ error) bool {
		if !redrivenForOthers(r) {
			h.batch = append(h.batch, r)
		}
		return true
	})

	return func(_ *consume.Yielded, err error) bool {
		if err != nil {
			return yield(nil, err)
		}
		h.batch = make([]*Record, 0, len(engine.Batch))
		defer func() { h.batch = nil }()
		for i := range engine.Batch {
			add(&engine.Batch[i], nil)
		}
		return len(h.batch) == 0 || yield(h.batch[0], nil)
	}
}

// endBatch sets the size of the partition's next batch. If several records have failed together, it goes back to them
// and returns true. It waits only if the handler has asked for that.
func (h *recordHandler) endBatch(state retryState, failure error) (retried bool) {
	engine := h.consumer.engine
	if failure == nil {
		engine.DoubleBatches(h.cfg.BatchRecordsMax)
		return false
	}

	verdict, _ := VerdictOf(failure)
	if !verdict.Postpone {
		engine.HalveBatches()
	}
	if len(engine.Batch) == 1 {
		return false
	}
	state.retryAt = time.Now().Add(verdict.Wait)
	state.failure = failure
	if !verdict.Postpone && !verdict.Reject {
		h.logBatchFailure(&state)
	}
	h.scheduleRetry(state)
	return true
}

// logBatchFailure logs once a minute at most. If only large batches fail, as by a limit of the database, no record ever
// blocks, and nothing else would show the failures.
func (h *recordHandler) logBatchFailure(state *retryState) {
	h.logIfPersistent(state)
	if time.Since(h.batchLoggedAt) < time.Minute {
		return
	}
	h.batchLoggedAt = time.Now()
	h.consumer.client.cfg.Logger.Warn("mq consumer: a batch has failed, and is delivered again in halves", "group", h.consumer.cfg.Group,
		"from", state.recordName(), "records", len(h.batch), "err", state.failure,
		"cure", "fix the cause; if only large batches fail, lower HandleConfig.BatchRecordsMax")
}

// withinBatchHooks calls fn with OnHandle around it, once for each record. fn gets none of the hooks' contexts, since
// each may carry one record's trace or tenant.
func (c *Consumer) withinBatchHooks(ctx context.Context, batch []*Record, deliveries int, fn func(context.Context) error) (err error) {
	if !c.hasHook() {
		return fn(ctx)
	}

	calls := make(hookCalls, 0, len(batch))
	err = errNoReturn
	defer func() { calls.end(err) }()
	for _, r := range batch {
		calls = append(calls, c.beginHandleHook(ctx, r, deliveries))
	}
	return fn(ctx)
}

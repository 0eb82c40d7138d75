package mq

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/client/consume"
	"github.com/vivarium-go/vivarium/mq/internal/client/mqerr"
	"github.com/vivarium-go/vivarium/mq/internal/client/outputs"
)

// This file is the handler's side of ConsumerConfig.LoadPosition. The consumer's side is in consume/stored.go.

// PositionUpdate is the change that a handler makes to a partition's position in its own database.
type PositionUpdate struct {
	// Key names the group, the topic and the partition, as in "billing/orders/3".
	Key string
	// Old is what the database must still hold; "" is no position. New lies after the handler's records. Both are ASCII
	// text of at most 64 bytes.
	Old, New string
}

// Checkpoint returns the update that makes a handler's writes to a database happen exactly once. Call it with the
// context of a handler of [Consumer.Handle] or [Consumer.HandleBatch] whose consumer has ConsumerConfig.LoadPosition.
// In the transaction that has those writes, replace Old by New:
//
//	INSERT INTO positions VALUES (:Key, '') ON CONFLICT DO NOTHING;
//	UPDATE positions SET position = :New WHERE key = :Key AND position = :Old;
//
// Unless that changes one row, roll back and return an error. The consumer then loads the position, and continues
// there. An upsert would not do, since it also succeeds after the rows were deleted.
//
// Checkpoint first waits for what the handler has sent without a callback, and returns a failure of that. Afterwards
// such a [Producer.Send] is refused: once the transaction has committed, no redelivery could repeat it.
func Checkpoint(ctx context.Context) (PositionUpdate, error) {
	point, ok := ctx.Value(checkpointKey{}).(*checkpoint)
	if !ok {
		return PositionUpdate{}, errors.New("mq: Checkpoint needs the context of a handler whose consumer has ConsumerConfig.LoadPosition")
	}
	return point.take(ctx)
}

// checkpointKey finds the *checkpoint of a handler's context.
type checkpointKey struct{}

// checkpoint is the PositionUpdate of one call of the handler.
type checkpoint struct {
	consumer *Consumer
	outputs  *outputs.Slot
	update   consume.PositionUpdate

	mu    sync.Mutex
	ended bool  // the handler has returned
	taken bool  // the handler has got the update, and has stored it if it succeeds
	err   error // of an output
}

// addCheckpoint gives a delivery the checkpoint of the yielded records. It returns nil without LoadPosition.
func (c *Consumer) addCheckpoint(delivering *deliveryContext) *checkpoint {
	if c.cfg.LoadPosition == nil {
		return nil
	}
	point := &checkpoint{consumer: c, outputs: &delivering.outputs, update: c.engine.PositionUpdate()}
	delivering.Context = context.WithValue(delivering.Context, checkpointKey{}, point)
	return point
}

func (point *checkpoint) take(ctx context.Context) (PositionUpdate, error) {
	point.mu.Lock()
	defer point.mu.Unlock()
	if point.ended {
		return PositionUpdate{}, errors.New("mq: Checkpoint was called after its handler had returned")
	}

	c := point.consumer
	point.err = cmp.Or(point.err, point.outputs.Seal().Result(ctx, c.engine.UntilClose, c.client.kafka))
	if point.err != nil {
		return PositionUpdate{}, point.err
	}
	point.taken = true
	return PositionUpdate(point.update), nil
}

// end takes the handler's result, and returns that of the delivery.
func (point *checkpoint) end(failure error) error {
	point.mu.Lock()
	defer point.mu.Unlock()
	point.ended = true
	failure = cmp.Or(point.err, failure)
	if point.taken && failure == nil {
		point.consumer.engine.NoteStored(point.update)
	}
	return failure
}

// consultDatabase loads the position after a handler's failure. The database may explain that failure, by holding
// another position or by being away. Then no delivery is used up, and consultDatabase has arranged what follows.
func (h *recordHandler) consultDatabase(ctx context.Context, state retryState, failure error) (explained bool) {
	engine := h.consumer.engine
	ctx = engine.HandlerContext(ctx)
	if ctx.Err() != nil {
		return false
	}
	moved, err := engine.ReloadPosition(ctx)
	if err == nil {
		return moved
	}

	state.outages++
	state.failure = mqerr.OneLine(failure, err)
	state.retryAt = time.Now().Add(h.backoff(state.outages))
	h.logIfPersistent(&state)
	h.scheduleRetry(state)
	return true
}

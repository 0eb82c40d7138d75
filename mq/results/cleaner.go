package results

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// A handler deletes its job's progress with the result. But a job may also end where no handler sees it. Its progress
// cannot expire as a result does, since a pause or a backoff may outlast any time. So each store from time to time
// deletes the progress of the jobs that have left the queue.

// The first pass comes early, since a process may not live long.
const firstPassMax, passPeriodMax = time.Minute, time.Hour

// cleaner has a goroutine only during a pass. It ends with stop, or at the first pass after the client's end.
type cleaner struct {
	rows   *rows
	queue  *mq.Queue
	period time.Duration

	mu    sync.Mutex
	timer *time.Timer // nil after stop
}

func startCleaner(rows *rows, queue *mq.Queue, keep time.Duration) *cleaner {
	c := &cleaner{rows: rows, queue: queue, period: min(keep/2, passPeriodMax)}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.timer = time.AfterFunc(min(c.period, firstPassMax), c.run)
	return c
}

func (c *cleaner) stop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.timer != nil {
		c.timer.Stop()
		c.timer = nil
	}
}

func (c *cleaner) run() {
	ctx, cancel := context.WithTimeout(context.Background(), passPeriodMax)
	defer cancel()
	if err := c.pass(ctx); errors.Is(err, mq.ErrClosed) { // after any other error, the next pass tries again
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.timer != nil {
		c.timer.Reset(c.period)
	}
}

func (c *cleaner) pass(ctx context.Context) error {
	for entry, err := range c.rows.table.List(progressPrefix) {
		if errors.Is(err, mq.ErrClosed) {
			return err
		}
		id, ok := idOf(progressPrefix, entry.Key)
		if err != nil || !ok { // another program's row
			continue
		}
		if err := c.deleteIfEnded(ctx, entry.Key, id, entry.Value.Origin); err != nil {
			return err
		}
	}
	return nil
}

// deleteIfEnded deletes the progress that a message has saved, unless that message is unfinished.
func (c *cleaner) deleteIfEnded(ctx context.Context, key, id string, saver origin) error {
	for m, err := range c.queue.Find(ctx, id) {
		if err != nil {
			return err
		}
		if m.State != mq.StateDelayed && m.State != mq.StateDead && saver.isAt(&m.Message) {
			return nil
		}
	}
	if err := c.rows.table.Sync(ctx); err != nil {
		return err
	}
	if now, err := c.rows.table.Get(key); err != nil || now.Origin != saver { // gone, or a later job's
		return nil
	}
	return c.rows.table.Delete(ctx, key)
}

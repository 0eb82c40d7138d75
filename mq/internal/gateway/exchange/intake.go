package exchange

import (
	"context"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
)

// A client that sends half a message and then stalls holds memory that others need. So the gateway adds up the time for
// which it has waited for the rest, and ends the connection if that is too long while memory is tight (three quarters
// in use). During a read, Connection.incompleteSince is the present read's start, moved back by the earlier waits.
// Between reads it is nil.

const (
	// intakeWait is how long an incomplete message waits for memory.
	intakeWait = 5 * time.Second
	// incompleteTime is how long a client may take for the rest of a message while memory is tight.
	incompleteTime = 30 * time.Second
)

// Intake counts the memory of a connection's incomplete frames and messages. It is not safe for concurrent use.
type Intake struct {
	c      *Connection
	ctx    context.Context
	held   Holding
	waited time.Duration // for the client, since something was last completed
}

// NewIntake returns the connection's intake. It waits for memory only until ctx ends.
func (c *Connection) NewIntake(ctx context.Context) *Intake {
	return &Intake{c: c, ctx: ctx, held: c.NewHolding()}
}

// Bytes returns what the intake counts.
func (in *Intake) Bytes() int { return in.held.bytes }

// Tight reports whether the caller should do without buffers that only make it faster.
func (in *Intake) Tight() bool { return in.c.account.Tight() }

// Reserve counts bytes before they are allocated. It waits a few seconds for them, and then returns a fatal error.
func (in *Intake) Reserve(bytes int) error {
	err := in.held.reserve(bytes)
	if err == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(in.ctx, intakeWait)
	defer cancel()
	for failures := 1; retry.Sleep(ctx, gateway.Backoff.Delay(failures)) == nil; failures++ {
		if in.held.reserve(bytes) == nil {
			return nil
		}
	}
	return Refuse(ResourceError, "no memory is left for an incomplete message: %v", err)
}

// Release frees bytes that Reserve has counted.
func (in *Intake) Release(bytes int) {
	in.held.Release(bytes)
	// While a large message is incomplete, finishing small ones on other channels must not restart its time.
	if in.held.bytes <= largeBytes {
		in.waited = 0
	}
}

// BeginRead and EndRead enclose each wait for the client. The time that the gateway itself takes does not count.
func (in *Intake) BeginRead() {
	if in.held.bytes > SmallBytes { // that much is always allowed
		in.c.incompleteSince.Store(new(time.Now().Add(-in.waited)))
	}
}

// EndRead follows BeginRead.
func (in *Intake) EndRead() {
	if since := in.c.incompleteSince.Swap(nil); since != nil {
		in.waited = time.Since(*since)
	}
}

// timeOutIncomplete ends the connection if its incomplete message is overdue, and others need the memory.
func (c *Connection) timeOutIncomplete() {
	since := c.incompleteSince.Load()
	overdue := since != nil && time.Since(*since) > incompleteTime
	if overdue && c.ctx.Err() == nil && c.account.Tight() {
		c.Reached("seconds for an incomplete message", int(incompleteTime.Seconds()))
		c.cancel(Refuse(ResourceError, "a message has been incomplete for %v, and the gateway is near its MemoryBytesMax", incompleteTime))
	}
}

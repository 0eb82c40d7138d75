package mq

import (
	"context"
	"fmt"
)

// embeddedCluster is what Open has started for a client. A field of the concrete type would link the broker into
// programs that only connect.
type embeddedCluster interface {
	// releaseSessions ends the sessions of Client.ConnectZookeeper gracefully.
	releaseSessions(ctx context.Context) error
	Shutdown(ctx context.Context) error
	Close() error
}

// Err returns nil unless the node that [Open] has started has ended by itself, for example with ErrNodeRemoved. The
// client then closes, and its loops return this error, which wraps ErrClosed and the node's.
func (c *Client) Err() error {
	if err := c.nodeErr.Load(); err != nil {
		return *err
	}
	return nil
}

// closeAfterNode closes the client, whose node has ended by itself.
func (c *Client) closeAfterNode(cause error) {
	c.alerts.Error("the node in this process has ended, and its client closes", "err", cause,
		"cure", "remove the cause that the error names, and open the bus again")
	c.nodeErr.Store(new(fmt.Errorf("%w: its node has ended: %w", ErrClosed, cause)))
	c.closing.background.Store(true) // the program's Close then waits for this one
	c.stopAccepting()
	c.cancel()
	_ = c.Close()
}

package mq

import (
	"context"
	"fmt"
)

// Serving returns nil if this process should get work. It is the readiness probe of a service, under every address:
//
//   - With a node or brokers that [Open] has started, they are healthy and have caught up, as for [Node.Serving] and
//     [Broker.Ready]. The same goes for a client of [Node.Connect].
//   - Otherwise some broker of the cluster responds. ctx bounds that request.
//
// Serving checks once, and does not wait for a better state. Its error is an ErrNotServing with the reason, or
// ErrClosed once Shutdown or Close has begun.
//
// Failures of other nodes do not make Serving fail while a majority runs. So Serving does not promise that the cluster
// can lose a node: for that, see [Node.Ready].
func (c *Client) Serving(ctx context.Context) error {
	if err := c.Err(); err != nil {
		return err
	}
	if c.loops.Stopping() || c.loops.Closed() {
		return &OpError{Op: "probe", Err: ErrClosed}
	}
	if c.checkServers != nil {
		return c.checkServers()
	}

	resp, err := c.cluster.Metadata(ctx, nil, false)
	if err != nil {
		return fmt.Errorf("%w: no broker responds: %w", ErrNotServing, err)
	}
	if len(resp.Brokers) == 0 {
		return fmt.Errorf("%w: the cluster lists no broker", ErrNotServing)
	}
	return nil
}

// checkCaughtUp is Ready of a cluster in this process, without the waiting.
func (c *Cluster) checkCaughtUp() error {
	err := error(ErrClosed) // if no broker runs
	for _, id := range c.IDs() {
		b := c.Broker(id)
		if b == nil {
			continue
		}
		if err = b.broker.CaughtUp(); err != nil {
			return err
		}
	}
	return err
}

package mq

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
)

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

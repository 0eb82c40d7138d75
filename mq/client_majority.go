package mq

import (
	"context"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// majorityWait is how long a stopping node waits for a majority, which an election may have taken only for a moment.
const majorityWait = 2 * time.Second

// afterLostMajority calls giveUp once the client's node has lacked its majority for majorityWait, unless stop is called
// first. When all nodes stop together, the last one can store nothing, and should not wait to be killed.
func (c *Client) afterLostMajority(giveUp func()) (stop func()) {
	if c.lacksMajority == nil {
		return func() {}
	}

	ctx, cancel := context.WithCancel(context.Background())
	var watch sync.WaitGroup
	watch.Go(func() {
		const poll = 100 * time.Millisecond
		for lacked := time.Duration(0); retry.Sleep(ctx, poll) == nil; {
			lacked += poll
			if !c.lacksMajority() {
				lacked = 0
			}
			if lacked >= majorityWait {
				giveUp()
				return
			}
		}
	})
	return func() {
		cancel()
		watch.Wait()
	}
}

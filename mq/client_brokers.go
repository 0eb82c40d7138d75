package mq

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// Some calls must hear from every broker: to list the groups of all coordinators, or to check that a queue's settings
// have reached all leaders. One unreachable broker would block such a call for as long as the broker stays registered,
// and a broker that is cut off from the other brokers does stay registered. It gives up its leaderships, though. So
// these calls may skip a broker that does not respond, if it leads no partition of the topics that they are about.

// nonLeaderWait is how long a broker that leads none of the partitions may take to respond before it is skipped.
const nonLeaderWait = 500 * time.Millisecond

// brokerIDs returns the ids of the brokers, sorted. The metadata from a broker that has not registered yet may list no
// broker. brokerIDs then returns a temporary error, or a call to all brokers would succeed without any response.
func (c *Client) brokerIDs() ([]int32, error) {
	ids := slices.Sorted(maps.Keys(c.cluster.View().Brokers))
	if len(ids) == 0 {
		c.cluster.RefreshSoon()
		return nil, fmt.Errorf("the cluster lists no broker: %w", ErrBrokerNotAvailable)
	}
	return ids, nil
}

// eachCoordinator calls request for each broker that may coordinate groups, as eachBroker does.
func (c *Client) eachCoordinator(ctx context.Context, request func(ctx context.Context, id int32) error) error {
	const skipNonLeaders = true // the coordinators are the leaders of the offsets topic
	return c.eachBroker(ctx, []string{topicname.Offsets}, skipNonLeaders, request)
}

// eachBroker calls request for one broker after the other. An error that is wrapped by final stops it at once. After
// other errors it goes on, and returns the first of them at the end.
//
// With skipNonLeaders it skips unresponsive brokers that lead no partition of the topics. request may then be called
// more than once for a broker.
func (c *Client) eachBroker(ctx context.Context, topics []string, skipNonLeaders bool, request func(ctx context.Context, id int32) error) error {
	ids, err := c.brokerIDs()
	if err != nil {
		return err
	}

	skipper := c.newBrokerSkipper(ctx, topics, skipNonLeaders)
	var firstErr error
	for next := 0; next < len(ids); {
		requestCtx, end := skipper.ask(ctx, ids[next])
		err := request(requestCtx, ids[next])
		responded := isFinal(err) // a broker that has refused for good must not be skipped
		err = end(err, responded)
		if isFinal(err) {
			return err
		}
		firstErr = cmp.Or(firstErr, err)

		if wasSkipped := skipper.skipped.Swap(nil) != nil; !wasSkipped {
			next++
			continue
		}
		// A broker that has already responded may since have taken over from the skipped broker, so start again.
		ids = slices.Delete(ids, next, next+1)
		next = 0
	}
	return firstErr
}

// brokerSkipper decides which unresponsive brokers one call may skip. Skipping is safe for a queue's settings, because
// a broker reads them before it can lead again. A brokerSkipper is safe for concurrent use.
type brokerSkipper struct {
	maySkip func(id int32) bool
	skipped atomic.Pointer[error] // the failure of the last broker that was skipped; nil if none was
}

// newBrokerSkipper returns a skipper of the brokers that lead no partition of the topics. It skips no broker unless
// skipNonLeaders is set. It fetches the leaders only when a broker first fails or is slow.
func (c *Client) newBrokerSkipper(ctx context.Context, topics []string, skipNonLeaders bool) *brokerSkipper {
	var once wake.Once
	var leaders []int32
	return &brokerSkipper{maySkip: func(id int32) bool {
		if !skipNonLeaders {
			return false
		}
		once.Do(func() { leaders = c.fetchLeaders(ctx, topics) })
		return leaders != nil && !slices.Contains(leaders, id)
	}}
}

// fetchLeaders returns the leaders of all partitions of the topics, or nil if any leader is unknown.
func (c *Client) fetchLeaders(ctx context.Context, topics []string) (ids []int32) {
	resp, err := c.cluster.Metadata(ctx, topics, false)
	if err != nil {
		return nil
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			ids = append(ids, p.Leader)
		}
		if t.ErrorCode != 0 || slices.Contains(ids, -1) { // -1: a partition has no leader
			return nil
		}
	}
	return ids
}

// ask brackets the requests to one broker. The caller sends them with requestCtx, which is cancelled after
// nonLeaderWait if the broker may be skipped. The caller then passes their error to end, and says whether that error
// came from a response. end returns nil if it skips the broker, and otherwise the same error.
func (b *brokerSkipper) ask(ctx context.Context, id int32) (requestCtx context.Context, end func(err error, responded bool) error) {
	requestCtx, cancel := context.WithCancel(ctx)
	timeout := time.AfterFunc(nonLeaderWait, func() {
		if b.maySkip(id) {
			cancel()
		}
	})

	return requestCtx, func(err error, responded bool) error {
		defer cancel()
		timeout.Stop()
		if err == nil || responded || ctx.Err() != nil {
			return err
		}
		if timedOut := requestCtx.Err() != nil; timedOut {
			b.skipped.Store(new(fmt.Errorf("broker %d does not respond: %w", id, ErrBrokerNotAvailable)))
			return nil
		}
		if transport.Temporary(err) && b.maySkip(id) {
			b.skipped.Store(new(err))
			return nil
		}
		return err
	}
}

// embedsLoneBroker reports whether the cluster's only broker is embedded in the client.
func (c *Client) embedsLoneBroker() bool {
	return c.embedded != nil && len(c.cluster.View().Brokers) == 1
}

package transport

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

const (
	// hedgeAfter is how long RequestAny waits for a broker before it asks the next one as well.
	hedgeAfter = 200 * time.Millisecond
	// suspectTime is how long a suspected broker is the last one that RequestAny asks.
	suspectTime = 30 * time.Second
)

// Request is Pool.Request to the broker with the given id.
func (c *Cluster) Request(ctx context.Context, id int32, class Class, req kmsg.Request, wait time.Duration) (kmsg.Response, error) {
	addr, ok := c.View().Brokers[id]
	if !ok {
		return nil, NotSent(fmt.Errorf("mq: broker %d is not known: %w", id, c.pool.cfg.CodeError(kerr.BrokerNotAvailable)))
	}
	return c.pool.Request(ctx, addr, class, req, wait)
}

// RequestAny sends a request to any broker, and returns the first response. If a broker fails or is slow, it asks the
// next one as well, but none twice. It calls build once for each broker, concurrently.
func (c *Cluster) RequestAny(ctx context.Context, build func() kmsg.Request) (kmsg.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, c.pool.cfg.RequestTimeout)
	defer cancel()
	type result struct {
		addr string
		resp kmsg.Response
		err  error
	}
	addrs := c.candidates()
	results := make(chan result, len(addrs))
	ask := func(addr string) bool {
		return c.pool.Go(func() {
			resp, err := c.pool.Request(ctx, addr, QuickClass, build(), 0)
			results <- result{addr, resp, err}
		})
	}
	hedge := time.NewTicker(hedgeAfter)
	defer hedge.Stop()
	var last error = c.pool.cfg.CodeError(kerr.BrokerNotAvailable)
	for asked, failed := 0, 0; failed < len(addrs); {
		if asked < len(addrs) {
			if !ask(addrs[asked]) {
				return nil, kerr.ErrClosed
			}
			asked++
		}
		select {
		case r := <-results:
			if r.err == nil {
				c.lastResponder.Store(&r.addr)
				return r.resp, nil
			}
			if !AuthenticationFailed(last) { // that error tells the user more than an unreachable broker does
				last = r.err
			}
			failed++
		case <-hedge.C:
		case <-ctx.Done():
			if failed == 0 {
				last = ctx.Err()
			}
			return nil, last
		}
	}
	return nil, last
}

// AnyConn returns a connection of QuickClass to the broker that RequestAny would ask first.
func (c *Cluster) AnyConn(ctx context.Context) (*Conn, error) {
	return c.pool.Get(ctx, c.candidates()[0], QuickClass)
}

// Suspect asks for a refresh soon, from another broker than the one at addr if there is one. That broker may be cut off
// from the cluster, and so have stale metadata.
func (c *Cluster) Suspect(addr string) {
	c.mu.Lock()
	c.mu.suspected[addr] = time.Now()
	c.mu.Unlock()
	c.RefreshSoon()
}

// candidates returns the addresses to ask: connected ones first and suspected ones last. Among brokers of equal rank
// the first is random.
func (c *Cluster) candidates() []string {
	brokers := c.View().Brokers
	var addrs []string
	rank := make(map[string]int)
	c.mu.Lock()
	for _, id := range slices.Sorted(maps.Keys(brokers)) {
		addrs = append(addrs, brokers[id])
		if time.Since(c.mu.suspected[brokers[id]]) < suspectTime {
			rank[brokers[id]] = 2
		}
	}
	c.mu.Unlock()
	if n := len(addrs); n > 1 {
		first := c.pool.cfg.IntN(n)
		addrs = slices.Concat(addrs[first:], addrs[:first])
	}
	for _, seed := range c.pool.cfg.Seeds {
		if !slices.Contains(addrs, seed) {
			addrs = append(addrs, seed)
		}
	}
	if last := c.lastResponder.Load(); last != nil && !slices.Contains(addrs, *last) {
		addrs = append(addrs, *last)
	}
	for _, addr := range addrs {
		if !c.pool.connected(addr) {
			rank[addr] |= 1
		}
	}
	slices.SortStableFunc(addrs, func(a, b string) int { return rank[a] - rank[b] })
	return addrs
}

// expectedAt returns the broker that the metadata lists at a connection's address. For QuickClass, which carries the
// refreshes, a seed may be any broker: that is how the client recovers when all its addresses are out of date.
func (c *Cluster) expectedAt(key connKey) brokerIdentity {
	if key.class == QuickClass && slices.Contains(c.pool.cfg.Seeds, key.addr) {
		return brokerIdentity{}
	}
	v := c.View()
	var found brokerIdentity
	for id, addr := range v.Brokers {
		if addr != key.addr {
			continue
		}
		if found.cluster != "" { // several brokers behind one proxy
			return brokerIdentity{}
		}
		found = brokerIdentity{v.clusterID, id}
	}
	return found
}

package transport

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/client/mqerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file chooses the broker for a request that any broker can serve, such as Metadata. A broker may be down, slow,
// or cut off from its cluster and so have stale metadata. The client has three defences:
//
//   - Hedging: if a broker does not respond soon, the next is asked as well.
//   - Suspicion: a broker that was recently slow or wrong (RefreshAvoiding) is asked after the others.
//   - Rotation: checks of the metadata go to a few brokers in turn, so that one stale broker cannot hide a change.
//
// The view is the client's latest metadata, and the seeds are its bootstrap addresses. QuickClass is the class of
// connections for requests that brokers answer without waiting.

const (
	// hedgeAfter is how long RequestAny waits for a broker before it asks the next one as well.
	hedgeAfter = 200 * time.Millisecond
	// suspectTime is how long a suspected broker is the last one that RequestAny asks.
	suspectTime = 30 * time.Second
	// rotationMax is how many brokers the client takes turns with. More would cost connections in a large cluster.
	rotationMax = 3
)

// Request is Pool.Request to the broker with the given id.
func (c *Cluster) Request(ctx context.Context, id int32, class Class, req kmsg.Request, wait time.Duration) (kmsg.Response, error) {
	addr, ok := c.View().Brokers[id]
	if !ok {
		return nil, NotSent(fmt.Errorf("mq: broker %d is not known: %w", id, mqerr.Error(kerr.BrokerNotAvailable)))
	}
	return c.pool.Request(ctx, addr, class, req, wait)
}

// RequestAny sends a request to any broker, and returns the first response. If a broker fails or is slow, it asks the
// next one as well, but none twice. It calls build once for each broker, concurrently.
func (c *Cluster) RequestAny(ctx context.Context, build func() kmsg.Request) (kmsg.Response, error) {
	resp, _, err := c.requestFirst(ctx, c.candidates(), build)
	return resp, err
}

// RequestOther is RequestAny for a request about the broker at addr, which it asks last. It begins with a random other
// broker of the rotation. Always preferring a connected broker would not do: if that broker is cut off from its
// cluster, it keeps responding promptly with stale metadata.
func (c *Cluster) RequestOther(ctx context.Context, addr string, build func() kmsg.Request) (kmsg.Response, error) {
	addrs := c.candidates()
	inRotation := c.rotationSize(addrs)
	if i := slices.Index(addrs, addr); i >= 0 {
		addrs = append(slices.Delete(addrs, i, i+1), addr) // moves addr to the end, and so out of the rotation
		if i < inRotation {
			inRotation--
		}
	}
	if inRotation > 1 {
		first := c.pool.cfg.IntN(inRotation)
		addrs[0], addrs[first] = addrs[first], addrs[0]
	}
	resp, _, err := c.requestFirst(ctx, addrs, build)
	return resp, err
}

// rotationSize returns how many of the leading candidates take part in the rotation.
func (c *Cluster) rotationSize(addrs []string) int {
	return min(len(addrs), max(len(c.View().Brokers), 1), rotationMax)
}

// rotatedCandidates returns the candidates for a refresh, starting with the broker in the rotation that was asked least
// recently.
func (c *Cluster) rotatedCandidates() []string {
	addrs := c.candidates()
	c.mu.Lock()
	defer c.mu.Unlock()
	slices.SortStableFunc(addrs[:c.rotationSize(addrs)], func(a, b string) int { return cmp.Compare(c.mu.lastTurn[a], c.mu.lastTurn[b]) })
	c.takeTurnLocked(addrs[0]) // also if it does not respond
	return addrs
}

// takeTurnLocked moves a broker to the end of the rotation.
func (c *Cluster) takeTurnLocked(addr string) {
	c.mu.turn++
	c.mu.lastTurn[addr] = c.mu.turn
}

// requestFirst is RequestAny with the given order of addresses. It also returns the one that has responded.
func (c *Cluster) requestFirst(ctx context.Context, addrs []string, build func() kmsg.Request) (kmsg.Response, string, error) {
	ctx, cancel := c.pool.Running().WithTimeout(ctx, c.pool.cfg.RequestTimeout)
	defer cancel()
	if len(addrs) != 1 {
		return c.requestHedged(ctx, addrs, build)
	}
	resp, err := c.pool.Request(ctx, addrs[0], QuickClass, build(), 0)
	if err != nil {
		return nil, "", err
	}
	c.lastResponder.Store(new(addrs[0]))
	return resp, addrs[0], nil
}

// requestHedged asks one more broker whenever one has failed or hedgeAfter has passed, until one responds.
func (c *Cluster) requestHedged(ctx context.Context, addrs []string, build func() kmsg.Request) (kmsg.Response, string, error) {
	type result struct {
		addr string
		resp kmsg.Response
		err  error
	}
	results := make(chan result, len(addrs))
	ask := func(addr string) bool {
		return c.pool.Go(func() {
			resp, err := c.pool.Request(ctx, addr, QuickClass, build(), 0)
			results <- result{addr, resp, err}
		})
	}

	hedge := time.NewTicker(hedgeAfter)
	defer hedge.Stop()
	var lastErr error = mqerr.Error(kerr.BrokerNotAvailable)
	for asked, failed := 0, 0; failed < len(addrs); {
		if asked < len(addrs) {
			if started := ask(addrs[asked]); !started {
				return nil, "", kerr.ErrClosed
			}
			asked++
		}
		select {
		case r := <-results:
			if r.err == nil {
				c.lastResponder.Store(&r.addr)
				return r.resp, r.addr, nil
			}
			if !AuthenticationFailed(lastErr) { // that error tells the user more than an unreachable broker does
				lastErr = r.err
			}
			failed++
		case <-hedge.C:
		case <-ctx.Done():
			if failed == 0 {
				lastErr = ctx.Err()
			}
			return nil, "", lastErr
		}
	}
	return nil, "", lastErr
}

// AnyConn returns a connection of QuickClass to the broker that RequestAny would ask first.
func (c *Cluster) AnyConn(ctx context.Context) (*Conn, error) {
	return c.pool.Get(ctx, c.candidates()[0], QuickClass)
}

// RefreshAvoiding asks for a refresh soon, from another broker than the one at addr if there is one. That broker may be
// cut off from the cluster, and so have stale metadata. topics are those of RefreshSoon.
func (c *Cluster) RefreshAvoiding(addr string, topics ...string) {
	c.mu.Lock()
	c.mu.suspectedAt[addr] = time.Now()
	c.mu.Unlock()
	c.RefreshSoon(topics...)
}

// crossCheckPeriod is how often a client that uses topics checks its view. The check rides on the ticks of Pool.watch,
// so it wakes no idle process.
const crossCheckPeriod = 3 * time.Second

// crossCheck checks the view against the broker whose turn it is, for changes that no error reveals. Another client may
// have added partitions, which moves keys. A leader that is cut off from its cluster may go on with empty fetches and
// old metadata.
//
// If the view has a digest (a hash of the cluster's metadata), crossCheck first compares only that, which costs the
// same however many topics there are.
func (c *Cluster) crossCheck() {
	c.mu.Lock()
	usesTopics := len(c.mu.topics) > 0
	c.mu.Unlock()
	if !usesTopics {
		return
	}
	if c.pool.cfg.MaxAgeIsGiven && c.pool.OnApache() { // it has no digest, so the periodic refresh serves as the check
		c.rotateNext.Store(true)
		return
	}

	refresh := func() {
		c.rotateNext.Store(true) // the next refresh uses rotatedCandidates
		c.checkAllTopicsSoon()
	}
	known := c.digest.Load()
	if known == noDigest {
		refresh()
		return
	}

	c.pool.Go(func() {
		_, from, digest, _ := c.requestMetadata(c.pool.ctx, c.rotatedCandidates(), nil) // after an error it is noDigest
		if digest == known {
			return
		}
		c.mu.Lock()
		delete(c.mu.lastTurn, from) // so that the refresh goes to the same broker
		c.mu.Unlock()
		refresh()
	})
}

// hasLeft is for an address that the view does not list, such as a seed. It reports whether the address was listed
// earlier or is suspected. If neither holds, the address may just be an alias of a live broker.
func (c *Cluster) hasLeft(addr string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, wasListed := c.mu.lastListed[addr]
	return wasListed || time.Since(c.mu.suspectedAt[addr]) < suspectTime
}

// The ranks of addresses; lower ones are asked first. rankUnconnected is added to the others.
const (
	rankUnconnected = 1 << iota
	rankSuspected
	rankLeft
)

// candidates returns the addresses of the view's brokers, the seeds and the last responder, in the order in which to
// ask them: unsuspected brokers, then suspected ones, then those that have left the cluster and may be running but cut
// off. Within each of these ranks connected addresses come first. Among equal brokers the first is random.
func (c *Cluster) candidates() []string {
	brokers := c.View().Brokers
	var addrs []string
	rank := make(map[string]int)
	c.mu.Lock()
	for _, id := range slices.Sorted(maps.Keys(brokers)) {
		addrs = append(addrs, brokers[id])
		if time.Since(c.mu.suspectedAt[brokers[id]]) < suspectTime {
			rank[brokers[id]] = rankSuspected
		}
	}
	c.mu.Unlock()

	if len(addrs) > 1 {
		first := c.pool.cfg.IntN(len(addrs))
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

	for i, addr := range addrs {
		if inView := i < len(brokers); !inView && c.hasLeft(addr) {
			rank[addr] = rankLeft
		}
		if !c.pool.connected(addr) {
			rank[addr] |= rankUnconnected
		}
	}
	slices.SortStableFunc(addrs, func(a, b string) int { return rank[a] - rank[b] })
	return addrs
}

// expectedBroker returns the broker that the metadata lists at a connection's address, for the handshake to check. The
// zero value accepts any broker. That is the result for a seed in QuickClass, which carries the refreshes, so that the
// client recovers when all its addresses are out of date.
func (c *Cluster) expectedBroker(key connKey) brokerIdentity {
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
		found = brokerIdentity{v.ClusterID, id}
	}
	if found.cluster == "" && key.class == QuickClass {
		return c.formerIdentity(key.addr)
	}
	return found
}

package znodeacl

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/zk"
)

// A znode is "closed" if it has the brokers' ACL, so that other clients cannot write it. Keep closes a running cluster:
//
//  1. It waits until every broker has the same login. A broker without that login would be locked out.
//  2. It walks the brokers' znodes, and sets the ACL of each open one.
//  3. It repeats the walk periodically.
//
// A node (Policy.isNode) is a broker that runs with its own ZooKeeper server. Policy.whyOpen has the reason why some
// znodes are open, and is nil if none is known to be.

const (
	// pollPeriod is how often a broker of an open cluster checks the other brokers' logins.
	pollPeriod = 500 * time.Millisecond
	// recheckDelay is the time until a session's second walk. By then the other brokers create closed znodes too.
	recheckDelay = 4 * pollPeriod
	// auditPeriod is the time between later walks, which find what tools and older releases have created.
	auditPeriod = 10 * time.Minute
	// walkers bounds the requests of a walk that are in flight.
	walkers = 16
)

// Keep closes the brokers' znodes and keeps them closed until ctx is done. c is the session in which broker self is
// registered. brokers returns the brokers that must have the login first: the live ones and those that hold replicas.
func (p *Policy) Keep(ctx context.Context, c *zk.Client, self int32, brokers func() []int32, log *slog.Logger) {
	for p.awaitsLogins.Load() && !p.allHaveLogin(ctx, c, self, brokers()) {
		if retry.Sleep(ctx, pollPeriod) != nil {
			return
		}
	}
	p.awaitsLogins.Store(false)

	walkedBefore := false
	for {
		w := walk{policy: p, client: c}
		delay := recheckDelay
		switch err := w.run(ctx); {
		case err == nil:
			nothingWasOpen := w.changed == 0 && p.whyOpen.Load() == nil
			if walkedBefore || nothingWasOpen {
				delay = auditPeriod
			}
			walkedBefore = true
			w.report(log)
		case ctx.Err() == nil:
			log.Warn("checking the ACLs of the brokers' znodes failed, and will be retried", "err", err,
				"cure", "check that a majority of the ZooKeeper servers runs, and that all brokers have the same login")
		}
		if retry.Sleep(ctx, delay) != nil {
			return
		}
	}
}

// allHaveLogin reports whether closing the znodes is known to lock no broker out. It records the brokers that lack the
// login for WhyOpen.
func (p *Policy) allHaveLogin(ctx context.Context, c *zk.Client, self int32, brokers []int32) bool {
	missing, err := p.withoutLogin(ctx, c, self, brokers)
	if err != nil {
		return false
	}
	if len(missing) > 0 {
		p.whyOpen.Store(new(fmt.Sprintf("brokers %v do not run with ZookeeperSetACL (zookeeper.set.acl) and this broker's login", missing)))
	}
	return len(missing) == 0
}

// withoutLogin returns the brokers whose registrations do not show this broker's login. It returns none if another
// broker has begun to close the cluster. If each broker runs with its own ZooKeeper server, every member of the
// ensemble counts as a broker.
func (p *Policy) withoutLogin(ctx context.Context, c *zk.Client, self int32, brokers []int32) (missing []int32, err error) {
	parentACL, _, err := c.ACL(ctx, zklayout.BrokerIDsPath)
	closingHasBegun := !worldWrites(parentACL)
	if err != nil || closingHasBegun {
		return nil, err
	}
	if p.isNode() {
		members, _, err := c.Config(ctx)
		if err != nil {
			return nil, err
		}
		for _, s := range members.Servers {
			brokers = append(brokers, int32(s.ID))
		}
	}

	own, _, err := c.ACL(ctx, zklayout.BrokerPath(self))
	if err != nil {
		return nil, err
	}
	slices.Sort(brokers)
	for _, id := range slices.Compact(brokers) {
		list, _, err := c.ACL(ctx, zklayout.BrokerPath(id))
		if err != nil && !errors.Is(err, zk.ErrNoNode) && !errors.Is(err, zk.ErrNoAuth) {
			return nil, err
		}
		sharesLogin := slices.ContainsFunc(list, func(a zk.ACL) bool { return a.ID != world && slices.Contains(own, a) })
		if worldWrites(list) || !sharesLogin {
			missing = append(missing, id)
		}
	}
	return missing, nil
}

// walk is one breadth-first pass over the brokers' znodes.
type walk struct {
	policy *Policy
	client *zk.Client

	mu           sync.Mutex // guards the rest while a level is visited
	next         []string   // the children of the level
	changed      int
	inaccessible []string // znodes whose ACLs keep the brokers out
}

// run sets each parent's ACL before it lists the children, so that no other client can add a child that the walk
// misses.
func (w *walk) run(ctx context.Context) error {
	// BrokerIDsPath comes first, since its ACL tells the other brokers that closing has begun. Applications may have
	// their own children below sharedParents, such as /config, so only ownedSubtrees are walked.
	withoutChildren := append([]string{zklayout.BrokerIDsPath}, sharedParents...)
	if *w.policy.chroot.Load() != "" {
		withoutChildren = append(withoutChildren, "/")
	}
	for _, path := range withoutChildren {
		if _, err := w.closeZnode(ctx, path); err != nil {
			return err
		}
	}

	for level := ownedSubtrees; len(level) > 0; level = w.next {
		w.next = nil
		g, ctx := errgroup.WithContext(ctx)
		g.SetLimit(walkers)
		for _, path := range level {
			if ctx.Err() == nil {
				g.Go(func() error { return w.visit(ctx, path) })
			}
		}
		if err := g.Wait(); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// visit sets a znode's ACL, and adds its children to the next level.
func (w *walk) visit(ctx context.Context, path string) error {
	st, err := w.closeZnode(ctx, path)
	// Consumers older than Kafka 0.9 write their own znodes there.
	childrenStayOpen := path == consumersPath && !w.policy.isNode()
	if err != nil || st.NumChildren == 0 || childrenStayOpen {
		return err
	}
	names, _, err := w.client.Children(ctx, path)
	if err != nil {
		return w.tolerate(path, err)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, name := range names {
		w.next = append(w.next, zk.JoinPath(path, name))
	}
	return nil
}

// closeZnode gives a znode the brokers' ACL, unless it is already closed.
func (w *walk) closeZnode(ctx context.Context, path string) (zk.Stat, error) {
	list, st, err := w.client.ACL(ctx, path)
	if err != nil {
		return st, w.tolerate(path, err)
	}
	if w.policy.isClosed(path, list) {
		return st, nil
	}

	w.policy.whyOpen.Store(new("they are being secured"))
	st, err = w.client.SetACL(ctx, path, zk.AnyVersion, w.policy.closedACL(path)...)
	if err != nil {
		return st, w.tolerate(path, err)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.changed++
	return st, nil
}

// tolerate returns nil for the errors that affect only one znode, and records a znode that the brokers may not access.
func (w *walk) tolerate(path string, err error) error {
	switch {
	case errors.Is(err, zk.ErrNoAuth):
		w.mu.Lock()
		defer w.mu.Unlock()
		w.inaccessible = append(w.inaccessible, path)
	case !errors.Is(err, zk.ErrNoNode):
		return err
	}
	return nil
}

// report publishes the result of a complete walk.
func (w *walk) report(log *slog.Logger) {
	if len(w.inaccessible) > 0 {
		why := fmt.Sprintf("the brokers may not change the ACL of %s (one of %d): delete it with their login", slices.Min(w.inaccessible), len(w.inaccessible))
		w.policy.whyOpen.Store(&why)
		log.Warn("another client owns znodes among the brokers'", "why", why)
	} else if w.policy.whyOpen.Swap(nil) != nil {
		log.Info("the brokers' znodes are secured", "changed", w.changed)
	}
}

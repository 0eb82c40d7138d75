package recipes_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

const (
	chaosTime    = 20 * time.Second // virtual
	chaosSession = 2 * time.Second
	chaosHosts   = 12
	// The hosts from this one on campaign.
	chaosCandidates = 9
)

// Programs use recipes while servers die, links of every kind are cut in one direction or both, connections break,
// responses are lost and sessions expire. With an even seed, servers take longer to notice a silent peer than a session
// lasts.
//
//   - Mutex, Election: no two grants' contexts are live together; and what holders
//     write under their Check is in the order of their tokens.
//   - Queue: every item that was put is taken; none is taken again once its
//     acknowledgement was; none is taken that was not put.
//   - Counter: it is the sum of what was acknowledged, and of the unknown at most.
//   - Membership: in the end everybody sees those who are there.
//
// Seeds choose the faults; goroutines still race, so a seed is no replay.
func TestChaos(t *testing.T) {
	sum := make(map[string]int)
	seeds, duration := sim.Seeds(t, "1-2", "1"), chaosTime
	if sim.Sampled() {
		duration = chaosTime / 3
	}
	for _, seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newChaos(t, seed)
				c.run(duration)
				for k, n := range c.tally {
					sum[k] += n
				}
			})
		})
	}
	t.Log(sum)
	for _, k := range []string{"grants", "leaderships", "fenced writes", "items put", "items taken", "adds"} {
		require.NotZero(t, sum[k], k)
	}
}

type chaos struct {
	t    *testing.T
	e    *zktest.Ensemble
	ctx  context.Context
	rng  *rand.Rand
	stop chan struct{}
	// hosts is the number of hosts with programs.
	hosts int
	wg    sync.WaitGroup
	// produced is set after the last Put, which may still wait for a leader at the stop.
	produced atomic.Bool

	mu      sync.Mutex
	tally   map[string]int
	holding map[string][]holder // by the recipe's path
	leader  int                 // the host that has last led
	writes  []write
	put     map[string]bool // true: acknowledged; false: unknown
	acked   map[string]bool
	taken   map[string]int
	adds    int64
	unknown int64
}

// holder is a grant and a context that it has given.
type holder struct {
	grant *recipes.Grant
	work  context.Context
}

// write is one that the resource has accepted.
type write struct{ token, mzxid int64 }

func newChaos(t *testing.T, seed uint64) *chaos {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Hour)
	t.Cleanup(cancel)
	cfg := zk.EnsembleConfig{Seed: seed}
	if seed%2 == 0 {
		cfg.Server.SyncLimit = 60 // 3 s
	}
	return &chaos{
		t: t, e: zktest.Start(t, cfg), ctx: ctx, rng: rand.New(rand.NewPCG(seed, 3)), stop: make(chan struct{}), hosts: chaosHosts,
		tally: make(map[string]int), holding: make(map[string][]holder),
		put: make(map[string]bool), acked: make(map[string]bool), taken: make(map[string]int),
	}
}

func (c *chaos) count(what string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.tally[what]++
}

func (c *chaos) run(duration time.Duration) {
	admin := c.e.Connect()
	_, err := admin.Create(c.ctx, "/resource", nil, zk.Persistent)
	require.NoError(c.t, err)
	for i := range 3 {
		c.program(i, func(ctx context.Context, cl *zk.Client) error { return c.lock(ctx, cl) })
	}
	c.program(3, c.produce)
	for i := 4; i < 6; i++ {
		c.program(i, c.consume)
	}
	for i := 6; i < 8; i++ {
		c.program(i, c.increment)
	}
	c.program(8, c.member)
	for i := chaosCandidates; i < chaosHosts; i++ {
		c.program(i, func(ctx context.Context, cl *zk.Client) error { return c.campaign(ctx, cl, i) })
	}
	c.disturb(duration)
	c.e.WaitLeader()
	close(c.stop)
	c.wg.Wait()
	c.check(admin)
}

// program runs a program on a host of its own, in session after session.
func (c *chaos) program(i int, fn func(context.Context, *zk.Client) error) {
	connect := func(ctx context.Context) (*zk.Client, error) {
		cfg := c.e.ClientConfig()
		cfg.Network, cfg.SessionTimeout = c.e.Memory.Host(chaosHost(i)), chaosSession
		return zk.Connect(ctx, cfg)
	}
	c.wg.Go(func() {
		err := recipes.RunSessions(c.ctx, connect, func(ctx context.Context, cl *zk.Client) error {
			err := fn(ctx, cl)
			if errors.Is(cl.Err(), zk.ErrSessionExpired) {
				c.count("sessions expired")
			}
			return err
		})
		if err != nil {
			c.t.Errorf("program %d: %v", i, err)
		}
	})
}

func chaosHost(i int) string { return fmt.Sprintf("program-%d", i) }

func (c *chaos) stopped() bool {
	select {
	case <-c.stop:
		return true
	default:
		return false
	}
}

// lock locks, writes to the resource, and releases.
func (c *chaos) lock(ctx context.Context, cl *zk.Client) error {
	m := recipes.NewMutex(cl, "/lock")
	for !c.stopped() {
		short, cancel := context.WithTimeout(ctx, time.Second)
		g, err := m.Lock(short)
		cancel()
		switch {
		case errors.Is(err, context.DeadlineExceeded):
			c.count("gave up")
			continue
		case err != nil:
			return err
		}
		c.count("grants")
		_, stop := c.hold(ctx, g)
		for range 5 {
			res, err := cl.Multi(ctx, g.Check(), zk.SetOp("/resource", fmt.Append(nil, g.Token()), zk.AnyVersion))
			if err == nil {
				c.mu.Lock()
				c.writes = append(c.writes, write{g.Token(), res[1].Stat.Mzxid})
				c.mu.Unlock()
			} else if errors.Is(err, zk.ErrNoNode) {
				c.count("fenced")
			}
			time.Sleep(10 * time.Millisecond)
		}
		err = g.Release(ctx)
		stop()
		if err != nil && cl.Err() == nil && !errors.Is(err, recipes.ErrLost) {
			return err
		}
	}
	return nil
}

// campaign leads for as long as it can. It reads meanwhile, since any server can respond to a read.
func (c *chaos) campaign(ctx context.Context, cl *zk.Client, host int) error {
	for !c.stopped() {
		g, err := recipes.NewElection(cl, "/leader").Campaign(ctx)
		if err != nil {
			return err
		}
		c.mu.Lock()
		c.tally["leaderships"]++
		c.leader = host
		c.mu.Unlock()
		work, stop := c.hold(ctx, g)
		for work.Err() == nil && !c.stopped() {
			if host != chaosCandidates { // that one only pings
				_, _ = g.Data(work)
			}
			time.Sleep(100 * time.Millisecond)
		}
		err = g.Release(ctx)
		stop()
		if err != nil && cl.Err() == nil && !errors.Is(err, recipes.ErrLost) {
			return err
		}
	}
	return nil
}

// hold returns a context of a new grant, and checks that no other holder's context is live together with it.
func (c *chaos) hold(ctx context.Context, g *recipes.Grant) (context.Context, context.CancelFunc) {
	work, stop := g.Context(ctx)
	c.mu.Lock()
	defer c.mu.Unlock()
	path := zk.ParentPath(g.Path())
	live := slices.DeleteFunc(c.holding[path], func(h holder) bool { return h.work.Err() != nil })
	if len(live) > 0 && work.Err() == nil {
		other := live[0].grant
		c.t.Errorf("%s (token %x) and %s (token %x) are both held", g.Path(), g.Token(), other.Path(), other.Token())
	}
	c.holding[path] = append(live, holder{g, work})
	return work, stop
}

// produce puts items with numbers.
func (c *chaos) produce(ctx context.Context, cl *zk.Client) error {
	q := recipes.NewQueue(cl, "/queue")
	for !c.stopped() {
		c.mu.Lock()
		item := fmt.Sprintf("item %d", len(c.put))
		c.put[item] = false
		c.mu.Unlock()
		err := q.Put(ctx, []byte(item))
		if err != nil && !errors.Is(err, zk.ErrConnectionLoss) && cl.Err() == nil {
			return err
		}
		c.mu.Lock()
		c.put[item] = err == nil
		c.tally["items put"]++
		if err != nil {
			c.tally["items unknown"]++
		}
		c.mu.Unlock()
		if cl.Err() != nil {
			return cl.Err()
		}
		time.Sleep(10 * time.Millisecond)
	}
	c.produced.Store(true)
	return nil
}

// consume claims items and acknowledges most of them.
func (c *chaos) consume(ctx context.Context, cl *zk.Client) error {
	q := recipes.NewQueue(cl, "/queue")
	for n := 0; ; n++ {
		last := c.produced.Load() && cl.Sync(ctx, "/") == nil // so this server has the last item
		it, err := q.TryClaim(ctx)
		switch {
		case errors.Is(err, recipes.ErrNone) && last:
			return nil
		case errors.Is(err, recipes.ErrNone):
			time.Sleep(10 * time.Millisecond)
			continue
		case errors.Is(err, zk.ErrConnectionLoss) && cl.Err() == nil:
			continue
		case err != nil:
			return err
		}
		item := string(it.Data)
		c.mu.Lock()
		if c.acked[item] {
			c.t.Errorf("%s taken again", item)
		}
		if _, ok := c.put[item]; !ok {
			c.t.Errorf("%s was not put", item)
		}
		c.taken[item]++
		if c.taken[item] > 1 {
			c.tally["items taken again"]++
		}
		c.tally["items taken"]++
		c.mu.Unlock()
		if n%7 == 0 {
			err = it.Release(ctx)
		} else if err = it.Ack(ctx); err == nil {
			c.mu.Lock()
			c.acked[item] = true
			c.mu.Unlock()
		}
		if err != nil && cl.Err() == nil && !errors.Is(err, recipes.ErrLost) {
			return err
		}
	}
}

func (c *chaos) increment(ctx context.Context, cl *zk.Client) error {
	k := recipes.NewCounter(cl, "/counter")
	for !c.stopped() {
		_, err := k.Add(ctx, 1)
		c.mu.Lock()
		c.tally["adds"]++
		switch {
		case err == nil:
			c.adds++
		case errors.Is(err, zk.ErrConnectionLoss):
			c.unknown++
			c.tally["adds unknown"]++
		case cl.Err() == nil:
			c.t.Errorf("add: %v", err)
		}
		c.mu.Unlock()
		if cl.Err() != nil {
			return cl.Err()
		}
		time.Sleep(20 * time.Millisecond)
	}
	return nil
}

// member is a member that checks, in the end, who else is.
func (c *chaos) member(ctx context.Context, cl *zk.Client) error {
	m := recipes.NewMembership(cl, "/group")
	for _, name := range []string{"a", "b"} {
		if _, err := m.Join(ctx, name, nil); err != nil {
			return err
		}
	}
	select {
	case <-c.stop:
	case <-ctx.Done():
		return ctx.Err()
	}
	for members, err := range m.Watch(ctx) {
		if err != nil || len(members) == 2 {
			return err
		}
	}
	return nil
}

// disturb injects faults for a while, then heals everything.
func (c *chaos) disturb(duration time.Duration) {
	e, rng := c.e, c.rng
	for start := time.Now(); time.Since(start) < duration; {
		time.Sleep(time.Duration(rng.IntN(300)) * time.Millisecond)
		id := e.IDs()[rng.IntN(3)]
		host := chaosHost(rng.IntN(c.hosts))
		switch rng.IntN(10) {
		case 0:
			e.Kill(id)
			c.count("kills")
			time.Sleep(time.Duration(rng.IntN(300)) * time.Millisecond)
			e.Restart(id)
		case 1:
			e.Isolate(id)
			c.count("isolations")
			time.Sleep(time.Duration(rng.IntN(1500)) * time.Millisecond)
			e.Heal()
		case 2:
			e.Memory.Isolate(host, zktest.Host(1), zktest.Host(2), zktest.Host(3))
			c.count("cut-offs")
			time.Sleep(time.Duration(rng.IntN(2*int(chaosSession/time.Millisecond))) * time.Millisecond)
			e.Heal()
		case 3:
			e.Memory.Reset(host, zktest.Host(id))
			c.count("resets")
		case 4, 5, 6:
			c.partition()
		default:
			e.Memory.CutAfter(zktest.Host(id), host, int64(rng.IntN(200)))
			c.count("answers lost")
		}
	}
	e.Heal()
}

// partition cuts links in up to three steps, and then heals them. Each step separates one host from some servers, in
// one direction or both: a server, or the election's leader. A cut link holds its bytes, so they may arrive late.
func (c *chaos) partition() {
	c.mu.Lock()
	leader := chaosHost(c.leader)
	c.mu.Unlock()
	for range 1 + c.rng.IntN(3) {
		if c.rng.IntN(3) == 0 {
			c.e.Heal()
		}
		host := leader
		if c.rng.IntN(3) > 0 {
			host = zktest.Host(1 + c.rng.Int64N(3))
		}
		directions := 1 + c.rng.IntN(3) // bit 0: from the host; bit 1: to it
		for _, id := range c.e.IDs() {
			other := zktest.Host(id)
			if other == host || c.rng.IntN(6) == 0 {
				continue
			}
			if directions&1 != 0 {
				c.e.Memory.PartitionOneWay(host, other)
			}
			if directions&2 != 0 {
				c.e.Memory.PartitionOneWay(other, host)
			}
		}
		c.count("partitions")
		time.Sleep(time.Duration(c.rng.Int64N(int64(3 * chaosSession / 2))))
	}
	c.e.Heal()
}

func (c *chaos) check(admin *zk.Client) {
	require.NoError(c.t, admin.Sync(c.ctx, "/"))
	slices.SortFunc(c.writes, func(a, b write) int { return cmp.Compare(a.mzxid, b.mzxid) })
	for i, w := range c.writes[1:] {
		if before := c.writes[i]; w.token < before.token {
			c.t.Errorf("write %x with token %x after write %x with token %x", w.mzxid, w.token, before.mzxid, before.token)
		}
	}
	c.tally["fenced writes"] = len(c.writes)
	for item, acked := range c.put {
		if acked && c.taken[item] == 0 {
			c.t.Errorf("%s was put and never taken", item)
		}
	}
	v, err := recipes.NewCounter(admin, "/counter").Value(c.ctx)
	require.NoError(c.t, err)
	require.GreaterOrEqual(c.t, v, c.adds)
	require.LessOrEqual(c.t, v, c.adds+c.unknown)
	for _, dir := range []string{"/lock", "/leader", "/queue/items", "/queue/claims", "/group"} {
		names, _, err := admin.Children(c.ctx, dir)
		if err != nil {
			require.ErrorIs(c.t, err, zk.ErrNoNode)
		}
		require.Empty(c.t, names, "%s when all have closed", dir)
	}
}

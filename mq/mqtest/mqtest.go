package mqtest

import (
	"cmp"
	"context"
	"log/slog"
	"reflect"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/base/pause"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/inject"
	"github.com/vivarium-go/vivarium/internal/testtools/testwatch"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/api/intercept"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// Cluster is a test's cluster. Call its methods only from the goroutine of the test or of a subtest, or from
// Fault.Handle. A method that fails ends the subtest that has called it, even a parallel one.
type Cluster struct {
	*mq.Cluster
	// Network is what everything runs on: broker N is the host mq-N, server N of the ensemble the host zk-N, and
	// clients made by Connect are the host "". Its methods inject faults.
	Network *zk.MemoryNetwork
	// Patience is how long each method may take or wait; inside a synctest bubble it is virtual time. 0: 30 s.
	Patience time.Duration

	t      testing.TB
	log    *slog.Logger
	client atomic.Pointer[mq.Client] // of the fixtures and checks; connected at first use
	// faults and fetchEnders are pointers so that a Cluster stays comparable.
	faults *inject.Set[*Request, Fault]
	// fetchEnders maps a broker's id to the function that ends its waiting fetches.
	fetchEnders *sync.Map
	gateways    gatewayCounts
}

// realPorts is a sentinel for ClusterConfig.Network. Start takes only configurations, so an option is a configuration
// with a sentinel in that field, which configOf removes.
type realPorts struct{ mq.Network }

// RealPorts is the option of Start that gives brokers and servers TCP ports of 127.0.0.1, for code that takes only
// addresses and for other processes:
//
//	c := mqtest.Start(t, mqtest.RealPorts()) // or Start(t, cfg, mqtest.RealPorts())
//	brokers := c.Addrs()
//
// A broker keeps its port when it restarts. All faults work as before, and such clients are the host "" of Network. It
// cannot be used inside a synctest bubble.
func RealPorts() mq.ClusterConfig { return mq.ClusterConfig{Network: realPorts{}} }

// options are what RealPorts and MaxVersions ask for.
type options struct {
	realPorts bool
	versions  *versionLimits // nil: none
}

// configOf returns the first configuration that is more than an option, and the options of all.
func configOf(all []mq.ClusterConfig) (cfg mq.ClusterConfig, opts options) {
	for _, c := range slices.Backward(all) {
		switch option := c.Network.(type) {
		case realPorts:
			opts.realPorts, c.Network = true, nil
		case *versionLimits:
			opts.versions, c.Network = option, nil
		}
		if !reflect.ValueOf(c).IsZero() {
			cfg = c
		}
	}
	return cfg, opts
}

// Start starts a cluster, by default of three brokers and three servers. A Network in the configuration must be a
// *zk.MemoryNetwork. Without a Logger a failing test prints the servers' log, and a passing one, with -v, only the
// first warnings. Leaks that CheckClosed would find are logged too.
func Start(t testing.TB, cfg ...mq.ClusterConfig) *Cluster {
	t.Helper()
	c, opts := configOf(cfg)
	if opts.versions != nil && opts.versions.lookup == nil {
		t.Fatalf("mqtest: MaxVersions needs a function")
	}

	tc := &Cluster{t: inject.Shared{TB: t}, faults: new(inject.Set[*Request, Fault]), fetchEnders: new(sync.Map)}
	switch n := c.Network.(type) {
	case nil:
		tc.Network = zk.NewMemoryNetwork()
		c.Network = tc.Network
	case *zk.MemoryNetwork:
		tc.Network = n
	default:
		t.Fatalf("mqtest: Network is a %T, not a *zk.MemoryNetwork; for TCP use RealPorts", n)
	}
	inject.Prepare(t, memnet.Of(tc.Network), opts.realPorts)
	memnet.Attach[intercept.Hook](memnet.Of(tc.Network), hook{tc, opts.versions})
	testwatch.Watch(t, false)
	log, mute := testwatch.Logger(t)
	defer t.Cleanup(mute) // runs first, because the servers' shutdown is not part of the test
	c.Logger = cmp.Or(c.Logger, log)
	tc.log = c.Logger
	ctx, cancel := tc.context()
	defer cancel()
	var err error
	tc.Cluster, err = mq.StartCluster(ctx, c)
	if err != nil {
		t.Fatalf("mqtest: %v", err)
	}
	t.Cleanup(func() {
		if client := tc.client.Load(); client != nil {
			_ = client.Close() // its brokers may be gone
		}
		if err := tc.Close(); err != nil {
			t.Errorf("mqtest: close: %v", err)
		}
	})
	return tc
}

// CheckClosed fails the test if it starts a cluster, node or broker itself and leaves it running. The error names the
// line that started it, and it is then closed so that a synctest bubble can end. Call CheckClosed first; it covers the
// test's goroutine and those that it creates.
func CheckClosed(t testing.TB) { testwatch.Watch(t, true) }

// context returns the context for one step.
func (c *Cluster) context() (context.Context, context.CancelFunc) {
	c.leaveIdleMode()
	return c.running().WithTimeout(context.WithoutCancel(c.t.Context()), c.patience())
}

// running returns the time on which Patience counts, so that a breakpoint fails no test.
func (c *Cluster) running() *pause.Clock { return memnet.Attached[*pause.Clock](c.Network) }

func (c *Cluster) patience() time.Duration { return cmp.Or(c.Patience, 30*time.Second) }

// leaveIdleMode ends the cluster's idle mode.
func (c *Cluster) leaveIdleMode() { memnet.Pace(c.Network).Wake() }

// Host is the name of a broker's host on Network.
func Host(id int32) string { return "mq-" + strconv.Itoa(int(id)) }

// Connect opens a client that is closed with the test.
func (c *Cluster) Connect() *mq.Client {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	client, err := c.Cluster.Connect(ctx)
	if err != nil {
		c.t.Fatalf("mqtest: connect: %v", err)
	}
	c.t.Cleanup(func() { _ = client.Close() }) // its brokers may be gone
	return client
}

// Kill ends a broker without warning.
func (c *Cluster) Kill(id int32) {
	c.t.Helper()
	if err := c.Cluster.Kill(id); err != nil {
		c.t.Fatalf("mqtest: kill: %v", err)
	}
}

// Stop ends a broker gracefully.
func (c *Cluster) Stop(id int32) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	if err := c.Cluster.Stop(ctx, id); err != nil {
		c.t.Fatalf("mqtest: stop: %v", err)
	}
}

// Restart starts a broker that was killed or stopped, and waits until it is registered.
func (c *Cluster) Restart(id int32) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	if err := c.Cluster.Restart(ctx, id); err != nil {
		c.t.Fatalf("mqtest: restart: %v", err)
	}
}

// Isolate cuts a broker off from the other brokers and the ensemble. Clients can still reach it.
func (c *Cluster) Isolate(id int32) {
	for _, o := range c.IDs() {
		if o != id {
			c.Network.Partition(Host(id), Host(o))
		}
	}
	if ens := c.Ensemble(); ens != nil {
		for _, s := range ens.IDs() {
			c.Network.Partition(Host(id), "zk-"+strconv.FormatInt(s, 10))
		}
	}
}

// Heal ends every partition and delay, every fault of a broker's disk, and every injected fault that has an effect.
func (c *Cluster) Heal() {
	c.faults.Heal()
	c.Network.Heal()
	for _, id := range c.IDs() {
		c.HealDisk(id)
	}
}

// HealDisk ends what HangDisk and FillDisk did to a broker's disk.
func (c *Cluster) HealDisk(id int32) {
	c.t.Helper()
	c.mustHaveBroker(id)
	if disk := c.Disk(id); disk != nil {
		disk.SetCapacity(-1)
		disk.Resume()
	}
}

// HangDisk makes every write and sync on a broker's disk block without an error, as on a frozen file system. The hang
// ends with HealDisk or Heal, or when the broker is killed, stopped or restarted. The disk must be in memory.
func (c *Cluster) HangDisk(id int32) {
	c.t.Helper()
	c.memoryDisk(id).Hang()
}

// FillDisk takes all free space of a broker's disk until HealDisk or Heal, also across restarts. The broker can use
// what it frees itself. The disk must be in memory.
func (c *Cluster) FillDisk(id int32) {
	c.t.Helper()
	c.memoryDisk(id).Fill()
}

// memoryDisk returns a broker's disk, and ends the test if that is not in memory.
func (c *Cluster) memoryDisk(id int32) *vfs.Mem {
	c.t.Helper()
	c.mustHaveBroker(id)
	c.leaveIdleMode()
	disk := c.Disk(id)
	if disk == nil {
		c.t.Fatalf("mqtest: the disk of broker %d cannot hang or be filled: it is not in memory, since DataDir is set", id)
	}
	return disk
}

// mustHaveBroker ends the test if the cluster has no such broker.
func (c *Cluster) mustHaveBroker(id int32) {
	c.t.Helper()
	if !slices.Contains(c.IDs(), id) {
		c.t.Fatalf("mqtest: there is no broker %d: they are %v", id, c.IDs())
	}
}

// WaitLeader waits until a broker leads a partition, other than those named, and returns it.
func (c *Cluster) WaitLeader(topic string, partition int32, but ...int32) int32 {
	c.t.Helper()
	leader := int32(-1)
	c.waitForPartition("a leader", topic, partition, func() bool {
		leader = c.Leader(topic, partition)
		if slices.Contains(but, leader) {
			return false
		}
		return leader >= 0
	})
	return leader
}

// WaitInSync waits until a partition has this many in-sync replicas.
func (c *Cluster) WaitInSync(topic string, partition int32, n int) {
	c.t.Helper()
	c.waitForPartition(strconv.Itoa(n)+" in-sync replicas", topic, partition, func() bool {
		return len(c.InSync(topic, partition)) == n
	})
}

// waitForPartition polls until ok holds of a partition.
func (c *Cluster) waitForPartition(what, topic string, partition int32, ok func() bool) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	for !ok() {
		if retry.Sleep(ctx, 2*time.Millisecond) != nil {
			c.t.Fatalf("mqtest: waited %v for %s of %s-%d: the leader is %d, and %v are in sync",
				c.patience(), what, topic, partition, c.Leader(topic, partition), c.InSync(topic, partition))
		}
	}
}

// Package mqtest starts a cluster for a test in one line, and injects faults into it.
//
//	c := mqtest.Start(t)
//	client := c.Connect()
//	c.Kill(c.Leader("orders", 0))
//	c.Network.Partition(mqtest.Host(1), mqtest.Host(2))
//	c.HangDisk(3) // or FillDisk, until HealDisk
//
// Brokers and their ensemble are in this process and in memory, end with the test, and work inside and outside of
// testing/synctest bubbles. A third-party client whose dialer can be set reaches them through Network.DialContext. A
// method that fails ends the test.
package mqtest

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/testwatch"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// patience is the timeout of each step of a test; inside a synctest bubble it is virtual time.
const patience = 30 * time.Second

// Cluster is a test's cluster. Call its methods only from the test's goroutine.
type Cluster struct {
	*mq.Cluster
	// Network is what everything runs on: broker N is the host mq-N, server N of the ensemble the host zk-N, and
	// clients made by Connect are the host "". Its methods inject faults.
	Network *zk.MemoryNetwork

	t testing.TB
}

// Start starts a cluster, by default of three brokers and three servers. A Network in the configuration must be a
// *zk.MemoryNetwork. Without a Logger the log goes to the test's output, which go test prints on failure or with -v.
// Leaks that CheckClosed would find are logged there too.
func Start(t testing.TB, cfg ...mq.ClusterConfig) *Cluster {
	t.Helper()
	var c mq.ClusterConfig
	if len(cfg) > 0 {
		c = cfg[0]
	}
	tc := &Cluster{t: t}
	switch n := c.Network.(type) {
	case nil:
		tc.Network = zk.NewMemoryNetwork()
		c.Network = tc.Network
	case *zk.MemoryNetwork:
		tc.Network = n
	default:
		t.Fatalf("mqtest: Network is a %T, not a *zk.MemoryNetwork", n)
	}
	testwatch.Watch(t, false)
	log, mute := testwatch.Logger(t)
	defer t.Cleanup(mute) // runs first, because the servers' shutdown is not part of the test
	c.Logger = cmp.Or(c.Logger, log)
	ctx, cancel := tc.context()
	defer cancel()
	var err error
	tc.Cluster, err = mq.StartCluster(ctx, c)
	if err != nil {
		t.Fatalf("mqtest: %v", err)
	}
	t.Cleanup(func() {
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
	return context.WithTimeout(context.WithoutCancel(c.t.Context()), patience)
}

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

// Heal ends every partition and delay, and every fault of a broker's disk.
func (c *Cluster) Heal() {
	c.Network.Heal()
	for _, id := range c.IDs() {
		c.HealDisk(id)
	}
}

// HealDisk ends what HangDisk and FillDisk did to a broker's disk.
func (c *Cluster) HealDisk(id int32) {
	c.t.Helper()
	c.mustKnow(id)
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
	c.mustKnow(id)
	disk := c.Disk(id)
	if disk == nil {
		c.t.Fatalf("mqtest: the disk of broker %d cannot hang or be filled: it is not in memory, since DataDir is set", id)
	}
	return disk
}

// mustKnow ends the test if the cluster has no such broker.
func (c *Cluster) mustKnow(id int32) {
	c.t.Helper()
	if !slices.Contains(c.IDs(), id) {
		c.t.Fatalf("mqtest: there is no broker %d: they are %v", id, c.IDs())
	}
}

// WaitLeader waits until a broker leads a partition, other than those named, and returns it.
func (c *Cluster) WaitLeader(topic string, partition int32, but ...int32) int32 {
	c.t.Helper()
	leader := int32(-1)
	c.wait("a leader of "+topic+"-"+strconv.Itoa(int(partition)), func() bool {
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
	c.wait(strconv.Itoa(n)+" in-sync replicas of "+topic+"-"+strconv.Itoa(int(partition)), func() bool {
		return len(c.InSync(topic, partition)) == n
	})
}

// wait polls until ok holds.
func (c *Cluster) wait(what string, ok func() bool) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	for !ok() {
		if retry.Sleep(ctx, 2*time.Millisecond) != nil {
			c.t.Fatalf("mqtest: no %s within %v", what, patience)
		}
	}
}

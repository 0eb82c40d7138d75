package localcluster

import (
	"cmp"
	"context"
	crand "crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/pause"
	"github.com/vivarium-go/vivarium/mq/internal/broker"
	"github.com/vivarium-go/vivarium/mq/internal/broker/datadir"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// Cluster implements mq.Cluster, except for its clients.
type Cluster struct {
	cfg           Config
	network       brokercfg.Network
	memoryNetwork *zk.MemoryNetwork // the same as network, if that is in memory
	ensemble      *zk.Ensemble      // nil if the ensemble runs in another process
	chroot        string            // of the brokers in that ensemble; empty unless their backup had one
	ownsEnsemble  bool              // the ensemble is closed with the cluster
	token         string            // identifies the clients that end together with the cluster
	runningTime   *pause.Clock      // see detectPauses
	// serverRoot and brokerRoot hold the directories zk-ID and mq-ID.
	serverRoot, brokerRoot string

	mu struct {
		sync.Mutex
		rng     *rand.Rand
		brokers map[int32]*clusterBroker
	}
	lastID atomic.Int32
	ending atomic.Bool
}

// clusterBroker is one broker of a cluster, running or not.
type clusterBroker struct {
	id int32
	// startStopLock is held while the broker is started or stopped.
	startStopLock chan struct{}
	disk          *vfs.Mem // nil: not in memory; changed under startStopLock and the cluster's mutex
	listeners     []brokercfg.Listener
	hasRun        bool           // changed under startStopLock
	running       *broker.Broker // nil: not running; guarded by the cluster's mutex
}

// Start starts a cluster and returns when every broker is registered, knows the others and serves clients. ctx
// bounds the start only. On an error nothing is left running.
func Start(ctx context.Context, cfg Config) (*Cluster, error) {
	if cfg.Brokers < 0 || cfg.Servers < 0 {
		return nil, fmt.Errorf("mq: a cluster of %d brokers on %d servers", cfg.Brokers, cfg.Servers)
	}
	if err := cfg.reconcileNested(); err != nil {
		return nil, fmt.Errorf("mq: invalid configuration of the cluster: %w", err)
	}
	if cfg.DataDir != "" {
		cfg.DataDir = vfs.Abs(cfg.FS, cfg.DataDir)
		cfg.Broker.ResolveDirs(cfg.FS)
	}
	cfg.Brokers = cmp.Or(cfg.Brokers, 3)
	if cfg.Seed == 0 {
		cfg.Seed = rand.Uint64() //nolint:gosec // backoffs and crash simulation
	}
	c := &Cluster{cfg: cfg, token: crand.Text()}
	c.serverRoot, c.brokerRoot = datadir.Roots(cfg.FS, cfg.DataDir)
	c.mu.rng = rand.New(rand.NewPCG(cfg.Seed, 1)) //nolint:gosec // likewise
	c.mu.brokers = map[int32]*clusterBroker{}
	if err := c.start(ctx); err != nil {
		_ = c.Close()
		return nil, err
	}
	return c, nil
}

func (c *Cluster) start(ctx context.Context) error {
	if err := c.prepare(ctx); err != nil {
		return err
	}
	c.detectPauses()
	c.saveMembers()
	c.resumeEnsemble(ctx)
	errs := make(chan error, c.cfg.Brokers)
	// No broker stands for controller until all have registered. An early controller would give the first broker every
	// partition, and take the others out of sync.
	var missing sync.WaitGroup
	missing.Add(c.cfg.Brokers)
	for _, id := range c.IDs() {
		go func() {
			arrived := sync.OnceFunc(missing.Done)
			err := c.restart(ctx, id, func() {
				arrived()
				missing.Wait()
			})
			arrived()
			errs <- err
		}()
	}

	var failed error
	for range c.cfg.Brokers {
		failed = errors.Join(failed, <-errs)
	}
	if failed != nil {
		return failed
	}
	return c.Settle(ctx)
}

// useEnsemble finds or starts the ensemble, and decides on the network. znodes is nil unless a backup is being
// restored.
func (c *Cluster) useEnsemble(ctx context.Context, znodes io.Reader) error {
	c.network = c.cfg.Network
	switch {
	case c.cfg.Ensemble != nil:
		c.ensemble = c.cfg.Ensemble
		if c.network == nil {
			c.network = c.ensemble.Network()
		}
	case len(c.cfg.Zookeeper.Servers) == 0:
		if c.cfg.DataDir != "" {
			if err := datadir.RefuseOneNode(c.cfg.FS, c.cfg.DataDir); err != nil {
				return fmt.Errorf("mq: %w", err)
			}
		}
		if c.network == nil {
			c.network = zk.NewMemoryNetwork()
		}
		ens, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{
			Servers: c.cfg.Servers, Network: c.network, DataDir: c.serverRoot, FS: c.cfg.FS, Seed: c.cfg.Seed, Logger: c.cfg.Logger,
			Backup: znodes,
		})
		if err != nil {
			return ensembleError{err, c.cfg.DataDir, c.serverRoot}
		}
		c.ensemble = ens
		c.ownsEnsemble = true
	case c.network == nil:
		c.network = zk.NewMemoryNetwork()
	}
	c.memoryNetwork, _ = c.network.(*zk.MemoryNetwork)
	return nil
}

// Addrs are the addresses of the running brokers' first listeners, by id: the seeds of a client. They are dialed over
// Network.
func (c *Cluster) Addrs() []string {
	var out []string
	for _, id := range c.IDs() {
		if b := c.Broker(id); b != nil {
			out = append(out, b.Addr())
		}
	}
	return out
}

// Credentials returns the TLS configuration and the login, if any, with which a running broker reaches its first
// listener.
func (c *Cluster) Credentials() (*tls.Config, *sasl.Login) {
	for _, id := range c.IDs() {
		if b := c.Broker(id); b != nil {
			return b.Config().Credentials(b.Config().Listeners[0].Name)
		}
	}
	return nil, nil
}

// Network is what the cluster's connections are made over; a third-party client is given its DialContext.
func (c *Cluster) Network() brokercfg.Network { return c.network }

// Ensemble is the ensemble in this process that the brokers use, nil if it is elsewhere.
func (c *Cluster) Ensemble() *zk.Ensemble { return c.ensemble }

// IDs are the ids of all brokers, running or not, ascending.
func (c *Cluster) IDs() []int32 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Sorted(maps.Keys(c.mu.brokers))
}

// Broker returns a running broker, nil if it does not run or there is none of this id.
func (c *Cluster) Broker(id int32) *broker.Broker {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.mu.brokers[id]; m != nil {
		return m.running
	}
	return nil
}

// Disk returns a broker's disk if it is in memory, and otherwise nil.
func (c *Cluster) Disk(id int32) *vfs.Mem {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.mu.brokers[id]; m != nil {
		return m.disk
	}
	return nil
}

// resumeDisk lets a broker's disk in memory work again, if a test has made it hang. A start or a stop would wait for
// it.
func (c *Cluster) resumeDisk(id int32) {
	if disk := c.Disk(id); disk != nil {
		disk.Resume()
	}
}

// Settle waits until all running brokers know one another, and a controller.
func (c *Cluster) Settle(ctx context.Context) error {
	var running []*broker.Broker
	for _, id := range c.IDs() {
		if b := c.Broker(id); b != nil {
			running = append(running, b)
		}
	}

	for _, b := range running {
		err := b.View().Await(ctx, func(img *metadata.Image) bool {
			if img.Brokers[img.Controller] == nil || len(img.Brokers) < len(running) {
				return false
			}
			return !slices.ContainsFunc(running, func(o *broker.Broker) bool {
				reg := img.Brokers[o.ID()]
				session := o.View().Session()
				return reg == nil || session == nil || reg.Owner != session.ZK.SessionID()
			})
		})
		if err != nil {
			return fmt.Errorf("mq: broker %d does not see the whole cluster: %w", b.ID(), err)
		}
	}
	return nil
}

// Partition returns the newest state of a partition in the metadata of the running brokers, with its image. A broker
// may not know yet that the topic was created anew, which restarts its versions.
func (c *Cluster) Partition(topic string, partition int32) (*metadata.Partition, *metadata.Image) {
	var best *metadata.Partition
	var img *metadata.Image
	newer := func(i *metadata.Image, p *metadata.Partition) bool {
		return cmp.Or(cmp.Compare(i.Topics.Get(topic).Czxid, img.Topics.Get(topic).Czxid), cmp.Compare(p.Version, best.Version)) > 0
	}
	for _, id := range c.IDs() {
		b := c.Broker(id)
		if b == nil {
			continue
		}
		i := b.View().Image()
		if p := i.Partition(topic, partition); p != nil && (best == nil || newer(i, p)) {
			best, img = p, i
		}
	}
	return best, img
}

// Leader is the broker that leads a partition, as the newest metadata of a running broker has it; -1 if none does.
func (c *Cluster) Leader(topic string, partition int32) int32 {
	p, img := c.Partition(topic, partition)
	if p == nil {
		return -1
	}
	return img.Leader(p)
}

// InSync is a partition's in-sync replicas, ascending, as the newest metadata of a running broker has them; nil if
// there is no such partition.
func (c *Cluster) InSync(topic string, partition int32) []int32 {
	p, _ := c.Partition(topic, partition)
	if p == nil {
		return nil
	}
	return slices.Sorted(slices.Values(p.State.ISR))
}

// Controller is the broker that is the cluster's controller, as a running broker that has a connection to the ensemble
// has it; -1 if none is.
func (c *Cluster) Controller() int32 {
	for _, id := range c.IDs() {
		b := c.Broker(id)
		if b == nil {
			continue
		}
		if session := b.View().Session(); session != nil && session.ZK.State() == zk.StateConnected {
			return b.View().Image().Controller
		}
	}
	return -1
}

// lockBroker locks a broker against other starts and stops.
func (c *Cluster) lockBroker(id int32) (*clusterBroker, error) {
	c.mu.Lock()
	m := c.mu.brokers[id]
	c.mu.Unlock()
	if m == nil {
		return nil, fmt.Errorf("mq: the cluster has no broker %d", id)
	}
	m.startStopLock <- struct{}{}
	return m, nil
}

// detach takes the running broker out of m; nil if it does not run.
func (c *Cluster) detach(m *clusterBroker) *broker.Broker {
	c.mu.Lock()
	defer c.mu.Unlock()
	b := m.running
	m.running = nil
	return b
}

// Kill ends a broker without warning: connections break and its session is left to expire. On disk it leaves what kill
// -9 leaves, in memory what a power failure does. Killing a broker that does not run does nothing.
func (c *Cluster) Kill(id int32) error {
	m, err := c.lockBroker(id)
	if err != nil {
		return err
	}
	defer func() { <-m.startStopLock }()
	b := c.detach(m)
	if b == nil {
		return nil
	}
	b.Drop()
	if old := m.disk; old != nil {
		c.mu.Lock()
		m.disk = old.CrashClone(c.mu.rng)
		c.mu.Unlock()
		old.SetCapacity(-1) // nobody reads what the broker writes from now on
		old.Resume()
	}
	return b.Close()
}

// Stop ends a broker gracefully.
func (c *Cluster) Stop(ctx context.Context, id int32) error {
	m, err := c.lockBroker(id)
	if err != nil {
		return err
	}
	defer func() { <-m.startStopLock }()
	if b := c.detach(m); b != nil {
		c.resumeDisk(id)
		return b.Shutdown(ctx)
	}
	return nil
}

// Restart starts a broker that was killed or stopped, on its old disk and address. It returns when the broker is
// registered again, which may take as long as its former session has left. Restarting a running broker does nothing.
func (c *Cluster) Restart(ctx context.Context, id int32) error { return c.restart(ctx, id, func() {}) }

func (c *Cluster) restart(ctx context.Context, id int32, registered func()) error {
	m, err := c.lockBroker(id)
	if err != nil {
		return err
	}
	defer func() { <-m.startStopLock }()
	if c.Broker(id) != nil {
		return nil
	}
	if !slices.Contains(c.IDs(), id) { // it was removed meanwhile
		return kerr.ErrClosed
	}

	c.resumeDisk(id)
	if m.hasRun && c.hasLoneSession(id) {
		c.dropRegistration(ctx, id)
	}
	b, err := broker.StartWith(ctx, c.config(m), registered)
	if err != nil {
		return err
	}
	for i := range m.listeners {
		m.listeners[i].Address = b.BoundAddr(i)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	m.running = b
	m.hasRun = true
	return nil
}

// AddStopped adds a broker that does not run yet.
func (c *Cluster) AddStopped() int32 {
	m := &clusterBroker{id: c.lastID.Add(1), startStopLock: make(chan struct{}, 1)}
	if c.cfg.DataDir == "" {
		m.disk = vfs.NewMem()
	}
	m.listeners = c.listeners(m.id)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.brokers[m.id] = m
	return m.id
}

// forget forgets a broker, and ends it if it runs.
func (c *Cluster) forget(id int32) error {
	m, err := c.lockBroker(id)
	if err != nil {
		return err
	}
	defer func() { <-m.startStopLock }()
	if b := c.detach(m); b != nil {
		c.resumeDisk(id)
		err = b.Close()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.mu.brokers, id)
	return err
}

// Add starts one more broker.
func (c *Cluster) Add(ctx context.Context) (int32, error) {
	id := c.AddStopped()
	err := kerr.ErrClosed
	if !c.ending.Load() {
		err = c.Restart(ctx, id)
	}
	if c.ending.Load() { // Close may have missed it
		err = kerr.ErrClosed
	}
	if err != nil {
		return -1, errors.Join(err, c.forget(id))
	}
	c.saveMembers()
	return id, c.Settle(ctx)
}

// Remove drains a broker, stops it and forgets it. It starts over if a new topic has got a replica there meanwhile.
func (c *Cluster) Remove(ctx context.Context, id int32, drain func() error) error {
	if !slices.Contains(c.IDs(), id) {
		return fmt.Errorf("mq: the cluster has no broker %d", id)
	}
	if !slices.ContainsFunc(c.IDs(), func(other int32) bool { return other != id && c.Broker(other) != nil }) {
		return fmt.Errorf("mq: broker %d is the last one that runs", id)
	}
	for ran := c.Broker(id) != nil; ; {
		if err := drain(); err != nil {
			return err
		}
		if err := c.Stop(ctx, id); err != nil {
			return err
		}
		if !ran || !c.mayHaveReplicas(ctx, id) {
			defer c.saveMembers()
			return c.forget(id)
		}
		if err := c.Restart(ctx, id); err != nil {
			return err
		}
	}
}

// mayHaveReplicas reports whether a stopped broker may still have replicas, going by metadata from after its end.
func (c *Cluster) mayHaveReplicas(ctx context.Context, id int32) bool {
	for _, other := range c.IDs() {
		b := c.Broker(other)
		if b == nil || b.View().Await(ctx, func(img *metadata.Image) bool { return img.Brokers[id] == nil }) != nil {
			continue
		}
		for _, t := range b.View().Image().Topics.All() {
			if slices.ContainsFunc(t.Partitions, func(p metadata.Partition) bool { return slices.Contains(p.Replicas, id) }) {
				return true
			}
		}
		return false
	}
	return true
}

// Shutdown ends every broker gracefully, then the cluster's own ensemble. If ctx ends first the rest is ended abruptly.
func (c *Cluster) Shutdown(ctx context.Context) error {
	defer c.runningTime.Close()
	c.ending.Store(true)
	// Queues retire first: they must record that their open deliveries did not end in a crash, and the last brokers to
	// stop would have too few replicas for that write.
	var retiring sync.WaitGroup
	for _, id := range c.IDs() {
		if b := c.Broker(id); b != nil {
			c.resumeDisk(id)
			retiring.Go(func() { b.RetireQueues(ctx) })
		}
	}
	retiring.Wait()
	var errs []error
	for _, id := range c.IDs() {
		errs = append(errs, c.Stop(ctx, id))
	}
	if c.ownsEnsemble {
		errs = append(errs, c.ensemble.Shutdown(ctx))
	}
	return errors.Join(errs...)
}

// Close ends every broker and the cluster's own ensemble abruptly. It may be called again, and after Shutdown.
func (c *Cluster) Close() error {
	defer c.runningTime.Close()
	for _, id := range c.IDs() { // or the last broker would take over from the others, and lead everything after a restart
		c.resumeDisk(id)
		if b := c.Broker(id); b != nil {
			if session := b.View().Session(); session != nil {
				session.Controller.Stop()
			}
		}
	}

	c.ending.Store(true)
	var errs []error
	for _, id := range c.IDs() {
		m, err := c.lockBroker(id)
		if err != nil {
			continue
		}
		if b := c.detach(m); b != nil {
			errs = append(errs, b.Close())
		}
		<-m.startStopLock
	}
	if c.ownsEnsemble {
		errs = append(errs, c.ensemble.Close())
	}
	return errors.Join(errs...)
}

package replicas

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/burst"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/mq/internal/partition"
	"github.com/vivarium-go/vivarium/mq/internal/peer"
	"github.com/vivarium-go/vivarium/mq/internal/replica"
	"github.com/vivarium-go/vivarium/mq/internal/zksession"
)

// Hooks are how a Host reaches the coordinators above it. They do not block.
type Hooks struct {
	// RoleChanged is told each role of a replica, in order, once the log is in that role.
	RoleChanged func(p *Replica, role replica.Role)
	// ConfirmTxn asks the coordinator of a transactional id whether the producer's transaction is open and includes the
	// partition; with add, it adds the partition. It calls done once, on any goroutine, with the coordinator's epoch.
	ConfirmTxn func(txnID string, producer int64, epoch int16, topic string, partition int32, add bool, done func(code kerr.Code, coordinator int32))
	// TxnEnded reports that a marker is replicated in a partition of __consumer_offsets.
	TxnEnded func(partition int32, producer, markerOffset int64, commit bool)
}

// Host keeps the broker's replicas: it opens, configures and closes partitions as the image says, ticks them, and runs
// a fetcher for each broker that partitions are copied from.
type Host struct {
	// Hooks are set before Start.
	Hooks

	cfg    *brokercfg.Config
	self   int32
	log    *slog.Logger
	disks  *logdir.Set
	dialer *peer.Dialer
	view   *zksession.View
	ctx    context.Context
	wg     sync.WaitGroup // what close waits for

	mu struct {
		sync.RWMutex
		closed bool
		byName map[partitionName]*Replica
		topics map[string]*hostedTopic
		byID   map[logdir.Key]*Replica
		broken map[logdir.Key]struct{} // those that cannot be opened
		// progress is closed and replaced when the image has been followed.
		progress chan struct{}
		released Traffic // of the replicas that are gone
	}
	fetchers struct {
		sync.Mutex
		closed bool
		m      map[int32]*fetcher
	}
	// pending are topics whose change has not been looked at; all means every one.
	pending struct {
		sync.Mutex
		topics map[string]struct{}
		all    bool
		synced []layout.ID // by syncHardened
		strays []string    // topics for dropStrays
	}
	wake chan struct{}
	// grown are logs to which a segment's worth was appended.
	grown struct {
		sync.Mutex
		logs []*Replica
	}
	wakeRetention chan struct{}
	wakeMarks     chan struct{}
	compaction    compactionProgress

	moves           dirMoves
	sending, taking *throttle // as a leader, and as a follower

	setAside atomic.Int64 // records

	ticks atomic.Int64 // the time of the replicas' cores
	moved atomic.Bool  // a high watermark has, since they were saved
	// behind lead followers that lack records, used were read or written since the last checkpoint, and flushed may have a flush.ms.
	behind, used, flushed replicaSet
	// stale want their states read again.
	stale     replicaSet
	wakeStale chan struct{}
	compacted replicaSet // may be of a topic whose policy is to compact
}

func New(ctx context.Context, cfg *brokercfg.Config, disks *logdir.Set, dialer *peer.Dialer, view *zksession.View) *Host {
	h := &Host{cfg: cfg, self: cfg.BrokerID, log: cfg.Logger, disks: disks, dialer: dialer, view: view, ctx: ctx, wake: make(chan struct{}, 1), wakeRetention: make(chan struct{}, 1)}
	h.wakeMarks = make(chan struct{}, 1)
	h.wakeStale = make(chan struct{}, 1)
	h.moves.wake, h.moves.turn = make(chan struct{}, 1), make(chan struct{}, 1)
	h.sending, h.taking = newThrottle(brokercfg.LeaderThrottle), newThrottle(brokercfg.FollowerThrottle)
	h.mu.byName, h.mu.byID, h.mu.topics = map[partitionName]*Replica{}, map[logdir.Key]*Replica{}, map[string]*hostedTopic{}
	h.mu.broken, h.mu.progress = map[logdir.Key]struct{}{}, make(chan struct{})
	disks.PackWhen(h.crowded)
	h.fetchers.m = map[int32]*fetcher{}
	h.pending.topics = map[string]struct{}{}
	return h
}

// crowded reports whether the broker has so many replicas that it packs new ones, and all brokers are of a release that does.
func (h *Host) crowded() bool {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return int64(len(h.mu.byID)) >= h.cfg.LogPackMinReplicas && h.view.Image().Packs()
}

// Start runs the host's loops.
func (h *Host) Start() {
	h.wg.Go(h.run)
	h.wg.Go(h.tick)
	h.wg.Go(h.readStates)
	h.wg.Go(h.upkeep)
	h.wg.Go(h.settleLogs)
	h.wg.Go(h.retainGrown)
	h.wg.Go(h.flush)
	h.wg.Go(h.markOffline)
	h.wg.Go(h.runMoves)
	for _, d := range h.disks.Online() {
		h.wg.Go(func() { d.WatchSpace(h.ctx, h.shrink) })
		if h.disks.Several() {
			h.wg.Go(func() { h.watchDisk(d) })
		}
	}
	if h.cfg.LogCleanerEnable {
		h.wg.Go(h.compact)
	}
}

// Changed takes note that an image has these topics changed.
func (h *Host) Changed(topics []string) {
	h.pending.Lock()
	for _, t := range topics {
		h.pending.topics[t] = struct{}{}
	}
	h.pending.Unlock()
	h.nudge()
}

// ChangedAll takes note that everything must be looked at again.
func (h *Host) ChangedAll() {
	h.pending.Lock()
	h.pending.all = true
	h.pending.Unlock()
	h.nudge()
}

func (h *Host) nudge() { wake.Up(h.wake) }

// run follows the image until the host ends.
func (h *Host) run() {
	for {
		select {
		case <-h.wake:
		case <-h.ctx.Done():
			return
		}
		session := h.view.Session()
		if session == nil || session.Incarnation() < 0 {
			continue // woken again when the broker is registered
		}
		h.pending.Lock()
		topics, all, synced := h.pending.topics, h.pending.all, h.pending.synced
		h.pending.topics, h.pending.all, h.pending.synced = map[string]struct{}{}, false, nil
		h.pending.Unlock()
		h.forgetHardened(synced) // before anything is relaxed again
		img := h.view.Image()
		if all {
			for name := range img.Topics {
				topics[name] = struct{}{}
			}
			for _, name := range h.hostedTopics() {
				topics[name] = struct{}{}
			}
		}
		h.noteRelaxed(img, slices.Collect(maps.Keys(topics)))
		for name := range topics {
			h.follow(img, name, session.Incarnation())
		}
		h.progressed()
		h.dropTombstoned(img, session)
		h.dropStrays(img, session)
	}
}

// opened takes note of whether a partition could be opened: no request waits for one that could not.
func (h *Host) opened(key logdir.Key, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if delete(h.mu.broken, key); err != nil {
		h.mu.broken[key] = struct{}{}
	}
}

// isBroken reports whether a partition could not be opened.
func (h *Host) isBroken(key logdir.Key) bool {
	h.mu.RLock()
	defer h.mu.RUnlock()
	_, broken := h.mu.broken[key]
	return broken
}

// lagTicks is replica.lag.time.max in ticks.
func (h *Host) lagTicks() int { return int(max(h.cfg.ReplicaLagTimeMax/replicaTick, 1)) }

// live reports whether a broker is registered and not taken for dead.
func (h *Host) live(broker int32) bool {
	img := h.view.Image()
	return img.Brokers[broker] != nil && !img.Suspected(broker)
}

// configure takes a changed configuration or assignment.
func (p *Replica) configure(s *brokercfg.TopicSettings, replicas []int32, lagTicks int) {
	p.mu.Lock()
	same := p.mu.settings == *s && slices.Equal(p.mu.replicas, replicas)
	p.mu.settings, p.mu.replicas = *s, replicas
	p.mu.Unlock()
	if same {
		return
	}
	if !s.Durable {
		p.relaxed.Store(true) // before a record is acknowledged so, and until none is
	}
	p.log.Configure(s.Log)
	p.relaxed.Store(!s.Durable)
	p.with(func(c *replica.Replica) {
		p.mu.retains, p.mu.flushMillis = s.Retains, s.FlushMillis
		p.flushLater()
		p.compactLater(s)
		// Durable on every topic: the log itself says what counts (partition.SyncedEnd).
		c.Configure(replica.Config{Replicas: replicas, MinInsync: s.MinInsync, Durable: true, LagTicks: lagTicks})
	})
}

// openLog opens a partition's log.
func (h *Host) openLog(d *logdir.Dir, key logdir.Key, s *brokercfg.TopicSettings, onSynced func(int64), onError func(error)) (*partition.Partition, error) {
	cfg := d.LogConfig(key)
	cfg.Settings, cfg.OnSynced, cfg.OnError, cfg.Logger = s.Log, onSynced, onError, h.log
	return partition.Open(cfg)
}

// open opens a partition and puts it where requests find it.
func (h *Host) open(name string, key logdir.Key, s *brokercfg.TopicSettings, replicas []int32, incarnation int64) (*Replica, error) {
	p := &Replica{host: h, topic: name, key: key, logLock: make(chan struct{}, 1)}
	h.disks.PlacePreferred(name, key)
	d, err := h.disks.Home(key)
	if err == nil {
		err = d.Unstage(key)
	}
	if err != nil {
		return nil, err
	}
	p.disk.Store(d)
	log, err := h.openLog(d, key, s, func(int64) { p.synced() }, p.Fail)
	if err != nil {
		d.ProbeSoon()
		return nil, err
	}
	p.log = log
	p.mu.acks = map[uint64]ackWaiter{}
	p.mu.retains, p.mu.flushMillis = s.Retains, s.FlushMillis
	p.mu.settings, p.mu.replicas = *s, replicas
	p.flushLater()
	p.relaxed.Store(!s.Durable)
	starting := incarnation < 0 || h.isBroken(key)
	if starting { // else the replica was reassigned here, and what the start found is out of date
		p.mu.savedMax = d.SavedWatermark(key)
	}
	p.mu.core = replica.New(replica.Config{
		Broker: h.self, Incarnation: incarnation, Replicas: replicas, MinInsync: s.MinInsync, Durable: true, LagTicks: h.lagTicks(),
		CompareTicks: int((h.cfg.ReplicaComparisonTimeout + replicaTick - 1) / replicaTick), Live: h.live,
	}, replica.Log{
		Start: log.LogStart(), End: log.LEO(), Synced: log.SyncedEnd(), HighWatermark: p.mu.savedMax, Reopened: starting || d.Found(key),
	}, log)
	if lost := p.mu.core.Lost(); lost > 0 {
		h.log.Error("a replica has lost acknowledged records: it does not lead, and copies them from a replica that has them",
			"topic", name, "partition", key.Index, "end", log.LEO(), "acknowledged below", lost, "dir", d.PartitionDir(key))
	}
	p.mu.applied = p.mu.core.Role()
	h.mu.Lock()
	if h.mu.closed {
		h.mu.Unlock()
		log.Abort()
		return nil, kerr.ErrClosed
	}
	h.mu.byName[partitionName{name, key.Index}], h.mu.byID[key] = p, p
	h.topicLocked(name).replicas[p] = struct{}{}
	h.mu.Unlock()
	p.compactLater(s)
	if h.disks.Several() {
		p.failWithDisk()    // which watchDisk may have missed
		h.moved.Store(true) // the high watermarks say where an empty replica lives
	}
	// The broker may have registered anew since: register has not seen this replica then.
	if session := h.view.Session(); session != nil && session.Incarnation() != incarnation {
		p.register(session.Incarnation())
	}
	return p, nil
}

// register tells the replica that the broker has a new incarnation.
func (p *Replica) register(incarnation int64) {
	p.withSettled(func(c *replica.Replica) { c.Register(incarnation) })
}

// release closes a replica that this broker has no more; its data stays.
func (h *Host) release(p *Replica, clean bool) {
	h.mu.Lock()
	h.keepTrafficLocked(p)
	delete(h.mu.byID, p.key)
	if i := (partitionName{p.topic, p.key.Index}); h.mu.byName[i] == p {
		delete(h.mu.byName, i)
	}
	if t := h.mu.topics[p.topic]; t != nil {
		t.shown = nil
		if delete(t.replicas, p); len(t.replicas) == 0 {
			delete(h.mu.topics, p.topic)
		}
	}
	h.mu.Unlock()
	if err := p.close(clean); err != nil {
		h.log.Warn("closing a partition failed", "topic", p.topic, "partition", p.key.Index, "err", err)
	}
	h.assign(p, replica.Role{Kind: replica.Waiting, Leader: layout.NoLeader}) // after the last role that waited has been applied
	h.RoleChanged(p, replica.Role{Kind: replica.Waiting, Leader: layout.NoLeader, Epoch: 1<<31 - 1})
}

// dropTombstoned deletes what is left of deleted topics, and confirms it (R12).
func (h *Host) dropTombstoned(img *meta.Image, session *zksession.Session) {
	for id, t := range img.Tombstones {
		if t.Confirmed[h.self] || !slices.Contains(t.Brokers(), h.self) {
			continue
		}
		remove := func() error { return h.deleteTopic(t.Topic, id, len(t.Replicas)) }
		if err := session.ConfirmDeletion(id, remove, h.nudge); err != nil {
			h.log.Error("a deleted topic's data cannot be deleted", "topic", t.Topic, "id", id.String(), "err", err)
		}
	}
}

// deleteTopic deletes the data of a topic's partitions. An offline directory keeps its files: waiting for it would block the topic's name.
func (h *Host) deleteTopic(name string, id layout.ID, partitions int) error {
	for _, p := range h.OfTopic(name) {
		if p.key.Topic == id {
			h.release(p, true)
		}
	}
	h.mu.Lock()
	maps.DeleteFunc(h.mu.broken, func(k logdir.Key, _ struct{}) bool { return k.Topic == id })
	h.mu.Unlock()
	h.disks.Forget(id, partitions)
	return h.disks.Each(func(d *logdir.Dir) error { return d.RemoveTopic(id) })
}

func (h *Host) ByKey(key logdir.Key) *Replica {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return h.mu.byID[key]
}

// roleChanged is told of a role that has been applied to a partition's log. The log is locked.
func (h *Host) roleChanged(p *Replica, role replica.Role) {
	h.log.Debug("role", "topic", p.topic, "partition", p.key.Index, "role", role.Kind.String(), "leader", role.Leader, "epoch", role.Epoch)
	h.assign(p, role)
	h.RoleChanged(p, role)
}

// Register tells every replica that the broker has a new incarnation.
func (h *Host) Register(incarnation int64) {
	for _, p := range h.All() {
		p.register(incarnation)
	}
	h.ChangedAll()
}

// Retire has every replica leave its in-sync set for good when it is taken out of it: the broker is about to stop.
func (h *Host) Retire() {
	for _, p := range h.All() {
		p.with(func(c *replica.Replica) { c.Retire() })
	}
}

// Close ends the host: loops and fetchers have been told by their context. Partitions are closed cleanly if clean is set.
func (h *Host) Close(clean bool) error {
	h.mu.Lock()
	h.mu.closed = true
	h.mu.Unlock()
	h.closeFetchers()
	all := h.All()
	if clean {
		h.saveWatermarks()
	}
	errs := make([]error, len(all))
	var closing burst.Group
	for i, p := range all {
		closing.Go(func() { errs[i] = p.close(clean) })
	}
	closing.Wait()
	h.wg.Wait()
	return errors.Join(errs...)
}

// replicaSet is a set of replicas that something is to be done about, so that what is done now and then need not look at all others.
type replicaSet struct {
	mu sync.Mutex
	m  map[*Replica]struct{}
}

// add adds a replica.
func (s *replicaSet) add(p *Replica) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.m == nil {
		s.m = map[*Replica]struct{}{}
	}
	s.m[p] = struct{}{}
}

// take returns the replicas and leaves none.
func (s *replicaSet) take() map[*Replica]struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := s.m
	s.m = nil
	return m
}

// All returns every replica.
func (h *Host) All() []*Replica {
	h.mu.RLock()
	defer h.mu.RUnlock()
	out := make([]*Replica, 0, len(h.mu.byID))
	for _, p := range h.mu.byID {
		out = append(out, p)
	}
	return out
}

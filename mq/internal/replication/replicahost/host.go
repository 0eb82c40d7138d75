package replicahost

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/replication/peer"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/storage/bulkio"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// Hooks are how a Host reaches the coordinators and the server above it. They do not block.
type Hooks struct {
	// RoleChanged is called with each role of a replica, in order, once the log is in that role.
	RoleChanged func(p *Replica, role replicastate.Role)
	// ConfirmTxn asks the coordinator of a transactional id whether the producer's transaction is open and includes the
	// partition; with add, it adds the partition. It calls done once, on any goroutine, with the coordinator's epoch.
	ConfirmTxn func(txnID string, producer int64, epoch int16, topic string, partition int32, add bool, done func(code kerr.Code, coordinator int32))
	// TxnEnded reports that a marker is replicated in a partition of __consumer_offsets.
	TxnEnded func(partition int32, producer, markerOffset int64, commit bool)
	// KeepsUnfinished reports whether a topic's records stay until its queues have finished them, whatever their age.
	KeepsUnfinished func(topic string) bool
	// Unblock closes all connections, because requests on some may be waiting for a disk that hangs.
	Unblock func()
}

// Host owns a broker's replicas. It opens, configures and closes them as the image says, ticks them, and runs one
// fetcher for each broker that leads some of them.
type Host struct {
	pace *beat.Pace // nil outside of tests

	// Hooks are set before Start.
	Hooks

	cfg    *brokercfg.Config
	self   int32
	log    *slog.Logger
	dirs   *logdir.Set
	dialer *peer.Dialer
	view   *zksession.View
	ctx    context.Context
	wg     sync.WaitGroup // all goroutines of the host

	mu struct {
		sync.RWMutex
		closed bool
		byName map[partitionName]*Replica
		topics map[string]*hostedTopic
		byID   map[logdir.Key]*Replica
		broken map[logdir.Key]struct{} // replicas that cannot be opened
		// progress is closed and replaced whenever an image has been applied.
		progress chan struct{}
		released Traffic // the counts of replicas that have been closed
	}
	fetchers struct {
		sync.Mutex
		closed bool
		m      map[fetcherKey]*fetcher
	}
	wakeOpens chan struct{} // of retryOpens
	// pending is the work that waits for run: the changed topics, or with all, every topic.
	pending struct {
		sync.Mutex
		topics map[string]struct{}
		all    bool
		synced []zklayout.ID // topics that syncHardened has synced
		strays []string      // topics for dropStrays
	}
	wake     chan struct{}
	applying chan struct{} // held by run while it applies an image; see pauseRun
	// grown are the replicas that have grown by a segment since retention was last applied.
	grown struct {
		sync.Mutex
		logs []*Replica
	}
	wakeRetention chan struct{}
	wakeMarks     chan struct{}
	compaction    compactionProgress

	moves                            dirMoves
	leaderThrottle, followerThrottle *throttle

	// forgotten are the topics that have files here, and that the ensemble did not know at the start.
	forgotten struct {
		sync.Mutex
		topics []logdir.Forgotten
	}

	setAside atomic.Int64 // records
	vitals   vitals
	repairs  repairs
	failed   replicaSet // replicas to open again

	held atomic.Pointer[chan struct{}] // nil unless a backup holds appends; closed when it lets them go

	ticks           atomic.Int64 // the clock of the replicas' cores
	watermarksDirty atomic.Bool  // a high watermark has changed since they were saved
	// Periodic work visits only these sets: behind are leaders with a follower that lacks records, used were read or
	// written since the last checkpoint, and flushed may have a flush.ms.
	behind, used, flushed replicaSet
	// stale are the replicas whose partition state has to be read again.
	stale     replicaSet
	wakeStale chan struct{}
	compacted replicaSet // replicas that may belong to a compacted topic
	// discarded are the replicas whose files may hold records that their logs no longer have.
	discarded replicaSet
	// journalWait is the least partition.Settings.EraseWait that a replica has had in this run, in nanoseconds.
	journalWait atomic.Int64
}

// New returns a host without replicas, which works until ctx ends.
func New(ctx context.Context, cfg *brokercfg.Config, dirs *logdir.Set, dialer *peer.Dialer, view *zksession.View) *Host {
	h := &Host{cfg: cfg, self: cfg.BrokerID, log: cfg.Logger, dirs: dirs, dialer: dialer, view: view, ctx: ctx, wake: make(chan struct{}, 1), wakeRetention: make(chan struct{}, 1)}
	h.wakeMarks, h.applying = make(chan struct{}, 1), make(chan struct{}, 1)
	h.pace = memnet.Pace(cfg.Network)
	h.wakeStale, h.wakeOpens = make(chan struct{}, 1), make(chan struct{}, 1)
	h.moves.wake, h.moves.lock = make(chan struct{}, 1), make(chan struct{}, 1)
	h.leaderThrottle, h.followerThrottle = newThrottle(brokercfg.LeaderThrottle), newThrottle(brokercfg.FollowerThrottle)
	h.mu.byName, h.mu.byID, h.mu.topics = map[partitionName]*Replica{}, map[logdir.Key]*Replica{}, map[string]*hostedTopic{}
	h.mu.broken, h.mu.progress = map[logdir.Key]struct{}{}, make(chan struct{})
	h.journalWait.Store(int64(journalPauseMax))
	h.repairs.init()
	dirs.PackWhen(h.crowded)
	h.fetchers.m = map[fetcherKey]*fetcher{}
	h.pending.topics = map[string]struct{}{}
	return h
}

// crowded reports whether new partitions are to be packed: the broker has many replicas, and every broker supports
// packing.
func (h *Host) crowded() bool {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return int64(len(h.mu.byID)) >= h.cfg.LogPackMinReplicas && h.view.Image().Packs()
}

// Start starts the host's goroutines.
func (h *Host) Start() {
	h.wg.Go(h.run)
	h.wg.Go(h.tick)
	h.wg.Go(h.readStates)
	h.wg.Go(h.upkeep)
	h.wg.Go(h.expire)
	h.wg.Go(h.settleLogs)
	h.wg.Go(h.retainGrown)
	h.wg.Go(h.erase)
	h.wg.Go(h.flush)
	h.wg.Go(h.markOffline)
	h.wg.Go(h.runMoves)
	h.wg.Go(h.tendRepairs)
	h.wg.Go(h.retryOpens)
	for _, d := range h.dirs.All() {
		h.wg.Go(func() { h.tendDisk(d) })
	}
	if h.cfg.LogCleanerEnable {
		h.wg.Go(h.compact)
	}
}

// Changed tells the host that these topics have changed in the image.
func (h *Host) Changed(topics []string) {
	h.pending.Lock()
	for _, t := range topics {
		h.pending.topics[t] = struct{}{}
	}
	h.pending.Unlock()
	h.wakeUp()
}

// ChangedAll makes the host apply the image to all topics again.
func (h *Host) ChangedAll() {
	h.pending.Lock()
	h.pending.all = true
	h.pending.Unlock()
	h.wakeUp()
}

func (h *Host) wakeUp() { wake.Up(h.wake) }

// run applies each new image to the replicas, until the host ends.
func (h *Host) run() {
	for woken(h, h.wake) {
		session := h.view.Session()
		if session == nil || session.Incarnation() < 0 {
			continue // Register wakes this loop again
		}
		resume := h.pauseRun()
		h.pending.Lock()
		topics, all, synced := h.pending.topics, h.pending.all, h.pending.synced
		h.pending.topics, h.pending.all, h.pending.synced = map[string]struct{}{}, false, nil
		h.pending.Unlock()
		h.vitals.applyingAt.Store(h.ticks.Load() + 1)
		h.forgetHardened(synced) // before anything is relaxed again
		img := h.view.Image()
		if all {
			for name := range img.Topics.Keys() {
				topics[name] = struct{}{}
			}
			for _, name := range h.hostedTopics() {
				topics[name] = struct{}{}
			}
		}
		h.setAsideGranted(img, topics)
		h.closeFailed(topics)
		h.noteRelaxed(img, slices.Collect(maps.Keys(topics)))
		for name := range topics {
			h.follow(img, name, session.Incarnation())
		}
		h.progressed()
		h.dropTombstoned(img, session)
		h.dropStrays(img, session)
		h.discardJournals(img)
		h.vitals.applyingAt.Store(0)
		resume()
	}
}

// pauseRun waits until no image is being applied, and lets its caller alone open and close replicas until resume.
func (h *Host) pauseRun() (resume func()) {
	h.applying <- struct{}{}
	return func() { <-h.applying }
}

// opened records whether a partition could be opened. Requests do not wait for one that could not.
func (h *Host) opened(key logdir.Key, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.mu.broken, key)
	if err != nil {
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

// live reports whether a broker is registered and not suspected to be dead.
func (h *Host) live(broker int32) bool {
	img := h.view.Image()
	return img.Brokers[broker] != nil && !img.Suspected(broker)
}

// configure applies changed settings or a changed assignment.
func (p *Replica) configure(s *brokercfg.TopicSettings, replicas []int32, lagTicks int) {
	p.mu.Lock()
	same := p.mu.settings == *s && slices.Equal(p.mu.replicas, replicas)
	p.mu.settings, p.mu.replicas = *s, replicas
	p.mu.Unlock()
	if same {
		return
	}
	if !s.Durable {
		p.relaxed.Store(true) // set before the first unsynced record is acknowledged, and cleared after the last
	}
	p.log.Configure(s.Log)
	p.host.noteEraseWait(s)
	p.relaxed.Store(!s.Durable)
	p.with(func(c *replicastate.Replica) {
		p.mu.retains, p.mu.flushMillis = s.Retains, s.FlushMillis
		p.flushLater()
		p.compactLater(s)
		// Durable is set for every topic, since the log decides which records count as synced (partition.SyncedEnd).
		c.Configure(replicastate.Config{Replicas: replicas, MinInsync: s.MinInsync, Durable: true, LagTicks: lagTicks})
	})
}

// openLog opens a log that reports to p, which may be nil.
func (h *Host) openLog(d *logdir.Dir, key logdir.Key, s *brokercfg.TopicSettings, p *Replica) (*partition.Partition, error) {
	cfg := d.LogConfig(key)
	cfg.Settings, cfg.Logger = s.Log, h.log
	if p != nil {
		cfg.Clock = h.cfg.Clock
		cfg.OnSynced, cfg.OnError, cfg.OnDiscard = func(int64) { p.synced() }, p.Fail, p.eraseLater
	}
	return partition.Open(cfg)
}

// open opens a replica and makes it visible to requests.
func (h *Host) open(name string, key logdir.Key, s *brokercfg.TopicSettings, replicas []int32, incarnation int64) (*Replica, error) {
	p := &Replica{host: h, topic: name, key: key, logLock: make(chan struct{}, 1)}
	h.dirs.PlacePreferred(name, key)
	d, err := h.dirs.Home(key)
	if err == nil {
		err = cmp.Or(d.Unstage(key), d.CreateBesideJournal(key))
	}
	if err != nil {
		return nil, err
	}
	p.dir.Store(d)
	log, err := h.openLog(d, key, s, p)
	if err != nil {
		d.ProbeSoon()
		return nil, err
	}
	marked, err := log.Damage()
	if err != nil {
		log.Abort()
		return nil, err
	}
	p.log = log
	p.mu.acks = map[uint64]ackWaiter{}
	p.mu.retains, p.mu.flushMillis = s.Retains, s.FlushMillis
	p.mu.settings, p.mu.replicas = *s, replicas
	p.flushLater()
	p.relaxed.Store(!s.Durable)
	starting := incarnation < 0 || h.isBroken(key)
	if starting { // otherwise the replica was reassigned here, and the saved high watermark is out of date
		p.mu.savedMax = d.SavedWatermark(key)
	}
	found := replicastate.Log{
		Start: log.LogStart(), End: log.LEO(), Synced: log.SyncedEnd(), HighWatermark: p.mu.savedMax, Reopened: starting || d.Found(key),
	}
	damaged := h.resumeRepair(p, &found, marked)
	p.mu.core = replicastate.New(h.healthConfig(key, replicastate.Config{
		Broker: h.self, Incarnation: incarnation, Replicas: replicas, MinInsync: s.MinInsync, Durable: true, LagTicks: h.lagTicks(),
		CompareTicks: inTicks(h.cfg.ReplicaComparisonTimeout), Live: h.live,
	}), found, log)
	p.mu.core.SetDamaged(damaged)
	if lost := p.mu.core.Lost(); lost > 0 && !h.repairs.pending(key) {
		h.logLost(p, lost, len(replicas) == 1)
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
	h.noteEraseWait(s)
	p.eraseLater() // the last process may have left something
	if h.dirs.Several() {
		p.failWithDisk()              // watchDisk may have missed this replica
		h.watermarksDirty.Store(true) // the file of high watermarks records where an empty replica lives
	}
	// If the broker has registered again meanwhile, Register has missed this replica.
	if session := h.view.Session(); session != nil && session.Incarnation() != incarnation {
		p.register(session.Incarnation())
	}
	return p, nil
}

// register tells the replica that the broker has a new incarnation.
func (p *Replica) register(incarnation int64) {
	p.withRoleApplied(func(c *replicastate.Replica) { c.Register(incarnation) })
}

// release closes a replica that is no longer assigned to this broker. Its data stays on disk.
func (h *Host) release(p *Replica, clean bool) {
	h.mu.Lock()
	h.keepTrafficLocked(p)
	delete(h.mu.byID, p.key)
	if i := (partitionName{p.topic, p.key.Index}); h.mu.byName[i] == p {
		delete(h.mu.byName, i)
	}
	if t := h.mu.topics[p.topic]; t != nil {
		t.applied = nil
		delete(t.replicas, p)
		if len(t.replicas) == 0 {
			delete(h.mu.topics, p.topic)
		}
	}
	h.mu.Unlock()
	if err := p.close(clean); err != nil {
		h.log.Warn("closing a partition failed", "topic", p.topic, "partition", p.key.Index, "err", err)
	}
	h.assign(p, replicastate.Role{Kind: replicastate.Waiting, Leader: zklayout.NoLeader}) // after close has applied the last pending role
	h.RoleChanged(p, replicastate.Role{Kind: replicastate.Waiting, Leader: zklayout.NoLeader, Epoch: 1<<31 - 1})
}

// dropTombstoned deletes the data of deleted topics, and confirms each deletion (R12).
func (h *Host) dropTombstoned(img *metadata.Image, session *zksession.Session) {
	for id, t := range img.Tombstones {
		if t.Confirmed[h.self] || !slices.Contains(t.Brokers(), h.self) {
			continue
		}
		remove := func() error { return h.deleteTopic(t.Topic, id, len(t.Replicas)) }
		if err := session.ConfirmDeletion(id, remove, h.wakeUp); err != nil {
			h.log.Error("a deleted topic's data cannot be deleted", "topic", t.Topic, "id", id.String(), "err", err)
		}
	}
}

// deleteTopic deletes the data of a topic's partitions. An offline directory keeps its files until it returns: waiting
// for it would block the topic's name.
func (h *Host) deleteTopic(name string, id zklayout.ID, partitions int) error {
	for _, p := range h.OfTopic(name) {
		if p.key.Topic == id {
			h.release(p, true)
		}
	}
	h.mu.Lock()
	maps.DeleteFunc(h.mu.broken, func(k logdir.Key, _ struct{}) bool { return k.Topic == id })
	h.mu.Unlock()
	h.dirs.Forget(id, partitions)
	h.watermarksDirty.Store(true) // vivarium repair takes a high watermark without files for a lost partition
	return h.dirs.Each(func(d *logdir.Dir) error { return d.RemoveTopic(id) })
}

// ByKey returns the open replica of a partition, or nil.
func (h *Host) ByKey(key logdir.Key) *Replica {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return h.mu.byID[key]
}

// roleChanged is called after a role has been applied to a replica's log. The log is locked.
func (h *Host) roleChanged(p *Replica, role replicastate.Role) {
	h.log.Debug("role", "topic", p.topic, "partition", p.key.Index, "role", role.Kind.String(), "leader", role.Leader, "epoch", role.Epoch)
	h.assign(p, role)
	if role.Kind == replicastate.Failed {
		h.reopenLater(p)
	}
	p.announce(true)
}

// Register tells every replica that the broker has a new incarnation.
func (h *Host) Register(incarnation int64) {
	for _, p := range h.All() {
		p.register(incarnation)
	}
	h.ChangedAll()
}

// Retire keeps every replica from rejoining its ISR once it has been taken out: the broker is about to stop.
func (h *Host) Retire() {
	for _, p := range h.All() {
		p.with(func(c *replicastate.Replica) { c.Retire() })
	}
}

// Close closes all replicas, cleanly or as a crash would leave them, and waits for the host's goroutines. The host's
// context must have ended.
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
	var closing bulkio.Group
	for i, p := range all {
		closing.Go(func() { errs[i] = p.close(clean) })
	}
	closing.Wait()
	h.wg.Wait()
	return errors.Join(errs...)
}

// replicaSet is a set of replicas with work to do. It spares periodic tasks a visit to all others.
type replicaSet struct {
	mu sync.Mutex
	m  map[*Replica]struct{}
}

func (s *replicaSet) add(p *Replica) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.m == nil {
		s.m = map[*Replica]struct{}{}
	}
	s.m[p] = struct{}{}
}

// take empties the set and returns what was in it.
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
	return slices.AppendSeq(make([]*Replica, 0, len(h.mu.byID)), maps.Values(h.mu.byID))
}

// woken waits for c, and returns false instead if the host ends.
func woken[T any](h *Host, c <-chan T) bool {
	select {
	case <-c:
		return true
	case <-h.ctx.Done():
		return false
	}
}

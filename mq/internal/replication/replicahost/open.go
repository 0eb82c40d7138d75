package replicahost

import (
	"cmp"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/replication/health"
	"github.com/vivarium-go/vivarium/mq/internal/replication/repair"
	"github.com/vivarium-go/vivarium/mq/internal/replication/upkeep"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// lagTicks is replica.lag.time.max in ticks.
func (h *Host) lagTicks() int { return int(max(h.cfg.ReplicaLagTimeMax/health.Tick, 1)) }

// live reports whether a broker is registered and not presumed dead.
func (h *Host) live(broker int32) bool {
	img := h.view.Image()
	return img.Brokers[broker] != nil && !img.Suspected(broker)
}

// openLog opens a log that reports to p.
func (h *Host) openLog(d *logdir.Dir, key logdir.Key, s *brokercfg.TopicSettings, p *Replica) (*partition.Partition, error) {
	cfg := d.LogConfig(key)
	cfg.Settings = s.Log
	cfg.Logger = h.log
	cfg.Clock = h.cfg.Clock
	cfg.OnSynced = func(int64) { p.synced() }
	cfg.OnError = p.Fail
	cfg.OnDiscard = func() { h.upkeep.EraseLater(&p.upkeep) }
	return partition.Open(cfg)
}

// open opens a replica and makes it visible to requests.
func (h *Host) open(name string, key logdir.Key, s *brokercfg.TopicSettings, replicas []int32, incarnation int64) (*Replica, error) {
	p := &Replica{shared: h.services, topic: name, key: key, logLock: make(chan struct{}, 1)}
	p.tail = tailSaver{topic: name, log: h.log, clock: h.cfg.Clock, total: &h.setAside, reportDamage: p.reportDamage}
	p.repair = repair.Replica{Control: control{p}, Topic: name, Key: key}
	p.upkeep = upkeep.Replica{Control: control{p}, Topic: name, Key: key}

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
	knownDamage, err := log.Integrity.Damage()
	if err != nil {
		log.Abort()
		return nil, err
	}

	p.log, p.repair.Log, p.upkeep.Log = log, log, log
	p.mu.acks = map[uint64]ackWaiter{}
	p.mu.retains = s.Retains
	p.mu.flushMillis = s.FlushMillis
	p.mu.settings = *s
	p.mu.replicas = replicas
	p.relaxed.Store(!s.Durable)

	starting := incarnation < 0 || h.replicas.cannotOpen(key)
	if starting { // otherwise the replica was reassigned here, and the saved high watermark is out of date
		p.mu.savedWatermarkMax = d.SavedWatermark(key)
	}
	found := replicastate.Log{
		Start: log.LogStart(), End: log.LEO(), Synced: log.SyncedEnd(), HighWatermark: p.mu.savedWatermarkMax, Reopened: starting || d.Found(key),
	}
	damaged := h.repairs.Resume(&p.repair, &found, knownDamage)
	p.mu.core = replicastate.New(h.watchdog.ConfigureCore(key, replicastate.Config{
		Broker: h.self, Incarnation: incarnation, Replicas: replicas, MinInsync: s.MinInsync, Durable: true, LagTicks: h.lagTicks(),
		CompareTicks: health.Ticks(h.cfg.ReplicaComparisonTimeout), Live: h.live,
	}), found, log)
	p.mu.core.SetDamaged(damaged)
	if lost := p.mu.core.Lost(); lost > 0 && !h.repairs.Pending(key) {
		h.logLost(p, lost, len(replicas) == 1)
	}
	p.mu.appliedRole = p.mu.core.Role()

	if !h.replicas.add(p) {
		log.Abort()
		return nil, kerr.ErrClosed
	}
	h.upkeep.Configure(&p.upkeep, s)
	h.upkeep.EraseLater(&p.upkeep) // the last process may have left deleted records in the files
	if h.dirs.Several() {
		p.failIfDirOffline()           // watchDisk may have missed this replica
		h.watermarks.dirty.Store(true) // the file of high watermarks records where an empty replica lives
	}
	// If the broker has registered again meanwhile, Register has missed this replica.
	if session := h.view.Session(); session != nil && session.Incarnation() != incarnation {
		p.register(session.Incarnation())
	}
	return p, nil
}

// release closes a replica that is no longer assigned to this broker. Its data stays on disk.
func (h *Host) release(p *Replica, clean bool) {
	h.replicas.remove(p)
	if err := p.close(clean); err != nil {
		h.log.Warn("closing a partition failed", "topic", p.topic, "partition", p.key.Index, "err", err)
	}
	h.fetchers.assign(p, replicastate.Role{Kind: replicastate.Waiting, Leader: zklayout.NoLeader}) // after close has applied the last pending role
	h.RoleChanged(p, replicastate.Role{Kind: replicastate.Waiting, Leader: zklayout.NoLeader, Epoch: 1<<31 - 1})
}

// closeFailed closes the failed replicas that may be opened again, and adds their topics to those that run applies.
func (h *Host) closeFailed(topics map[string]struct{}) {
	ready := h.reopener.takeReady()
	if len(ready) == 0 {
		return
	}

	h.log.Info("opening failed replicas again: their disks take writes", "replicas", len(ready))
	for _, p := range ready {
		if h.ByKey(p.key) == p {
			h.closeBroken(p)
		}
		topics[p.topic] = struct{}{}
		h.reopener.add(p) // in case it cannot be opened
	}
}

// closeBroken closes a replica that is to be opened again as after a restart. It keeps the high watermark, which shows
// later whether the log has lost records.
func (h *Host) closeBroken(p *Replica) {
	p.mu.Lock()
	hw := p.mu.core.Checkpoint()
	p.mu.Unlock()
	p.dir.Load().KeepWatermark(p.key, hw)
	h.replicas.recordOpenResult(p.key, partition.ErrClosed)
	h.release(p, false)
}

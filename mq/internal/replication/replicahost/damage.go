package replicahost

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/storage/bulkio"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// RepairStats is mq.RepairStats.
type RepairStats struct {
	Damaged, Repairing         int
	Completed                  int64
	ScrubbedBytes, ScrubPasses int64
}

// repairs is the host's replicas that are damaged or being copied anew. No replica is in both maps.
type repairs struct {
	wake                             chan struct{} // of tendRepairs
	completed, scrubbed, scrubPasses atomic.Int64

	mu struct {
		sync.Mutex
		damaged map[logdir.Key]*damage
		copying map[logdir.Key]*newCopy
		granted []*damage  // may be set aside; they wait for run
		reopen  []*Replica // failed, and may be opened again; they wait for run
	}
}

// damage is a replica whose damaged files are still in place. Its log is open, or cannot be opened.
type damage struct {
	topic string
	key   logdir.Key
	dir   *logdir.Dir
	cause error
	// noSpace says that the directory cannot hold a second copy.
	noSpace atomic.Bool

	// Owned by tendRepairs.
	notBefore time.Time // of the next attempt to begin the repair
	claim     int64     // the disk space that it was granted, until notBefore
	sealed    bool
	stall     stall
	reread    reread
}

func (r *repairs) init() {
	r.wake = make(chan struct{}, 1)
	r.mu.damaged, r.mu.copying = map[logdir.Key]*damage{}, map[logdir.Key]*newCopy{}
}

// of returns what is under way for a replica; both are nil if it is whole.
func (r *repairs) of(key logdir.Key) (*damage, *newCopy) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.damaged[key], r.mu.copying[key]
}

// pending reports whether a replica is damaged or being copied anew.
func (r *repairs) pending(key logdir.Key) bool {
	d, c := r.of(key)
	return d != nil || c != nil
}

func (r *repairs) all() ([]*damage, []*newCopy) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Values(r.mu.damaged)), slices.Collect(maps.Values(r.mu.copying))
}

// add records damage, and reports whether it is news.
func (r *repairs) add(d *damage) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.damaged[d.key] != nil {
		return false
	}
	if r.mu.copying[d.key] != nil {
		d.notBefore = time.Now().Add(repairRetry) // the disk may damage every copy
	}
	delete(r.mu.copying, d.key)
	r.mu.damaged[d.key] = d
	wake.Up(r.wake)
	return true
}

// begin records that a replica's files are a copy that has yet to be verified.
func (r *repairs) begin(c *newCopy) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.mu.damaged, c.key)
	r.mu.copying[c.key] = c
	wake.Up(r.wake)
}

// drop forgets damage or a copy, unless something else has taken its place.
func (r *repairs) drop(key logdir.Key, d *damage, c *newCopy) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.damaged[key] == d && r.mu.copying[key] == c {
		delete(r.mu.damaged, key)
		delete(r.mu.copying, key)
	}
}

// forget drops what is known of an offline directory. Its successor finds that again, as a start does.
func (r *repairs) forget(dir *logdir.Dir) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.mu.damaged, func(_ logdir.Key, d *damage) bool { return d.dir == dir })
	maps.DeleteFunc(r.mu.copying, func(_ logdir.Key, c *newCopy) bool { return c.dir == dir })
}

// RepairStats returns the state of repairs and of the scrub.
func (h *Host) RepairStats() RepairStats {
	r := &h.repairs
	r.mu.Lock()
	defer r.mu.Unlock()
	return RepairStats{len(r.mu.damaged), len(r.mu.copying), r.completed.Load(), r.scrubbed.Load(), r.scrubPasses.Load()}
}

// reportDamage begins the replica's repair if err says that its files are damaged, and reports whether it does. Every
// user of the log passes its errors here.
func (p *Replica) reportDamage(err error) bool {
	if !partition.IsDamage(err) {
		return false
	}
	h := p.host
	if h.ByKey(p.key) != p || p.dir.Load().Vanished() || !h.noteDamage(&damage{topic: p.topic, key: p.key, dir: p.dir.Load(), cause: err}) {
		return true
	}
	p.with(func(c *replicastate.Replica) { c.SetDamaged(true) })
	if err := p.log.MarkDamaged(err); err != nil && !errors.Is(err, partition.ErrClosed) {
		h.log.Warn("the damage cannot be noted on disk", "topic", p.topic, "partition", p.key.Index, "err", err)
	}
	return true
}

// noteDamage records and logs damage, and reports whether it is news.
func (h *Host) noteDamage(d *damage) bool {
	if !h.repairs.add(d) {
		return false
	}
	h.markSoon()
	log := h.log.With("topic", d.topic, "partition", d.key.Index, "err", d.cause)
	switch _, mp := h.assigned(h.view.Image(), d.key); {
	case logdir.InJournal(d.cause): // logged once, for all its partitions
	case errors.Is(d.cause, partition.ErrSalvaged):
		log.Warn("a replica was salvaged: it is copied anew as soon as another one is in sync")
	case mp != nil && h.isLastCopy(mp):
		log.Error("a replica is damaged, and no other one is in sync: its files stay as they are",
			"to keep what is whole, stop the broker and run", d.dir.RepairAdvice())
	default:
		log.Error("a replica is damaged: it leaves the ISR, and is copied anew from the others")
	}
	return true
}

// isLastCopy reports whether this broker is a partition's only replica in sync.
func (h *Host) isLastCopy(mp *metadata.Partition) bool {
	return len(mp.Replicas) == 1 || slices.Equal(mp.State.ISR, []int32{h.self})
}

// assigned returns a partition and its topic, or nil if this broker has no replica of it.
func (h *Host) assigned(img *metadata.Image, key logdir.Key) (*metadata.Topic, *metadata.Partition) {
	t := img.TopicByID(key.Topic)
	if t == nil || int(key.Index) >= len(t.Partitions) || !slices.Contains(t.Partitions[key.Index].Replicas, h.self) {
		return nil, nil
	}
	return t, &t.Partitions[key.Index]
}

// openFailed notes damage if that is why a replica cannot be opened, and reports whether it is. Such damage needs no
// mark, since each start finds it again.
func (h *Host) openFailed(topic string, key logdir.Key, err error) bool {
	d := h.dirs.Place(key)
	if d == nil || !partition.IsDamage(err) || d.Vanished() {
		return false
	}
	h.noteDamage(&damage{topic: topic, key: key, dir: d, cause: err})
	return true
}

// resumeRepair takes up what was under way for a replica that is being opened, in this process or an earlier one, and
// amends what its core is told about the log. cause is what the log's mark says. It reports whether the log is damaged.
func (h *Host) resumeRepair(p *Replica, log *replicastate.Log, cause error) (damaged bool) {
	d := p.dir.Load()
	_, mp := h.assigned(h.view.Image(), p.key)
	p.salvaged.Store(errors.Is(cause, partition.ErrSalvaged))
	if p.salvaged.Load() && mp != nil && len(mp.Replicas) == 1 { // see acceptSalvaged
		return false
	}
	if cause != nil {
		h.noteDamage(&damage{topic: p.topic, key: p.key, dir: d, cause: cause})
		return true
	}
	was, c := h.repairs.of(p.key)
	listed := mp != nil && slices.Contains(mp.State.Damaged, h.self) // the mark may not have reached the disk
	if c == nil && (was != nil || listed || d.HasSetAside(p.key)) {
		c = &newCopy{topic: p.topic, key: p.key, dir: d, acknowledged: log.HighWatermark, bytes: d.DamagedBytes(p.key)}
		h.repairs.begin(c)
	}
	if c != nil {
		p.copy.Store(c)
		log.Reopened = true
	}
	return false
}

// leaveDamaged takes a starting broker out of the ISRs of its damaged replicas, before it can be elected.
func (h *Host) leaveDamaged(ctx context.Context, s *zksession.Session, img *metadata.Image) error {
	damaged, _ := h.repairs.all()
	errs := make([]error, len(damaged))
	var writing bulkio.Group
	for i, d := range damaged {
		if t, mp := h.assigned(img, d.key); mp != nil && mp.Version >= 0 && len(mp.Replicas) > 1 {
			writing.Go(func() { _, errs[i] = s.AmendState(ctx, t, d.key.Index, h.amendRepair(d.key)) })
		}
	}
	writing.Wait()
	if i := slices.IndexFunc(errs, func(err error) bool { return err != nil }); i >= 0 {
		return fmt.Errorf("leaving the in-sync set of %s-%d: %w", damaged[i].topic, damaged[i].key.Index, errs[i])
	}
	return nil
}

// repairDue returns the change that makes a partition's list of damaged replicas true of this broker, or nil.
func (h *Host) repairDue(mp *metadata.Partition, key logdir.Key) zksession.Amendment {
	if len(mp.State.Damaged) == 0 && (len(mp.Replicas) == 1 || !h.repairs.pending(key)) {
		return nil
	}
	amend := h.amendRepair(key)
	if _, due := amend(mp.State); !due {
		return nil
	}
	return amend
}

// amendRepair returns an amendment that goes by the replica's condition at the time of the write.
func (h *Host) amendRepair(key logdir.Key) zksession.Amendment {
	return func(s zklayout.PartitionState) (zklayout.PartitionState, bool) {
		open := h.ByKey(key) != nil // read first: an open replica has resumed its repair
		switch d, c := h.repairs.of(key); {
		case d != nil, c != nil && !slices.Contains(s.ISR, h.self):
			return replicastate.ListDamaged(s, h.self)
		case c == nil && open:
			return replicastate.EndRepair(s, h.self)
		}
		return s, false
	}
}

// repairFault describes the damage or the repair of a replica, for Health; "" if there is none.
func (h *Host) repairFault(mp *metadata.Partition, key logdir.Key) string {
	switch d, c := h.repairs.of(key); {
	case c != nil:
		return "was damaged, and is being repaired"
	case d == nil:
		return ""
	case errors.Is(d.cause, partition.ErrSalvaged):
		return "was salvaged, and waits to be copied anew from another one"
	case h.isLastCopy(mp):
		return "is damaged, and no other one is in sync: stop the broker and run " + d.dir.RepairAdvice()
	case d.noSpace.Load():
		return "is damaged, and its repair waits for the disk space of a second copy"
	}
	return "is damaged, and waits for its repair"
}

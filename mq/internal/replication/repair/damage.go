package repair

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/storage/bulkio"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// This file keeps track of which replicas are damaged. That must outlast a restart, or such a replica could be elected
// again. Invariant: a damaged replica stays out of the ISR until its repair has ended, unless it is the last member.
//
//  1. Report enters a damage in r.table, which is in memory, and writes partition.DamagedFile beside the log.
//  2. Due returns an amendment: a change of the partition's state, which the broker writes to ZooKeeper. It moves the
//     replica from the ISR to the list State.Damaged.
//  3. The repair, in other files, quarantines the damaged files (moves them out of the log's way) and copies the log
//     anew from the leader. Meanwhile the table has a newCopy in place of the damage.
//  4. When the table has neither, Due returns the amendment that takes the replica off the list.
//
// After a restart, Resume restores the table's entry from what steps 1 to 3 have left behind.
//
// A log also counts as damaged if it is salvaged: the command "vivarium repair" has made it readable again, but it
// lacks records.

// Report begins a replica's repair if err says that its files are damaged, and returns whether err says so. Every user
// of a log passes its errors here.
func (r *Repairer) Report(p *Replica, err error) bool {
	if !partition.IsDamage(err) {
		return false
	}
	inUse := r.cfg.Find(p.Key) == p && !p.Dir().Vanished()
	if !inUse {
		return true
	}
	isNew := r.noteDamage(&damage{topic: p.Topic, key: p.Key, dir: p.Dir(), cause: err})
	if !isNew {
		return true
	}

	p.SetDamaged(true)
	if err := p.Log.Integrity.RecordDamage(err); err != nil && !errors.Is(err, partition.ErrClosed) {
		r.log.Warn("the damage cannot be noted on disk", "topic", p.Topic, "partition", p.Key.Index, "err", err)
	}
	return true
}

// noteDamage records and logs damage. It returns false if the damage was already known.
func (r *Repairer) noteDamage(d *damage) bool {
	if !r.table.add(d) {
		return false
	}
	r.cfg.AmendSoon()
	if logdir.InJournal(d.cause) {
		return true // a damaged journal is logged once, for all its partitions
	}

	log := r.log.With("topic", d.topic, "partition", d.key.Index, "err", d.cause)
	switch _, mp := r.assigned(r.cfg.Image(), d.key); {
	case errors.Is(d.cause, partition.ErrSalvaged):
		log.Warn("a replica was salvaged: it is copied again as soon as another replica is in sync")
	case mp != nil && r.isLastCopy(mp):
		log.Error("a replica is damaged, and no other replica is in sync: its files stay as they are",
			"cure", r.startOthersFirst(mp)+"to keep the intact records, stop the broker and run "+d.dir.RepairAdvice())
	default:
		log.Error("a replica is damaged: it leaves the ISR, and is copied again from the others")
	}
	return true
}

// OpenFailed is like Report, for a replica that cannot be opened. Such damage is not recorded on disk, since each start
// finds it again.
func (r *Repairer) OpenFailed(topic string, key logdir.Key, err error) bool {
	dir := r.cfg.Dirs.LastHome(key)
	if dir == nil || !partition.IsDamage(err) || dir.Vanished() {
		return false
	}
	r.noteDamage(&damage{topic: topic, key: key, dir: dir, cause: err})
	return true
}

// Resume continues the repair of a replica that is being opened, which this process or an earlier one may have begun.
// cause is the damage in partition.DamagedFile, or nil. Resume reports whether the log is damaged:
//
//  1. No, if it is salvaged but the partition's only replica.
//  2. Yes, with any other cause.
//  3. No, without a cause. But if there is any trace of a repair, the log counts as a new copy that is yet to be
//     verified.
func (r *Repairer) Resume(p *Replica, log *replicastate.Log, cause error) (damaged bool) {
	dir := p.Dir()
	_, mp := r.assigned(r.cfg.Image(), p.Key)
	p.salvaged.Store(errors.Is(cause, partition.ErrSalvaged))
	if p.salvaged.Load() && mp != nil && len(mp.Replicas) == 1 { // there is no better copy, so the log may serve
		return false
	}
	if cause != nil {
		r.noteDamage(&damage{topic: p.Topic, key: p.Key, dir: dir, cause: cause})
		return true
	}

	// Case 3: look for traces of a repair.
	knownDamage, copying := r.table.of(p.Key)
	listed := mp != nil && slices.Contains(mp.State.Damaged, r.self) // partition.DamagedFile may not have reached the disk
	underRepair := knownDamage != nil || listed || dir.HasQuarantined(p.Key)
	if copying == nil && underRepair {
		copying = &newCopy{topic: p.Topic, key: p.Key, dir: dir, oldHighWatermark: log.HighWatermark, expectedBytes: dir.DamagedBytes(p.Key)}
		r.table.begin(copying)
	}
	if copying != nil {
		p.copy.Store(copying)
		log.Reopened = true // tells the replica's state machine that the log may have lost records
	}
	return false
}

// LeaveISRs takes a starting broker out of the ISRs of its damaged replicas, before it can be elected.
func (r *Repairer) LeaveISRs(ctx context.Context, s Session, img *metadata.Image) error {
	damaged, _ := r.table.all()
	errs := make([]error, len(damaged))
	var writing bulkio.Group
	for i, d := range damaged {
		// A negative Version means that the partition has no state znode yet. A sole replica cannot leave its ISR.
		if t, mp := r.assigned(img, d.key); mp != nil && mp.Version >= 0 && len(mp.Replicas) > 1 {
			writing.Go(func() { _, errs[i] = s.AmendState(ctx, t, d.key.Index, r.amendRepair(d.key)) })
		}
	}
	writing.Wait()

	if i := slices.IndexFunc(errs, func(err error) bool { return err != nil }); i >= 0 {
		return fmt.Errorf("leaving the in-sync set of %s-%d: %w", damaged[i].topic, damaged[i].key.Index, errs[i])
	}
	return nil
}

// Due returns the amendment that adds this broker to a partition's list of damaged replicas, or removes it. It returns
// nil if the list is correct.
func (r *Repairer) Due(mp *metadata.Partition, key logdir.Key) zksession.Amendment {
	needsListing := func() bool { return len(mp.Replicas) != 1 && r.Pending(key) } // a sole replica is not listed
	if len(mp.State.Damaged) == 0 && !needsListing() {
		return nil
	}
	amend := r.amendRepair(key)
	if _, due := amend(mp.State); !due {
		return nil
	}
	return amend
}

// amendRepair returns an amendment that uses the replica's condition at the time of the write:
//
//	damaged                       list it, and take it out of the ISR
//	a new copy outside the ISR    list it
//	a new copy in the ISR         no change: listing would take it out again
//	not in the table, and open    take it off the list
//	not in the table, not open    no change: Resume has yet to look at it
func (r *Repairer) amendRepair(key logdir.Key) zksession.Amendment {
	return func(s zklayout.PartitionState) (zklayout.PartitionState, bool) {
		open := r.cfg.Find(key) != nil // read before the table: Resume enters a replica there before it counts as open
		d, c := r.table.of(key)
		damaged, copying := d != nil, c != nil
		switch {
		case damaged, copying && !slices.Contains(s.ISR, r.self):
			return replicastate.ListDamaged(s, r.self)
		case !copying && open:
			return replicastate.EndRepair(s, r.self)
		}
		return s, false
	}
}

// Fault describes the damage or the repair of a replica for a health check. It returns "" if there is none.
func (r *Repairer) Fault(mp *metadata.Partition, key logdir.Key) string {
	switch d, c := r.table.of(key); {
	case c != nil:
		return "was damaged, and is being repaired"
	case d == nil:
		return ""
	case errors.Is(d.cause, partition.ErrSalvaged):
		return "was salvaged, and waits to be copied from another replica"
	case r.isLastCopy(mp):
		return "is damaged, and no other replica is in sync: " + r.startOthersFirst(mp) + "stop the broker and run " + d.dir.RepairAdvice()
	case d.noSpace.Load():
		return "is damaged, and its repair waits for the disk space of a second copy"
	}
	return "is damaged, and waits for its repair"
}

// clearDamage ends the known damage of the last replica in sync, after all its files could be read: retention has
// deleted the damaged segment, or the disk works again. A salvaged log stays damaged, because it lacks records although
// it can be read.
func (r *Repairer) clearDamage(p *Replica, d *damage) {
	_, mp := r.assigned(r.cfg.Image(), p.Key)
	lastCopy := mp != nil && r.isLastCopy(mp)
	if !lastCopy || p.salvaged.Load() {
		return
	}
	if err := p.Log.Integrity.ClearDamage(); err != nil {
		return
	}
	if cause, err := p.Log.Integrity.Damage(); cause != nil || err != nil { // partition.DamagedFile must be gone now
		return
	}

	p.SetDamaged(false)
	r.endRepair(p.Key, d, nil)
	r.log.Info("a replica is no longer damaged", "topic", p.Topic, "partition", p.Key.Index)
}

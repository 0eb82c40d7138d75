package repair

import (
	"errors"
	"io"
	"math"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/storage/damagedlog"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/mq/internal/storage/setaside"
)

// This file ends a repair. The replica's damaged files, the "old files", have been moved aside (turn.go), and it
// fetches a new copy of the log. The disk may damage that copy too, and the leader may lack records that the old files
// have. Invariant: the old files are deleted only after both risks have been checked.
//
//  1. advance waits until the new copy has caught up with the leader.
//  2. readBack reads the copy back from the disk.
//  3. compareOldFiles finds the records that only the old files have.
//  4. saveMissing sets those records aside in a file for the operator, and verify then deletes the old files.
//
// Repairer.Run calls advance once in each round. Steps 2 and 3 read only repairStepBytes, and go on in the next round.

// pastEnd is an offset beyond the end of any log. A read position has it when nothing is left to read.
const pastEnd = math.MaxInt64

// advance takes the next step of a new copy, and reports whether it has more to read at once.
func (r *Repairer) advance(rd *round, c *newCopy) (more bool) {
	t, mp := r.assigned(rd.img, c.key) // the topic and the partition in the cluster's metadata
	p := r.cfg.Find(c.key)             // the open replica, or nil
	switch {
	case mp == nil: // the replica is no longer assigned to this broker
		r.endRepair(c.key, nil, c) // it takes a noted damage or a copy, and nil for the other
		return false
	case !c.hasCaughtUp(p):
		return r.helpCatchUp(rd, t, c, p)
	case time.Now().Before(c.notBefore):
		return false
	}

	done, err := r.verify(c, p, mp)
	if err != nil {
		c.notBefore = time.Now().Add(repairRetry)
		isDamage := r.Report(p, err)                                   // new damage begins another repair
		if !isDamage && r.cfg.Find(c.key) == p && r.ctx.Err() == nil { // not for a replaced replica, or a shutdown
			r.log.Warn("the repair of a replica cannot be completed yet", "topic", c.topic, "partition", c.key.Index, "err", err,
				"cure", logdir.DiskCure)
		}
		return false
	}
	if !done {
		return true
	}

	p.copy.Store(nil)
	r.completed.Add(1)
	if !c.dir.JournalDamaged() { // a journal, which many small partitions share, is reported as a whole
		r.log.Info("a damaged replica is repaired", "topic", c.topic, "partition", c.key.Index, "bytes", p.Log.Size())
	}
	r.endRepair(c.key, nil, c)
	return false
}

// helpCatchUp is advance for a copy that still fetches. Where the leader cannot read its own log, helpCatchUp prepares
// a "patch": the same batches from the old files (patch.go). If the log has stopped growing, it lets the partition's
// next damaged replica be repaired first. p is nil if the replica is not open.
func (r *Repairer) helpCatchUp(rd *round, t *metadata.Topic, c *newCopy, p *Replica) (more bool) {
	end := int64(0)
	if p != nil {
		end = p.Log.LEO()
		more = c.preparePatch(p.Log.Erased(), r.log)
	}
	c.verifiedOffset = 0 // readBack must start over, since the log may yet be truncated
	if stuck := c.progress.note(end); stuck {
		r.passTurn(rd, t, c.key)
	}
	return more
}

// hasCaughtUp reports whether p is the open replica of this copy, and its leader has confirmed the whole log.
func (c *newCopy) hasCaughtUp(p *Replica) bool {
	if p == nil || p.copy.Load() != c {
		return false
	}
	condition := p.Condition()
	caughtUp := !condition.Failed && condition.Verified
	return caughtUp && !p.Patched() // Patched: the log ends in a patch that the leader has yet to confirm
}

// verify takes the next step with a copy that has caught up: it reads the copy back from the disk, keeps the records
// that only the damaged files have, and deletes those files.
func (r *Repairer) verify(c *newCopy, p *Replica, mp *metadata.Partition) (done bool, err error) {
	if done, err := c.readBack(p); !done {
		return false, err
	}
	if done, err := r.compareOldFiles(c, p); !done {
		return false, err
	}
	if err := r.saveMissing(c, p, mp); err != nil {
		return false, err
	}
	c.old.close()
	return true, c.dir.RemoveDamaged(c.key)
}

// readBack verifies the next part of the new copy on the disk, and reports whether it has verified all of it.
func (c *newCopy) readBack(p *Replica) (done bool, err error) {
	if c.verifiedOffset == 0 { // the first call fixes how far to read
		c.caughtUpEnd = p.Log.LEO()
		if err := p.Log.Flush(); err != nil {
			return false, err
		}
	}
	for read := int64(0); c.verifiedOffset < pastEnd; {
		if read >= repairStepBytes {
			return false, nil
		}
		var n int64
		c.verifiedOffset, n, err = p.Log.Integrity.Scrub(c.verifiedOffset, scrubPieceBytes)
		atEnd := errors.Is(err, io.EOF)
		if err != nil && !atEnd {
			return false, err
		}
		if atEnd || c.verifiedOffset > c.caughtUpEnd {
			c.verifiedOffset = pastEnd
		}
		read += max(n, 1)
	}
	return true, nil
}

// compareOldFiles compares the next batches of the old files with the new copy, and notes in c.old.missing what the
// copy lacks. It reports whether the comparison is complete.
func (r *Repairer) compareOldFiles(c *newCopy, p *Replica) (done bool, err error) {
	if err := c.openOldFiles(); err != nil {
		return false, err
	}
	old := &c.old
	if old.comparedOffset < pastEnd {
		old.comparedOffset, err = old.reader.Compare(p.Log, &old.missing, old.comparedOffset, repairStepBytes, p.Condition().Compacts)
		if err != nil || old.comparedOffset < pastEnd {
			return false, err
		}
	}

	// Gaps are records that are missing from the middle of the copy. Queues remove finished messages from a log, which
	// is no loss. So a comparison that has found gaps is repeated once, without the finished offsets.
	firstComparison := !old.saved && old.missing.Finished.IsEmpty()
	if old.missing.Gaps && firstComparison {
		finished, err := r.cfg.Finished(c.key)
		if err != nil {
			return false, err
		}
		if !finished.IsEmpty() {
			old.missing = damagedlog.Missing{Finished: finished}
			old.comparedOffset = 0
			return false, nil
		}
	}
	return true, nil
}

// saveMissing preserves the records that the new copy lacks, if they may have been acknowledged:
//
//  1. It copies them to a file for the operator, and sets old.saved.
//  2. If that file is incomplete, or the copy has gaps, it sets old.keep and keeps the old files for good.
//
// If the second step fails, these flags make the next call resume there.
func (r *Repairer) saveMissing(c *newCopy, p *Replica, mp *metadata.Partition) error {
	old := &c.old
	// State.Overruled lists the replicas that may have acknowledged records which the leader lacks. Joining the ISR
	// removes a replica from that list, so a member of the ISR may have been listed.
	overruled := slices.Contains(mp.State.Overruled, r.self) || slices.Contains(mp.State.ISR, r.self)
	leaderIncomplete := slices.Contains(mp.State.Damaged, mp.State.Leader) || old.missing.Gaps
	wereCommitted := old.missing.From < c.oldHighWatermark
	mayBeAcknowledged := overruled || leaderIncomplete || wereCommitted
	nothingMissing := old.missing.End == 0
	mustSave := mayBeAcknowledged || old.keep
	if nothingMissing || !mustSave {
		return nil
	}

	resume := p.Pause() // so that the file is not written after its topic's files were deleted
	defer resume()
	if r.cfg.Find(c.key) != p {
		return partition.ErrClosed
	}

	tail := setaside.Tail{Topic: c.key.Topic, Partition: c.key.Index, From: old.missing.From, End: old.missing.End}
	if !old.saved {
		end, err := p.SetTailAside(old.reader, tail)
		if err != nil {
			return err
		}
		old.saved = true
		old.keep = old.missing.Gaps || end < tail.End
	}
	if old.keep {
		kept, err := c.dir.KeepDamaged(c.key, old.reader, tail)
		if err != nil {
			return err
		}
		r.log.Error("the old files of a repaired replica are kept: they may be the last copy of some records",
			"topic", c.topic, "partition", c.key.Index, "from", tail.From, "end", tail.End, "dir", kept)
	}
	old.missing = damagedlog.Missing{}
	return nil
}

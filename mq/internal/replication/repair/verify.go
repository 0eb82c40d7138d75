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

// The disk that has damaged a replica may damage its new copy too, and the leader may lack records that the old files
// have. Invariant: the old files are deleted only after both have been checked.
//
//  1. advance waits until the new copy has caught up with the leader.
//  2. readBack reads the copy back from the disk.
//  3. compareOldFiles finds the records that only the old files have.
//  4. saveMissing sets those records aside in a file for the operator, and verify then deletes the old files.
//
// Steps 2 and 3 read only repairStepBytes at a time, and continue in the next round.
//
// A patch consists of batches from the old files that the leader cannot read, and fills that gap in the new copy. The
// damaged replicas of a partition are repaired in turn, and a copy that makes no progress passes its turn on.

// pastEnd is an offset beyond the end of any log. A read position has it when nothing is left to read.
const pastEnd = math.MaxInt64

// advance takes the next step of a new copy, and reports whether it has more to read at once.
func (r *Repairer) advance(rd *round, c *newCopy) (more bool) {
	t, mp := r.assigned(rd.img, c.key)
	p := r.cfg.Find(c.key)
	switch {
	case mp == nil: // the replica is no longer assigned to this broker
		r.endRepair(c.key, nil, c)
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
	if !c.dir.JournalDamaged() {
		r.log.Info("a damaged replica is repaired", "topic", c.topic, "partition", c.key.Index, "bytes", p.Log.Size())
	}
	r.endRepair(c.key, nil, c)
	return false
}

// helpCatchUp is advance for a copy that still fetches: it prepares a patch if one is wanted, and passes the turn on if
// the log has stopped growing. p is nil if the replica is not open.
func (r *Repairer) helpCatchUp(rd *round, t *metadata.Topic, c *newCopy, p *Replica) (more bool) {
	end := int64(0)
	if p != nil {
		end = p.Log.LEO()
		more = c.preparePatch(p.Log.Erased(), r.log)
	}
	c.verifiedOffset = 0 // the log may yet be truncated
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
	return !condition.Failed && condition.Verified && !p.Patched()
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
	if c.verifiedOffset == 0 {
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

	// Queues remove finished messages from a log, and those gaps are no loss. So a comparison that has found gaps is
	// repeated once, without the finished offsets.
	if old.missing.Gaps && !old.saved && len(old.missing.Finished) == 0 {
		finished, err := r.cfg.Finished(c.key)
		if err != nil {
			return false, err
		}
		if len(finished) > 0 {
			old.missing = damagedlog.Missing{Finished: finished}
			old.comparedOffset = 0
			return false, nil
		}
	}
	return true, nil
}

// saveMissing sets aside the records that the new copy lacks, if they may have been acknowledged, as a follower does
// before it truncates its log. The old files are kept for good if not all those records could be set aside, or if they
// fill gaps in the leader's log.
func (r *Repairer) saveMissing(c *newCopy, p *Replica, mp *metadata.Partition) error {
	old := &c.old
	// A comparison of logs lists a replica as overruled if it may have records that the leader lacks. Joining the ISR
	// removes a replica from that list, so a member may have been overruled too.
	overruled := slices.Contains(mp.State.Overruled, r.self) || slices.Contains(mp.State.ISR, r.self)
	leaderIncomplete := slices.Contains(mp.State.Damaged, mp.State.Leader) || old.missing.Gaps
	mayBeAcknowledged := overruled || leaderIncomplete || old.missing.From < c.oldHighWatermark
	nothingMissing := old.missing.End == 0
	mustSave := mayBeAcknowledged || old.keep // keep is left from an earlier call, which has failed half way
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

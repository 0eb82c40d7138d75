package partition

import (
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A reset empties a log, and lets it begin at any offset. It takes effect when the wal is emptied. A lack of space or
// descriptors before that point leaves the records as they are, and the caller tries again. After that point it only
// delays the files beside the log.

// logOrigin is what an empty log knows of the records before it.
type logOrigin struct {
	offset    int64 // the log's start and end
	epoch     int32 // the start epoch, or noEpoch
	erased    int64 // see Partition.Erased
	producers inherited
}

// originAt returns the origin of this log after a truncation to an offset at or below its start.
func (p *Partition) originAt(offset int64) logOrigin {
	return logOrigin{offset: offset, epoch: p.EpochAt(offset - 1), producers: p.live.state.producersBelow(offset)}
}

// StartOver durably empties the log of a follower in the given epoch, and lets it begin at offset, the leader's log
// start. After an error that leaves Err nil, the log has the same records as before.
//
// erased is the offset below which the leader's compaction may have removed tombstones. The follower takes it over,
// since its log will be filled with batches that lack the same tombstones.
//
// producers is the result of the leader's ProducersBelow, or nil if it sent none. startEpoch is the epoch of the
// leader's record before offset, or -1.
func (p *Partition) StartOver(epoch int32, offset, erased int64, producers []byte, startEpoch int32) error {
	p.store.upkeepMu.lock()
	defer p.store.upkeepMu.unlock()
	p.store.changeMu.lock()
	defer p.store.changeMu.unlock()
	if err := p.checkRole("truncate", epoch, asFollower); err != nil {
		return err
	}
	if offset < 0 {
		return fmt.Errorf("%w: truncation to %d", ErrOffsetOutOfRange, offset)
	}

	p.Retention.leadersStart.Store(0)
	// A crash just after the log start is lowered would make an empty log's deleted batches readable, so they go first.
	if end := p.LEO(); offset < end && p.LogStart() == end && p.live.state.lastBatchOffset >= 0 {
		unchanged := p.originAt(end)
		unchanged.erased = p.store.meta.erased
		if err := p.startAt(unchanged); err != nil {
			return err
		}
	}
	return p.startAt(logOrigin{offset: offset, epoch: startEpoch, erased: erased, producers: p.leadersProducers(offset, producers)})
}

// TruncateFullyAndStartAt is StartOver with an unknown start epoch.
func (p *Partition) TruncateFullyAndStartAt(epoch int32, offset, erased int64, producers []byte) error {
	return p.StartOver(epoch, offset, erased, producers, noEpoch)
}

// startAt empties the log. At offset 0, a log without a directory leaves the disk to the first append. The caller holds
// upkeepMu and changeMu.
func (p *Partition) startAt(o logOrigin) error {
	if p.store.dirExists || o.offset > 0 {
		if err := p.resetFiles(o); err != nil {
			return p.store.failUnlessExhausted(err)
		}
	}

	st := p.store.newState(o.offset)
	st.inherit(o.producers)
	st.epochs = st.epochs.WithStartEpoch(o.epoch, o.offset)
	p.replaceState(st, o.offset)
	p.Checkpoints.saveStartEpoch()
	return p.store.raiseMeta(o)
}

// resetFiles empties the wal. The stored log start is lowered before that, but raised only afterwards, by raiseMeta.
func (p *Partition) resetFiles(o logOrigin) error {
	l, err := p.store.prepareWrite(0) // no bytes will be appended
	if err != nil {
		return err
	}
	if err := p.store.dir.checkSpace(); err != nil { // the wal would wait for space, and so delay other partitions
		l.RemoveSpare() // for the next attempt
		return err
	}

	before := p.store.meta
	err = p.emptyFiles(l, o)
	if !isShortage(err) {
		return err
	}

	p.restoreOwed = true
	metaErr := p.store.setMeta(before)
	restoreErr := p.restoreFiles()
	return errors.Join(err, metaErr, restoreErr)
}

// restoreFiles undoes emptyFiles for a log that has kept its records. The reset may never be repeated, since the leader
// can change. The caller holds upkeepMu and changeMu.
func (p *Partition) restoreFiles() error {
	st := p.live.state
	if err := p.store.dir.saveInherited(st.producersBelow(p.LogStart())); err != nil {
		return err
	}
	if _, err := p.store.prepareWrite(0); err != nil { // writes the meta file, if setMeta could not
		return err
	}
	if err := p.Checkpoints.files.write(st.encode(), st.end); err != nil {
		return err
	}
	p.restoreOwed = false
	return nil
}

// retryRestore calls restoreFiles if the shortage has made that fail too. The caller holds upkeepMu.
func (p *Partition) retryRestore() error {
	if !p.restoreOwed || p.store.usable() != nil {
		return nil
	}
	p.store.changeMu.lock()
	defer p.store.changeMu.unlock()
	return p.restoreFiles()
}

// emptyFiles lowers the files beside the log, and then empties l.
func (p *Partition) emptyFiles(l *wal.Log, o logOrigin) error {
	if err := p.store.dir.saveInherited(o.producers); err != nil {
		return err
	}
	if err := p.lowerMeta(o.offset, 0); err != nil { // the end is 0 because no batch remains
		return err
	}
	if err := p.Checkpoints.files.dropAll(); err != nil {
		return err
	}
	return l.Reset(uint64(o.offset))
}

// checkSpace returns an error unless a small file can be written.
func (d *directory) checkSpace() error {
	const name = stateFile + ".tmp"
	if err := removeFile(d.cfg.FS, d.path(name)); err != nil { // after a crash it may be the checkpoint's second name
		return err
	}
	err := d.writeUnsynced(name, []byte(stateMagic))
	return errors.Join(err, removeFile(d.cfg.FS, d.path(name)))
}

// raiseMeta stores the offsets of a log that was reset.
func (ls *logStore) raiseMeta(o logOrigin) error {
	m := ls.meta
	m.logStart = o.offset
	m.erased = o.erased
	if m == ls.meta {
		return nil
	}
	return ls.setMeta(m)
}

// setMeta is like writeMeta. But if the file cannot be written yet, prepareWrite writes it before the next change.
func (ls *logStore) setMeta(m meta) error {
	ls.meta = m
	ls.erased.Store(m.erased)
	if !ls.dirExists {
		return nil
	}

	err := ls.writeMetaFile(m)
	if vfs.Exhausted(err) {
		ls.dirty.Store(false)
	} else if err != nil {
		return ls.fail(err)
	}
	return nil
}

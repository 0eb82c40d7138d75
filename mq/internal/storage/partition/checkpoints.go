package partition

import (
	"errors"
	"io/fs"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Rebuilding the state from all batches would make a start slow, so the state is saved from time to time. Invariant: a
// checkpoint that is used describes a prefix of the log.
//
//  1. After checkpointBytes of appends, the newest checkpoint becomes the older one, and a new one is written.
//  2. Before a truncation, dropAbove removes the checkpoints that reach above the new end.
//  3. rebuild (recover.go) checks a checkpoint against the log, and replays the batches after it.

// checkpointBytes is how much is appended between two checkpoints. An unclean start replays about that much, and a
// truncation twice as much.
const checkpointBytes = 32 << 20

// checkpointFiles are the two newest checkpoints of a log's state. The older one serves after a truncation below the
// newer one.
type checkpointFiles struct {
	dir       *directory
	newestEnd int64 // the log end of the newest checkpoint on disk, or -1
}

// read returns a checkpoint, or nil if the file does not exist.
func (c *checkpointFiles) read(name string) (*state, error) {
	if c.dir.lacks(name) {
		return nil, nil
	}
	b, err := vfs.ReadFile(c.dir.cfg.FS, c.dir.path(name), stateFileMax)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return decodeState(b)
}

// write stores b, the encoded state at end, as the newest checkpoint. The previous one becomes the older one.
func (c *checkpointFiles) write(b []byte, end int64) error { return c.writeOn(c.dir.cfg.FS, b, end) }

func (c *checkpointFiles) writeOn(fsys vfs.FS, b []byte, end int64) error {
	if c.newestEnd >= 0 && c.newestEnd != end {
		err := fsys.Rename(c.dir.path(stateFile), c.dir.path(oldStateFile))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}

	if err := vfs.WriteFile(fsys, c.dir.path(stateFile), b); err != nil {
		return err
	}
	c.newestEnd = end
	return nil
}

// dropAbove durably removes the checkpoints that reach above end or cannot be read. Other batches will get those
// offsets (K25).
func (c *checkpointFiles) dropAbove(end int64) error {
	c.newestEnd = -1
	for _, name := range []string{stateFile, oldStateFile} {
		st, err := c.read(name)
		if err == nil && st == nil {
			continue
		}
		if err == nil && st.end <= end {
			c.newestEnd = max(c.newestEnd, st.end)
			continue
		}
		if err := vfs.Remove(c.dir.cfg.FS, c.dir.path(name)); err != nil {
			return err
		}
	}
	return nil
}

// Checkpointer decides when a log's state is written to disk, and rebuilds the state from the newest checkpoint.
type Checkpointer struct {
	store *logStore
	live  *liveState

	files           checkpointFiles // guarded by upkeepMu
	sinceCheckpoint int64           // bytes appended since the last checkpoint; guarded by changeMu
	unsettled       atomic.Int64    // see Unsettled
}

// appended counts the bytes of an append. The caller holds changeMu.
func (cp *Checkpointer) appended(bytes int64) {
	cp.sinceCheckpoint += bytes
	cp.unsettled.Add(bytes)
}

// makeDue records that the state differs from the last checkpoint even without an append. The caller holds changeMu.
func (cp *Checkpointer) makeDue() { cp.sinceCheckpoint = max(cp.sinceCheckpoint, 1) }

// writeLast leaves a checkpoint at the end of a log that has been closed. The caller then writes the meta file.
func (cp *Checkpointer) writeLast() error {
	st := cp.live.state
	if cp.files.newestEnd != st.end {
		// One sync of the directory serves both files. If a crash keeps only meta, Open sees that the ends differ.
		return cp.files.writeOn(withoutDirSync{cp.store.cfg.FS}, st.encode(), st.end)
	}
	if cp.sinceCheckpoint == 0 {
		return nil
	}
	return cp.files.write(st.encode(), st.end)
}

// withoutDirSync is a file system for a change whose directory the caller syncs later.
type withoutDirSync struct{ vfs.FS }

func (withoutDirSync) SyncDir(string) error { return nil }

// readState returns a checkpoint as a state to which batches can be applied, or nil if the file does not exist.
func (cp *Checkpointer) readState(name string) (*state, error) {
	st, err := cp.files.read(name)
	if st != nil {
		st.indexEvery = indexEvery(cp.store.settings.Load().SegmentBytes)
	}
	return st, err
}

// Checkpoint writes the state to disk if a replay since the last checkpoint would take long. It also closes the cached
// cursors. The caller calls it every few seconds, and most calls write nothing.
func (p *Partition) Checkpoint() error {
	p.store.upkeepMu.lock()
	defer p.store.upkeepMu.unlock()
	p.cursors.closeIdle()
	return p.Checkpoints.writeIfGrownBy(checkpointBytes)
}

// writeIfGrownBy writes the state if at least atLeast bytes were appended since the last checkpoint. It holds changeMu
// only while it encodes the state. The caller holds upkeepMu, which excludes truncations.
func (cp *Checkpointer) writeIfGrownBy(atLeast int64) error {
	cp.store.changeMu.lock()
	if err := cp.store.usable(); err != nil || cp.sinceCheckpoint < atLeast || cp.sinceCheckpoint == 0 {
		cp.store.changeMu.unlock()
		return err
	}
	b := cp.live.state.encode()
	end := cp.live.state.end
	cp.sinceCheckpoint = 0
	cp.store.changeMu.unlock()
	return cp.files.write(b, end)
}

// writeNow writes a checkpoint even if nothing was appended since the last. The caller holds upkeepMu.
func (cp *Checkpointer) writeNow() error {
	cp.store.changeMu.lock()
	cp.makeDue()
	cp.store.changeMu.unlock()
	return cp.writeIfGrownBy(1)
}

// saveProducers writes a checkpoint before batches are deleted, because a replay would no longer find their producers.
// It only logs a failure: the disk may be full, and then the deletion must go on.
func (cp *Checkpointer) saveProducers() {
	cp.store.changeMu.lock()
	due := len(cp.live.state.producers) > 0 && cp.files.newestEnd != cp.live.state.end
	if due {
		cp.makeDue() // replayed bytes are not counted
	}
	cp.store.changeMu.unlock()
	if !due {
		return
	}
	if err := cp.writeIfGrownBy(1); err != nil {
		cp.store.cfg.Logger.Warn("a checkpoint failed", "dir", cp.store.cfg.Dir, "err", err)
	}
}

// Unsettled is how many bytes were appended or recovered since the last Settle. A start
// after a kill may have to read them.
func (cp *Checkpointer) Unsettled() int64 { return cp.unsettled.Load() }

// Settle syncs the log and writes checkpoints of it and of the state, so that a start after
// a kill reads none of the batches that it has now.
func (cp *Checkpointer) Settle() error {
	cp.store.upkeepMu.lock()
	defer cp.store.upkeepMu.unlock()
	l := cp.store.log.Load()
	if err := cp.store.usable(); cp.unsettled.Swap(0) == 0 || err != nil || l == nil {
		return err
	}
	if err := l.Checkpoint(); err != nil {
		return cp.store.fail(err)
	}
	return cp.writeNow()
}

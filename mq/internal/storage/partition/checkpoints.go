package partition

import (
	"errors"
	"io/fs"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// checkpointBytes is how much is appended between two checkpoints. An unclean start replays about that much, and a
// truncation twice as much.
const checkpointBytes = 32 << 20

// checkpointFiles are the two newest checkpoints of a log's state. The older one serves after a truncation below the
// newer one.
type checkpointFiles struct {
	dir    *directory
	newest int64 // the log end of the newest checkpoint on disk, or -1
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
func (c *checkpointFiles) write(b []byte, end int64) error {
	fsys := c.dir.cfg.FS
	if c.newest >= 0 && c.newest != end {
		err := fsys.Rename(c.dir.path(stateFile), c.dir.path(oldStateFile))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}

	if err := vfs.WriteFile(fsys, c.dir.path(stateFile), b); err != nil {
		return err
	}
	c.newest = end
	return nil
}

// dropAbove durably removes the checkpoints that reach above end or cannot be read. Other batches will get those
// offsets (K25).
func (c *checkpointFiles) dropAbove(end int64) error {
	c.newest = -1
	for _, name := range []string{stateFile, oldStateFile} {
		st, err := c.read(name)
		if err == nil && st == nil {
			continue
		}
		if err == nil && st.end <= end {
			c.newest = max(c.newest, st.end)
			continue
		}
		if err := vfs.Remove(c.dir.cfg.FS, c.dir.path(name)); err != nil {
			return err
		}
	}
	return nil
}

// readState returns a checkpoint as a state to which batches can be applied, or nil if the file does not exist.
func (p *Partition) readState(name string) (*state, error) {
	st, err := p.checkpoints.read(name)
	if st != nil {
		st.indexEvery = indexEvery(p.settings.Load().SegmentBytes)
	}
	return st, err
}

// Checkpoint writes the state to disk if a replay since the last checkpoint would take long. It also closes the cached
// cursors. The caller calls it every few seconds, and most calls write nothing.
func (p *Partition) Checkpoint() error {
	p.upkeepMu.lock()
	defer p.upkeepMu.unlock()
	closeCursors(p.takeCursors())
	return p.checkpoint(checkpointBytes)
}

// checkpoint writes the state if at least atLeast bytes were appended since the last checkpoint. It holds changeMu only
// while it encodes the state. The caller holds upkeepMu, which excludes truncations.
func (p *Partition) checkpoint(atLeast int64) error {
	p.changeMu.lock()
	if err := p.usable(); err != nil || p.sinceCheckpoint < atLeast || p.sinceCheckpoint == 0 {
		p.changeMu.unlock()
		return err
	}
	b, end := p.state().encode(), p.state().end
	p.sinceCheckpoint = 0
	p.changeMu.unlock()
	return p.checkpoints.write(b, end)
}

// checkpointNow writes a checkpoint even if nothing was appended since the last. The caller holds upkeepMu.
func (p *Partition) checkpointNow() error {
	p.changeMu.lock()
	p.sinceCheckpoint = max(p.sinceCheckpoint, 1)
	p.changeMu.unlock()
	return p.checkpoint(1)
}

// saveProducers writes a checkpoint before batches are deleted, because a replay would no longer find their producers.
// It only logs a failure: the disk may be full, and then the deletion must go on.
func (p *Partition) saveProducers() {
	p.changeMu.lock()
	due := len(p.state().producers) > 0 && p.checkpoints.newest != p.state().end
	if due {
		p.sinceCheckpoint = max(p.sinceCheckpoint, 1) // replayed bytes are not counted
	}
	p.changeMu.unlock()
	if !due {
		return
	}
	if err := p.checkpoint(1); err != nil {
		p.cfg.Logger.Warn("a checkpoint failed", "dir", p.cfg.Dir, "err", err)
	}
}

// Unsettled is how many bytes were appended or recovered since the last Settle. A start
// after a kill may have to read them.
func (p *Partition) Unsettled() int64 { return p.unsettled.Load() }

// Settle syncs the log and writes checkpoints of it and of the state, so that a start after
// a kill reads none of the batches that it has now.
func (p *Partition) Settle() error {
	p.upkeepMu.lock()
	defer p.upkeepMu.unlock()
	l := p.log.Load()
	if err := p.usable(); p.unsettled.Swap(0) == 0 || err != nil || l == nil {
		return err
	}
	if err := l.Checkpoint(); err != nil {
		return p.fail(err)
	}
	return p.checkpointNow()
}

package wal

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/vivarium-go/vivarium/internal/base/binread"
	"github.com/vivarium-go/vivarium/internal/storage/sweep"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A redo log has two halves, the ordinary logs ID/a and ID/b. Rounds append to one while the other is emptied, so they
// never wait for a manifest. A replay needs no order among the copies, and so need not know which half is the newer.
//
//	record = copy…
//	copy   = text(log's directory) uvarint(file number) uint64(segment id) uvarint(position) text(bytes)
//	text   = uvarint(length) bytes

var redoHalfNames = [2]string{"a", "b"}

// redoFiles is one redo log on the disk, from its creation to its removal.
type redoFiles struct {
	cfg    *RedoConfig
	id     string
	marked bool // the owner's mark may name a redo log
	// halves has those that are open. Rounds use the active one, and the emptying uses the other.
	halves []*redoHalf
	active *redoHalf
}

type redoHalf struct {
	log   *Log
	bytes int
	owing map[*Log]uint64 // the logs with copies here, and up to which of their changes
}

// create makes the redo log durable, and then the mark. After an error the caller must close and remove the files.
func (rf *redoFiles) create() error {
	rf.id = fmt.Sprintf("%016x", randomID())
	dir := filepath.Join(rf.cfg.Dir, rf.id)
	for _, name := range redoHalfNames {
		if err := rf.cfg.FS.MkdirAll(filepath.Join(dir, name), 0o700); err != nil {
			return err
		}
	}
	for _, parent := range []string{dir, rf.cfg.Dir, filepath.Dir(rf.cfg.Dir)} {
		if err := vfs.SyncDir(rf.cfg.FS, parent); err != nil {
			return err
		}
	}

	for _, name := range redoHalfNames {
		log, err := Open(filepath.Join(dir, name), Config{FS: rf.cfg.FS, NoLock: true, DirDurable: true})
		if err != nil {
			return err
		}
		half := &redoHalf{log: log}
		rf.halves = append(rf.halves, half)
		if err := half.reset(); err != nil {
			return err
		}
	}
	rf.active = rf.halves[0]
	rf.marked = true
	return rf.cfg.SetMark(rf.id)
}

// switchHalves makes the other half the active one, and returns the one that was.
func (rf *redoFiles) switchHalves() *redoHalf {
	old := rf.active
	rf.active = rf.halves[1-slices.Index(rf.halves, old)]
	return old
}

func (h *redoHalf) commit(copies []byte) error {
	h.bytes += len(copies)
	_, err := h.log.Commit(copies)
	return err
}

// reset drops the half's copies. The log reuses its file, so rounds need not preallocate it again.
func (h *redoHalf) reset() error {
	if err := h.log.Roll(); err != nil { // erases what is left of the file's previous use
		return err
	}
	if err := h.log.Reset(h.log.Next()); err != nil {
		return err
	}
	h.bytes = 0
	h.owing = map[*Log]uint64{}
	return h.commit(nil) // begins the segment; and a half that has never had a record counts as lost
}

// close closes the halves. A replay can read one whose Close has failed, as after a crash.
func (rf *redoFiles) close() {
	for _, half := range rf.halves {
		_ = half.log.Close()
	}
	rf.halves = nil
}

// remove clears the mark, and then removes all redo logs in the directory. They are closed, and no log needs them.
func (rf *redoFiles) remove() error {
	if rf.marked {
		if err := rf.cfg.SetMark(""); err != nil {
			return err
		}
		rf.marked = false
	}

	fsys := rf.cfg.FS
	ids, err := fsys.ReadDir(rf.cfg.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	noFile := func(string) bool { return false }
	for _, id := range ids {
		if _, err := strconv.ParseUint(id, 16, 64); err != nil {
			continue
		}
		for _, name := range redoHalfNames {
			if err := removeRedoHalf(fsys, filepath.Join(rf.cfg.Dir, id, name)); err != nil {
				return err
			}
		}
		if err := sweep.Dir(fsys, filepath.Join(rf.cfg.Dir, id), noFile); err != nil {
			return err
		}
	}
	if err := sweep.Dir(fsys, rf.cfg.Dir, noFile); err != nil {
		return err
	}
	return vfs.SyncDir(fsys, filepath.Dir(rf.cfg.Dir))
}

// removeRedoHalf removes a half so that no crash brings its copies back, even where directories cannot be synced.
func removeRedoHalf(fsys vfs.FS, dir string) error {
	names, err := fsys.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, name := range names {
		if _, ok := parseSegName(name); !ok {
			continue
		}
		if err := vfs.Remove(fsys, filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return sweep.Dir(fsys, dir, sweep.LogFile)
}

// segmentRef names a segment of a log.
type segmentRef struct {
	fileNum uint32
	id      uint64
}

// copiedRun is consecutive bytes of a segment.
type copiedRun struct {
	off  int64
	data []byte
}

func (c *copiedRun) end() int64 { return c.off + int64(len(c.data)) }

// logCopies holds the copies of one log, and redoCopies those of all logs, by their names.
type (
	logCopies  map[segmentRef][]copiedRun
	redoCopies map[string]logCopies
)

var errMalformedCopy = fmt.Errorf("%w: a record of the redo log is malformed", ErrCorrupt)

// appendRedoCopy appends a copy to b. The caller fills in its last size bytes.
func appendRedoCopy(b []byte, log string, seg segmentRef, off int64, size int) []byte {
	b = binary.AppendUvarint(b, uint64(len(log)))
	b = append(b, log...)
	b = binary.AppendUvarint(b, uint64(seg.fileNum))
	b = binary.BigEndian.AppendUint64(b, seg.id)
	b = binary.AppendUvarint(b, uint64(off))
	b = binary.AppendUvarint(b, uint64(size))
	return slices.Grow(b, size)[:len(b)+size]
}

// add decodes a record of the redo log, and joins the copies that follow each other in a segment.
func (all redoCopies) add(rec Record) error {
	for r := binread.New(rec.Payload, errMalformedCopy); r.Len() > 0; {
		log := string(r.Bytes(r.Count(1)))
		seg := segmentRef{uint32(r.UpTo(math.MaxUint32)), r.Uint64()}
		off := r.UpTo(segmentEndMax)
		data := r.Bytes(r.Count(1))
		r.Require(off >= segHeaderBytes && filepath.IsLocal(log))
		if r.Err() != nil {
			return r.Err()
		}

		if all[log] == nil {
			all[log] = logCopies{}
		}
		runs := all[log][seg]
		if len(runs) == 0 || runs[len(runs)-1].end() != off {
			runs = append(runs, copiedRun{off: off})
			all[log][seg] = runs
		}
		last := &runs[len(runs)-1]
		last.data = append(last.data, data...)
	}
	return nil
}

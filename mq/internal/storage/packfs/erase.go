package packfs

import "cmp"

// Small partitions keep their directories in memory (a tree each), and append every change to one shared journal. So
// the journal still holds dead data: bytes that were since removed, overwritten or moved to ordinary files. Deleted
// records must leave the disk within file.delete.delay.ms. Erase achieves that by a rewrite: it appends the current
// contents of every directory to a new segment, and deletes the older segments.

// Budget bounds the work of an erasure. An error from either method ends it.
type Budget interface {
	// Reserve is called before about this many bytes are written.
	Reserve(bytes int64) error
	// Pace is called with the bytes handled since the last call, and may block.
	Pace(bytes int) error
}

// noDir is a valid name that no directory has. A record that drops it has no effect.
const noDir = "-/-"

// discards reports whether applying c, which must be valid for the tree, leaves dead data in the journal. A file that
// is replaced by a rename does not count: those are the small files that describe a log, and they hold no records.
func (t tree) discards(c change) bool {
	switch c.kind {
	case dropDir:
		return true
	case write, truncate, remove:
		return c.offset < int64(len(t.find(c.name).data)) // the change touches existing bytes
	}
	return false
}

// rewriteBytesPerErasure is how many bytes of other directories may be rewritten for the sake of one erasure.
const rewriteBytesPerErasure = 16 << 10

// NoteErasure counts an erasure: the directory is about to delete data, which will cause a rewrite. It returns true if
// the caller should first unpack the directory, that is, move it from the journal to ordinary files. d may be nil.
//
// One busy directory must not have all the others rewritten again and again. If the others hold 1 MiB, a rewrite is
// worth its cost when it serves 64 erasures, at rewriteBytesPerErasure each. With fewer, the directory is unpacked.
func (d *Dir) NoteErasure() (unpack bool) {
	if d == nil || d.leftJournal.Load() {
		return false
	}
	f := d.fs
	pending := f.erasures.Add(1)
	expected := max(pending, f.lastErasures.Load()) // the next rewrite should serve as many as the last one
	othersBytes := f.bytes.Load() - d.bytes.Load()
	return othersBytes > expected*rewriteBytesPerErasure
}

// Erase removes deleted and overwritten data from the journal's files. If there is such data, Erase appends every
// directory anew and deletes all earlier segments. Changes go on meanwhile, and a crash loses nothing. f may be nil.
func (f *FS) Erase(budget Budget) error {
	if f == nil || f.Err() != nil {
		return nil
	}
	rewriteErr := f.rewriteIfDeadData(budget)
	_, purgeErr := f.journal.log.Load().Purge(0) // the log's recycled files may still hold dropped segments' bytes
	return cmp.Or(rewriteErr, purgeErr)
}

// rewriteIfDeadData rewrites the journal if it may hold dead data, unless another rewrite is under way.
func (f *FS) rewriteIfDeadData(budget Budget) error {
	if !f.hasDeadData.Load() {
		return nil
	}
	if underWay := f.rewriting.Swap(true); underWay {
		return nil
	}
	defer f.rewriting.Store(false)

	f.hasDeadData.Store(false) // first, so that what is discarded from now on sets it again
	f.lastErasures.Store(f.erasures.Swap(0))
	err := f.rewriteIntoNewSegments(budget)
	if err != nil {
		f.hasDeadData.Store(true)
	}
	return err
}

// rewriteIntoNewSegments rewrites the journal into new segments. The caller has set rewriting.
func (f *FS) rewriteIntoNewSegments(budget Budget) error {
	if err := budget.Reserve(f.bytes.Load()); err != nil {
		return err
	}
	first, err := f.journal.roll()
	if err != nil {
		return err
	}
	return f.rewrite(first, budget.Pace)
}

// roll begins a segment, and returns its first key. It writes a record without effect there, because a log never
// deletes its last segment, and there may be no directory to append.
func (j *journal) roll() (uint64, error) {
	j.ioMu.lock()
	defer j.ioMu.unlock()
	if err := j.log.Load().Roll(); err != nil {
		return 0, err
	}
	err := j.write(noDir, change{kind: dropDir})
	return j.lastKey.Load(), err
}

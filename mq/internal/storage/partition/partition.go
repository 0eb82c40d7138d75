package partition

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// noEpoch is the leader epoch before StartEpoch or Follow.
const noEpoch = -1

// Partition is one replica's log of one partition. See the package's
// documentation for who may call what when.
type Partition struct {
	cfg      Config // Move changes the place, under every lock
	inMemory bool
	settings atomic.Pointer[Settings]

	leo       atomic.Int64
	logStart  atomic.Int64
	syncedEnd atomic.Int64
	erased    atomic.Int64               // meta.erased
	log       atomic.Pointer[wal.Log]    // nil until needed
	packed    atomic.Pointer[packfs.Dir] // nil unless the directory was packed in this run
	unsettled atomic.Int64
	grown     atomic.Int64         // bytes appended since RetentionDue said yes
	ages      atomic.Pointer[ages] // nil until needed; replaced under aging
	inherited atomic.Int64         // the log end at Open or CaughtUp

	compacting ioMutex // a compaction or an erasure; taken before upkeep
	upkeep     ioMutex // checkpoints, log start, truncation; taken before change
	change     ioMutex // appends, truncation, epochs
	aging      ioMutex // writes of the ages file; taken after upkeep or change
	opening    ioMutex // of the wal; taken last
	marking    ioMutex // the mark of damage; no other is taken while it is held

	// Guarded by change.
	epoch     int32
	leading   bool
	unsynced  int64            // records since the last sync asked for, where the page cache counts
	headers   []batch.Header   // scratch
	records   []wal.Record     // scratch
	staged    []stagedProducer // scratch
	sinceCkpt int64            // bytes appended since the last checkpoint
	exists    bool             // the directory does
	fresh     bool             // its log has yet to begin at the log end
	dirty     atomic.Bool      // meta says that the log may have changed; read without change by Cold

	// Guarded by upkeep; until dirty is set, by change.
	meta        meta
	checkpoints int64 // end of the newest checkpoint on disk, -1 if none
	active      activeSegment
	oldest      segmentTime
	warnedEarly bool // see warnOfEarlyExpiry
	// appendAhead and tombstonesAhead stand in for the times of the last append and of the tombstones' compaction.
	appendAhead, tombstonesAhead standIn
	firstDirty                   firstDirty
	saved                        position // the log end at the last SaveLastAppend

	erasure erasure // guarded by compacting

	unclean bool     // set by Open only
	listing []string // the names in the directory, while Open recovers the log

	mu struct {
		sync.Mutex
		st      *state  // written under change too, so that change suffices to read
		pending []int64 // log ends for which syncs were asked, not yet done
		head    int     // of pending
		cursors []*cursor
		gen     uint64 // of the log; a truncation makes a new one
		forgot  uint64 // how often aborted transactions were forgotten
		hw      int64  // the highest one that LastStable was asked for
		// guards are of transactions that may begin here, by producer id.
		guards      map[int64]txnGuard
		guardNumber uint64 // the last one given
		pins        []*Pin
		closed      bool
		err         error // why the log is poisoned
	}
	onSynced func(synced uint64, err error)
}

// Open opens the partition in cfg.Dir, or prepares to create it. If it was
// closed cleanly, or never written, that touches no log. Otherwise the log is
// recovered and replayed from the newest usable checkpoint on. Errors:
// ErrTopicID, ErrCorrupt, the wal's and the file system's.
func Open(cfg Config) (*Partition, error) {
	if err := cfg.setDefaults(); err != nil {
		return nil, err
	}
	p := &Partition{cfg: cfg, inMemory: vfs.InMemory(cfg.FS), epoch: noEpoch, checkpoints: -1}
	p.settings.Store(&cfg.Settings)
	p.onSynced = p.synced
	p.packed.Store(cfg.Pack.Find(cfg.Dir))
	p.mu.st = p.newState(0)
	p.meta.topicID = cfg.TopicID
	if err := p.load(); err != nil {
		p.Abort()
		return nil, fmt.Errorf("partition %s: %w", cfg.Dir, err)
	}
	p.inherited.Store(p.leo.Load())
	return p, nil
}

// load brings p to the state of what is on the disk.
func (p *Partition) load() error {
	b, err := vfs.ReadFile(p.cfg.FS, p.path(metaFile), smallFileMax)
	if errors.Is(err, fs.ErrNotExist) {
		// The meta file comes before the log and goes after it.
		if names, err := p.cfg.FS.ReadDir(p.path(logDir)); err == nil && len(names) > 0 {
			return fmt.Errorf("%w: there is a log but no meta file", ErrCorrupt)
		}
		return nil
	}
	if err != nil {
		return err
	}
	m, err := decodeMeta(b)
	if err != nil {
		return err
	}
	if m.topicID != p.cfg.TopicID {
		return fmt.Errorf("%w: %x, not %x", ErrTopicID, m.topicID, p.cfg.TopicID)
	}
	p.meta, p.exists, p.unclean = m, true, m.dirty
	p.dirty.Store(m.dirty)
	p.erased.Store(m.erased)
	if !m.dirty {
		if st, err := p.readState(stateFile); err == nil && st != nil && st.end == m.end {
			p.checkpoints = st.end
			p.adopt(st, m.logStart)
			return nil
		}
	}
	return p.recover()
}

// adopt makes st the state of the partition.
func (p *Partition) adopt(st *state, logStart int64) {
	st.raiseStart(logStart)
	p.mu.Lock()
	p.mu.st = st
	p.mu.Unlock()
	p.logStart.Store(logStart)
	p.leo.Store(st.end)
	p.syncedEnd.Store(st.end)
}

func (p *Partition) path(name string) string { return filepath.Join(p.cfg.Dir, name) }

// state returns the state; the caller holds change, or knows that nobody else
// is there yet.
func (p *Partition) state() *state { return p.mu.st }

// writeMeta replaces the meta file; the caller holds upkeep or change as said at
// the field.
func (p *Partition) writeMeta(m meta) error {
	if err := vfs.WriteFile(p.cfg.FS, p.path(metaFile), m.encode()); err != nil {
		return err
	}
	p.meta = m
	p.erased.Store(m.erased)
	return nil
}

// Cold reports whether an append of size bytes waits for several syncs: it is the first
// since the partition was created or closed cleanly, or too much for a packed one.
func (p *Partition) Cold(size int) bool { return !p.dirty.Load() || p.packed.Load().Outgrows(size) }

// Warm does that waiting now. A failure is reported by the change.
func (p *Partition) Warm(size int) {
	p.change.lock()
	defer p.change.unlock()
	if p.usable() != nil {
		return
	}
	if _, err := p.touch(size); err != nil {
		_ = p.refuse(err)
	}
}

// Create gives the partition its files, which it otherwise gets with its first batch.
func (p *Partition) Create() error { return p.markDirty() }

// touch is called under change before anything is done to the log: it creates
// the directory if there is none and marks it as not cleanly closed. size bytes are
// about to be appended.
func (p *Partition) touch(size int) (*wal.Log, error) {
	if !p.exists {
		packed, err := p.cfg.Pack.Add(p.cfg.Dir, size)
		if err != nil {
			return nil, err
		}
		p.packed.Store(packed)
		if err := vfs.MakeDir(p.cfg.FS, p.cfg.Dir); err != nil {
			return nil, err
		}
		p.fresh = true
	}
	if !p.dirty.Load() {
		m := p.meta
		m.dirty, m.logStart = true, p.logStart.Load()
		if err := p.writeMeta(m); err != nil {
			return nil, err
		}
		p.exists = true
		p.dirty.Store(true)
	}
	if packed := p.packed.Load(); packed.Outgrows(size) {
		if err := packed.Unpack(); err != nil {
			return nil, err
		}
	}
	l, err := p.wal()
	if err != nil {
		return nil, err
	}
	if leo := p.leo.Load(); p.fresh && leo > 0 {
		if err := l.Reset(uint64(leo)); err != nil {
			return nil, err
		}
	}
	p.fresh = false
	return l, nil
}

// wal returns the log, opening it when first needed.
func (p *Partition) wal() (*wal.Log, error) {
	if l := p.log.Load(); l != nil {
		return l, nil
	}
	p.opening.lock()
	defer p.opening.unlock()
	if l := p.log.Load(); l != nil {
		return l, nil
	}
	if p.isClosed() {
		return nil, ErrClosed
	}
	l, err := p.openLog(&p.cfg)
	p.log.Store(l)
	return l, err
}

// preallocateBytes is the longest step of the zeros ahead of a log's records. The append that writes them waits for
// their sync, and all replicas of all evenly loaded partitions take each step at about the same time.
const preallocateBytes = 256 << 10

// openLog opens the log in the place that at names.
func (p *Partition) openLog(at *Config) (*wal.Log, error) {
	cfg := wal.Config{FS: at.FS, SegmentBytes: p.segmentBytes(p.settings.Load()), Flusher: at.Flusher, Logger: p.cfg.Logger, NoLock: true}
	cfg.Clock = p.cfg.Clock
	if !p.inMemory {
		cfg.PreallocateBytes = preallocateBytes
	}
	l, err := wal.Open(filepath.Join(at.Dir, logDir), cfg)
	if err != nil {
		return nil, err
	}
	if err := p.verify(l); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// verify compares a log just opened with the state that was loaded without it.
// While recover is at work there is none to compare with.
func (p *Partition) verify(l *wal.Log) error {
	p.mu.Lock()
	st := p.mu.st
	base, end := st.lastBase, st.end
	p.mu.Unlock()
	if base < 0 {
		return nil
	}
	if last, ok := l.Last(); !ok || last != uint64(base) {
		return fmt.Errorf("%w: closed cleanly with a last batch at %d and log end %d, but the log's last batch is at %d",
			ErrCorrupt, base, end, last)
	}
	return nil
}

// Configure replaces the settings.
func (p *Partition) Configure(s Settings) {
	p.settings.Store(&s)
	if l := p.log.Load(); l != nil {
		_ = l.SetSegmentBytes(p.segmentBytes(&s)) // a log that is closed takes none, and needs none
	}
	if s.durable() {
		// Until then SyncedEnd keeps the promise that it made.
		_ = p.askSync()
	}
}

// askSync has everything appended so far synced in the background.
func (p *Partition) askSync() error {
	p.change.lock()
	defer p.change.unlock()
	l := p.log.Load()
	if l == nil || p.isClosed() {
		return nil
	}
	p.pushPending(p.leo.Load())
	l.SyncAsync(p.onSynced)
	return nil
}

// LogStart is the offset of the first record that can be read.
func (p *Partition) LogStart() int64 { return p.logStart.Load() }

// LEO is the log end offset: the offset of the next record.
func (p *Partition) LEO() int64 { return p.leo.Load() }

// SyncedEnd is the offset below which everything is durable: synced to disk, or,
// where Settings.FlushMessages says that the page cache counts, the log end as
// far as it outlives the process.
func (p *Partition) SyncedEnd() int64 { return p.syncedEnd.Load() }

// Unclean reports whether the run before this one changed the log and did not
// close it (R9).
func (p *Partition) Unclean() bool { return p.unclean }

// TopicID is the id of the topic it belongs to.
func (p *Partition) TopicID() [16]byte { return p.cfg.TopicID }

// Size is the size of the log in bytes, 0 as long as it has not been opened.
func (p *Partition) Size() int64 {
	if l := p.log.Load(); l != nil {
		return l.Size()
	}
	return 0
}

// StoredSize is Size, for which it opens the log if that has records.
func (p *Partition) StoredSize() int64 {
	if p.LEO() > p.LogStart() {
		_, _ = p.wal() // a log that cannot be opened has no size
	}
	return p.Size()
}

// Err returns why the partition takes no appends any more, nil if it does.
func (p *Partition) Err() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.err
}

func (p *Partition) isClosed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.closed
}

// usable returns why the partition cannot be changed, nil if it can.
func (p *Partition) usable() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.closed {
		return ErrClosed
	}
	return p.mu.err
}

// refuse is fail, unless the system has only run out of descriptors, memory or room on
// the disk: the log is then as it was, and takes appends when there is some again.
func (p *Partition) refuse(err error) error {
	if vfs.Exhausted(err) && !errors.Is(err, wal.ErrPoisoned) {
		return fmt.Errorf("partition %s: nothing was appended: %w", p.cfg.Dir, err)
	}
	return p.fail(err)
}

// fail poisons the partition: after a failed write or sync the log's end is not
// known, so nothing may be appended to it until it is opened anew (K15).
func (p *Partition) fail(err error) error {
	p.mu.Lock()
	if p.mu.closed || p.mu.err != nil {
		if p.mu.err != nil {
			err = p.mu.err
		}
		p.mu.Unlock()
		return err
	}
	dir := p.cfg.Dir
	err = fmt.Errorf("partition %s: log failed: %w", dir, err)
	p.mu.err = err
	p.mu.Unlock()
	if p.cfg.OnError == nil || !IsDamage(err) { // the owner reports damage, with what becomes of the replica
		p.cfg.Logger.Error("partition log failed", "dir", dir, "err", err)
	}
	if p.cfg.OnError != nil {
		p.cfg.OnError(err)
	}
	return err
}

// pushPending notes that a sync up to end is about to be asked for.
func (p *Partition) pushPending(end int64) {
	p.mu.Lock()
	p.mu.pending = append(p.mu.pending, end)
	p.mu.Unlock()
}

// synced is the wal's response to SyncAsync; answers come in the order of asking.
func (p *Partition) synced(_ uint64, err error) {
	p.mu.Lock()
	end := p.mu.pending[p.mu.head]
	p.mu.head++
	if n := len(p.mu.pending); p.mu.head == n {
		p.mu.pending, p.mu.head = p.mu.pending[:0], 0
	} else if p.mu.head > 64 && p.mu.head > n/2 {
		p.mu.pending = p.mu.pending[:copy(p.mu.pending, p.mu.pending[p.mu.head:])]
		p.mu.head = 0
	}
	advanced := err == nil && end > p.syncedEnd.Load()
	if advanced {
		p.syncedEnd.Store(end)
	}
	p.mu.Unlock()
	if err != nil {
		_ = p.fail(err)
		return
	}
	if advanced && p.cfg.OnSynced != nil {
		p.cfg.OnSynced(end)
	}
}

// Flush syncs everything appended before the call (flush.ms).
func (p *Partition) Flush() error {
	l := p.log.Load()
	if l == nil {
		return p.usable()
	}
	if err := p.usable(); err != nil {
		return err
	}
	if err := l.Sync(); err != nil && !p.interrupted(err) { // a move has synced it
		return p.fail(err)
	}
	return nil
}

// ioMutex is a mutex that may be held
// across I/O: who waits, waits on a condition, which a synctest bubble counts as
// blocked. The zero value is open.
type ioMutex struct {
	mu   sync.Mutex
	cond *sync.Cond // made by the first who waits
	busy bool
}

func (g *ioMutex) lock() {
	g.mu.Lock()
	for g.busy {
		if g.cond == nil {
			g.cond = sync.NewCond(&g.mu)
		}
		g.cond.Wait()
	}
	g.busy = true
	g.mu.Unlock()
}

func (g *ioMutex) tryLock() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	free := !g.busy
	g.busy = true
	return free
}

func (g *ioMutex) unlock() {
	g.mu.Lock()
	g.busy = false
	if g.cond != nil {
		g.cond.Signal()
	}
	g.mu.Unlock()
}

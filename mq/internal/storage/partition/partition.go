package partition

import (
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// noEpoch is the leader epoch before StartEpoch or Follow.
const noEpoch = -1

// Partition is one replica's log of one partition. It is safe for concurrent use.
type Partition struct {
	cfg      Config // Move changes Dir, FS, Pack and Flusher, while it holds the locks
	dir      directory
	inMemory bool
	settings atomic.Pointer[Settings]

	leo         atomic.Int64
	logStart    atomic.Int64
	syncedEnd   atomic.Int64
	erased      atomic.Int64               // meta.erased
	log         atomic.Pointer[wal.Log]    // nil until needed
	packed      atomic.Pointer[packfs.Dir] // nil unless the directory was packed in this run
	unsettled   atomic.Int64               // see Unsettled
	grown       atomic.Int64               // bytes appended since RetentionDue last returned true
	caughtUpEnd atomic.Int64               // the log end at Open or CaughtUp
	ages        ageStore

	compactMu ioMutex // for a compaction or an erasure; taken before upkeepMu
	upkeepMu  ioMutex // for checkpoints, the log start and truncation; taken before changeMu
	changeMu  ioMutex // for appends, truncation and epochs
	openMu    ioMutex // for opening the wal; taken last
	damageMu  ioMutex // for the mark of damage; no other ioMutex is taken while it is held

	// changeMu guards these fields.
	epoch           int32
	leading         bool
	unsynced        int64           // records since the last requested sync, if the topic relaxes flush
	headers         []batch.Header  // scratch
	records         []wal.Record    // scratch
	staged          stagedProducers // scratch
	sinceCheckpoint int64           // bytes appended since the last checkpoint
	exists          bool            // the directory exists
	fresh           bool            // the wal is new, and has yet to be reset to the log end
	dirty           atomic.Bool     // meta says that the log may have changed; Cold reads it without the lock

	// upkeepMu guards these fields. Until dirty is set, changeMu guards meta.
	meta        meta
	checkpoints checkpointFiles
	times       segmentTimes
	saved       position // the log end at the last SaveLastAppend
	warnedEarly bool     // see warnOfEarlyExpiry

	erasure erasure // guarded by compactMu

	unclean bool // set by Open only

	mu struct {
		sync.Mutex
		st      *state // writers hold changeMu too, so either lock is enough for reading
		pending pendingSyncs
		cursors cursorCache
		gen     uint64 // the log's generation, which each truncation or move raises
		forgot  uint64 // how often aborted transactions were forgotten
		hw      int64  // the highest high watermark that was passed to LastStable
		guards  txnGuards
		pins    []*Pin
		closed  bool
		err     error // why the log is poisoned
	}
	onSynced func(synced uint64, err error) // p.synced, bound once so that appends do not allocate
}

// Open opens the partition in cfg.Dir, or prepares to create it. It does not touch a log that was closed cleanly. Any
// other log is recovered, and replayed from the newest usable checkpoint on. Open fails with ErrTopicID, ErrCorrupt, or
// an error of the wal or the file system.
func Open(cfg Config) (*Partition, error) {
	if err := cfg.setDefaults(); err != nil {
		return nil, err
	}
	p := &Partition{cfg: cfg, inMemory: vfs.InMemory(cfg.FS), epoch: noEpoch}
	p.dir = directory{cfg: &p.cfg}
	p.ages.dir = &p.dir
	p.checkpoints = checkpointFiles{dir: &p.dir, newest: -1}
	p.times.clock = cfg.Clock
	p.settings.Store(&cfg.Settings)
	p.onSynced = p.synced
	p.packed.Store(cfg.Pack.Find(cfg.Dir))
	p.mu.st = p.newState(0)
	p.meta.topicID = cfg.TopicID

	if err := p.load(); err != nil {
		p.Abort()
		return nil, fmt.Errorf("partition %s: %w", cfg.Dir, err)
	}
	p.caughtUpEnd.Store(p.leo.Load())
	return p, nil
}

// load reads the meta file, and then the checkpoint or the log.
func (p *Partition) load() error {
	b, err := vfs.ReadFile(p.cfg.FS, p.dir.path(metaFile), smallFileMax)
	if errors.Is(err, fs.ErrNotExist) {
		// The meta file is created before the log, and removed after it.
		if names, err := p.cfg.FS.ReadDir(p.dir.path(logDir)); err == nil && len(names) > 0 {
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
			p.checkpoints.newest = st.end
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

// state returns the state. The caller holds changeMu, or is the partition's only user.
func (p *Partition) state() *state { return p.mu.st }

// writeMeta replaces the meta file. The caller holds the lock that guards p.meta.
func (p *Partition) writeMeta(m meta) error {
	if err := vfs.WriteFile(p.cfg.FS, p.dir.path(metaFile), m.encode()); err != nil {
		return err
	}
	p.meta = m
	p.erased.Store(m.erased)
	return nil
}

// Configure replaces the settings.
func (p *Partition) Configure(s Settings) {
	p.settings.Store(&s)
	if l := p.log.Load(); l != nil {
		_ = l.SetSegmentBytes(p.segmentBytes(&s)) // this fails only on a closed log
	}
	if s.durable() {
		// Records that were appended while flush was relaxed count as synced, so they are synced now.
		_ = p.requestSync()
	}
}

// LogStart is the offset of the first record that can be read.
func (p *Partition) LogStart() int64 { return p.logStart.Load() }

// LEO is the log end offset: the offset of the next record.
func (p *Partition) LEO() int64 { return p.leo.Load() }

// SyncedEnd is the offset below which all records are synced to disk. If the topic relaxes flush
// (Settings.FlushMessages), it is the offset below which they would survive the end of the process.
func (p *Partition) SyncedEnd() int64 { return p.syncedEnd.Load() }

// Unclean reports whether the run before this one changed the log and did not
// close it (R9).
func (p *Partition) Unclean() bool { return p.unclean }

// TopicID is the id of the partition's topic.
func (p *Partition) TopicID() [16]byte { return p.cfg.TopicID }

// Size is the size of the log in bytes, 0 as long as it has not been opened.
func (p *Partition) Size() int64 {
	if l := p.log.Load(); l != nil {
		return l.Size()
	}
	return 0
}

// StoredSize is like Size, but opens the log if it has records.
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

// refuse is like fail, unless the system has only run out of descriptors, memory or disk space. The log is then
// unchanged, and takes appends again once the shortage is over.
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
	if p.cfg.OnError == nil || !IsDamage(err) { // otherwise OnError logs the damage, and what becomes of the replica
		p.cfg.Logger.Error("partition log failed", "dir", dir, "err", err)
	}
	if p.cfg.OnError != nil {
		p.cfg.OnError(err)
	}
	return err
}

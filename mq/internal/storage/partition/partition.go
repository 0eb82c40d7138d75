package partition

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/storage/sweep"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
)

// A partition's files are a wal with the batches, checkpoints of the state that follows from the batches (such as
// producers and transactions), and a meta file. The meta file is marked dirty before the first change, and only Close
// makes it clean again. So a start need not read a log whose meta file is clean.

// noEpoch is the leader epoch before StartEpoch or Follow.
const noEpoch = -1

// Partition is one replica's log of one partition. It appends, truncates and moves the log, and leaves the other work
// to its parts. It and its parts are safe for concurrent use.
type Partition struct {
	Reader         Reader
	Txns           Transactions
	ProducerExpiry ProducerExpiry
	Checkpoints    Checkpointer
	Retention      Retention
	Compactor      Compactor
	Eraser         Eraser
	Thinner        Thinner
	Integrity      Integrity

	store   *logStore  // the wal and the meta file, opened when first needed
	live    *liveState // the current state, shared with the parts
	ages    ageStore   // when batches were appended
	cursors cursorCache
	pins    pinSet
	unclean bool // set by Open only

	// restoreOwed says that the files beside the log are still those of a refused reset. store.upkeepMu guards it.
	restoreOwed bool

	// store.changeMu guards these fields.
	epoch    int32
	role     role
	unsynced int64           // records since the last requested sync, if the topic relaxes flush
	headers  []batch.Header  // scratch
	records  []wal.Record    // scratch
	staged   stagedProducers // scratch

	syncedEnd    atomic.Int64
	pendingSyncs pendingSyncs                   // guarded by live.mu
	onSynced     func(synced uint64, err error) // p.synced, bound once so that appends do not allocate
}

// newPartition connects the parts of an empty partition.
func newPartition(cfg Config) *Partition {
	live := new(liveState)
	store := newLogStore(cfg, live)
	live.state = store.newState(0)
	p := &Partition{store: store, live: live, ages: ageStore{dir: &store.dir}, pins: pinSet{live: live}, epoch: noEpoch}
	p.onSynced = p.synced

	checkpoints := &p.Checkpoints
	cursors := &p.cursors
	pins := &p.pins
	ages := &p.ages
	times := &segmentTimes{clock: cfg.Clock, fail: store.fail}
	p.Reader = Reader{store: store, live: live, cursors: cursors}
	p.Txns = Transactions{live: live}
	p.ProducerExpiry = ProducerExpiry{store: store, live: live, ages: ages, times: times, expireGuards: p.Txns.expireGuards}
	p.Checkpoints = Checkpointer{store: store, live: live, files: checkpointFiles{dir: &store.dir, newestEnd: noCheckpoint}}
	p.Retention = Retention{store: store, live: live, checkpoints: checkpoints, cursors: cursors, pins: pins, ages: ages, times: times}
	p.Compactor = Compactor{
		store: store, live: live, checkpoints: checkpoints, cursors: cursors, pins: pins, times: times, lastStable: p.Txns.LastStable,
	}
	p.Eraser = Eraser{store: store, live: live, checkpoints: checkpoints, cursors: cursors, pins: pins}
	p.Thinner = Thinner{store: store, live: live, checkpoints: checkpoints, cursors: cursors, pins: pins, lastStable: p.Txns.LastStable}
	p.Integrity = Integrity{store: store, live: live, checkpoints: checkpoints, ages: ages}
	return p
}

// Open opens the partition in cfg.Dir, or prepares to create it. It does not touch a log that was closed cleanly. Any
// other log is recovered, and replayed from the newest usable checkpoint on. Open fails with ErrTopicID, ErrCorrupt, or
// an error of the wal or the file system.
func Open(cfg Config) (*Partition, error) {
	if err := cfg.setDefaults(); err != nil {
		return nil, err
	}

	p := newPartition(cfg)
	if err := p.load(); err != nil {
		p.Abort()
		return nil, fmt.Errorf("partition %s: %w", cfg.Dir, err)
	}
	p.Compactor.CaughtUp()
	return p, nil
}

// load reads the meta file, and then the checkpoint or the log.
func (p *Partition) load() error {
	b, torn, err := readMetaFile(p.store.cfg.FS, p.store.cfg.Dir, p.store.cfg.TopicID)
	if errors.Is(err, fs.ErrNotExist) {
		// The meta file is created before the log, and removed after it.
		names, _ := p.store.cfg.FS.ReadDir(p.store.dir.path(logDir)) // a new partition has no such directory
		if slices.ContainsFunc(names, sweep.LogFile) {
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
	if m.topicID != p.store.cfg.TopicID {
		return fmt.Errorf("%w: %x, not %x", ErrTopicID, m.topicID, p.store.cfg.TopicID)
	}

	if m.dirty {
		// The last process may have died before the dirty mark was durable, and appends will not write the mark again.
		if err := p.store.resumeDirty(m, torn); err != nil {
			return err
		}
	}

	p.store.existedAtOpen = true
	p.store.meta = m
	p.store.dirExists = true
	p.unclean = m.dirty
	p.store.erased.Store(m.erased)
	if m.dirty {
		return p.recover()
	}

	st, err := p.Checkpoints.readState(stateFile)
	if err != nil || st == nil || st.end != m.end { // the checkpoint of the clean close is damaged or lost
		return p.recover()
	}
	p.Checkpoints.files.newestEnd = st.end
	p.adopt(st, m.logStart)
	return nil
}

// adopt makes st the state of the partition.
func (p *Partition) adopt(st *state, logStart int64) {
	st.raiseStart(logStart)
	p.live.mu.Lock()
	p.live.state = st
	p.live.mu.Unlock()
	p.live.logStart.Store(logStart)
	p.live.leo.Store(st.end)
	p.syncedEnd.Store(st.end)
}

// Configure replaces the settings.
func (p *Partition) Configure(s Settings) {
	p.store.settings.Store(&s)
	if l := p.store.log.Load(); l != nil {
		_ = l.SetSegmentBytes(p.store.segmentBytes(&s)) // this fails only on a closed log
	}
	if s.durable() {
		// Records that were appended while flush was relaxed count as synced, so they are synced now.
		_ = p.requestSync()
	}
}

// LogStart is the offset of the first record that can be read.
func (p *Partition) LogStart() int64 { return p.live.logStart.Load() }

// LEO is the log end offset: the offset of the next record.
func (p *Partition) LEO() int64 { return p.live.leo.Load() }

// SyncedEnd is the offset below which all records are synced to disk. If the topic relaxes flush
// (Settings.FlushMessages), it is the offset below which they would survive the end of the process.
func (p *Partition) SyncedEnd() int64 { return p.syncedEnd.Load() }

// Unclean reports whether the run before this one changed the log and did not close it.
func (p *Partition) Unclean() bool { return p.unclean }

// Size is the size of the log in bytes, 0 as long as it has not been opened.
func (p *Partition) Size() int64 {
	if l := p.store.log.Load(); l != nil {
		return l.Size()
	}
	return 0
}

// StoredSize is like Size, but opens the log if it has records.
func (p *Partition) StoredSize() int64 {
	if p.LEO() > p.LogStart() {
		_, _ = p.store.wal() // a log that cannot be opened has no size
	}
	return p.Size()
}

// Err returns why the partition takes no more appends, or nil.
func (p *Partition) Err() error { return p.store.failure() }

// Cold reports whether an append of size bytes would first wait for several syncs. That holds for the first append
// since the partition was created or closed cleanly. It also holds if the partition is packed in the journal that small
// partitions share, and the append makes it too large for that.
func (p *Partition) Cold(size int) bool {
	return !p.store.dirty.Load() || p.store.packed.Load().Outgrows(size)
}

// Warm creates or unpacks the files that an append of size bytes needs. If that fails, the append reports the failure.
func (p *Partition) Warm(size int) {
	p.store.changeMu.lock()
	defer p.store.changeMu.unlock()
	if p.store.usable() != nil {
		return
	}
	if _, err := p.store.prepareWrite(size); err != nil {
		_ = p.store.failUnlessExhausted(err)
	}
}

// Create gives the partition its files, which it otherwise gets with its first batch.
func (p *Partition) Create() error { return p.store.markDirty() }

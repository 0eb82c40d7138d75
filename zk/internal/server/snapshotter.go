package server

import (
	"io"
	"math"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/digest"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/snapshot"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// The log grows with every write, and snapshots let the server delete its old part. Only one goroutine at a time writes
// or removes snapshots. None is taken while the tree's digest differs from another server's, since a snapshot could
// make a wrong tree permanent.
//
// Normally a snapshot follows a number of writes (saveIfDue), and old files go after it or at intervals (purgeIfDue).
// The server also keeps a reserve of disk space. If it cannot refill that (refillReserve), the disk is full, and one
// new snapshot replaces the log and all older ones (compact).

// snapshotter decides when the server saves snapshots and removes old files. The loop owns it.
type snapshotter struct {
	*env
	disk    *diskWriter
	digests *digest.Checker
	fail    func(error) // stops the server

	busy         bool          // a goroutine is writing or removing snapshots
	appliedSince int           // entries applied since the last snapshot
	appliedBytes int           // the size of those entries
	purgeAt      time.Duration // the uptime at which the next purge is due

	refilling      bool  // a goroutine is refilling the disk's reserve
	refilledAt     int64 // Ledger.Spent when the last refill began
	compactDue     bool  // a compaction begins once compactZxid is applied
	compactZxid    zab.Zxid
	compactedAt    int64 // Ledger.Spent at the last compaction
	compactedBytes int64 // the size of the last compaction's snapshot; 0 before the first
}

// countEntry counts an applied entry of that size towards the next snapshot.
func (s *snapshotter) countEntry(bytes int) {
	s.appliedSince++
	s.appliedBytes += bytes
}

// pin pins this server's tree for a goroutine to read. If the reader finds the tree damaged, the server
// stops, because saving that tree would replace good data.
func (s *snapshotter) pin(members *zab.Membership) *snapshot.Handle {
	return snapshot.Take(s.tree.Load(), members, func(err error) { s.inbox.call(func() { s.fail(err) }) })
}

// saveIfDue starts a snapshot when enough has been applied since the last one.
func (s *snapshotter) saveIfDue() {
	tooEarly := func() bool { return s.appliedSince < s.cfg.SnapCount && s.appliedBytes < s.dueBytes() }
	if s.busy || s.digests.Disputed() || tooEarly() {
		return
	}
	s.busy = true
	s.appliedSince = 0
	s.appliedBytes = 0
	snap := s.pin(nil)
	s.goroutines.Go(func() { s.save(snap) })
}

// dueBytes returns how many bytes of writes make a snapshot due.
func (s *snapshotter) dueBytes() int {
	if !s.cfg.ShortHistory {
		return s.cfg.SnapBytes
	}
	return int(min(int64(s.cfg.SnapBytes), max(servercfg.ShortHistoryBytes, servercfg.ShortHistoryFactor*s.tree.Load().Stats().HeapBytes())))
}

// save is the goroutine that writes one snapshot beside the log.
func (s *snapshotter) save(snap *snapshot.Handle) {
	defer snap.Release() // in case writing never began
	z := snap.Zxid()
	began := time.Now()
	err := s.disk.store.Load().SaveSnapshot(z, func(w io.Writer) error { return snap.Stream(w) })
	s.stats.CountSnapshot(z, time.Since(began), err)
	if err == nil && s.cfg.PurgeInterval == 0 {
		err = s.disk.store.Load().Purge(s.cfg.SnapRetainCount)
	}
	s.inbox.push(event{kind: eventSnapshotted, zxid: z, err: err})
}

// purgeIfDue starts a goroutine that removes old snapshots, if a purge interval is set: first right after the
// start, since the process may not live for a whole interval.
func (s *snapshotter) purgeIfDue(now time.Duration) {
	if s.busy || s.cfg.PurgeInterval <= 0 || now < s.purgeAt {
		return
	}
	s.busy, s.purgeAt = true, now+min(s.cfg.PurgeInterval, math.MaxInt64-now) // excludes a snapshot meanwhile
	s.goroutines.Go(func() {
		if err := s.disk.store.Load().Purge(s.cfg.SnapRetainCount); err != nil {
			s.log.Error("old snapshots not removed", "err", err)
		}
		s.inbox.call(func() { s.busy = false })
	})
}

// refillReserve refills the disk's reserve after enough writes, and at each housekeeping while it is short. If the disk
// is too full for that, it begins a new log segment, and compacts once the older segments are applied.
func (s *snapshotter) refillReserve(housekeeping bool) {
	maySnapshot := !s.busy && !s.digests.Disputed()
	if s.compactDue && s.digests.Applied() >= s.compactZxid && maySnapshot {
		s.compact()
	}

	step := s.disk.reserves.LogReserveBytes() / 8 // an eighth of the log's reserve; a smaller change is not worth the I/O
	spent := s.disk.spaceLedger.Spent()           // the disk space that all entries applied so far may take
	bytes := snapshot.EstimateBytes(s.tree.Load())
	shrunk := housekeeping && s.compactedBytes-bytes >= step
	littleChanged := spent-s.refilledAt < step && !shrunk
	reserveShort := func() bool { return housekeeping && s.disk.reserves.ReserveShort() }
	if s.refilling || (littleChanged && !reserveShort()) {
		return
	}

	// Without purging, the operator has asked to keep all history.
	mayCompact := s.cfg.PurgeInterval >= 0 && !s.compactDue && !s.busy
	treeResized := max(bytes-s.compactedBytes, s.compactedBytes-bytes) >= step
	logGrown := spent-s.compactedAt >= step
	worthwhile := mayCompact && (s.compactedBytes == 0 || logGrown || treeResized)
	s.refilling = true
	s.refilledAt = spent
	s.goroutines.Go(func() {
		var last zab.Zxid
		if s.cfg.PurgeInterval >= 0 && s.disk.reserves.ReserveShort() {
			_ = s.disk.store.Load().FinishCompact() // the next write reports a log that has failed
		}
		nearlyFull := s.disk.reserves.Refill()
		due := nearlyFull && worthwhile
		if due {
			var err error
			last, err = s.disk.store.Load().Roll()
			due = err == nil // the next write reports a log that has failed
		}
		s.inbox.call(func() {
			s.refilling = false
			if due {
				s.compactDue = true
				s.compactZxid = last
				s.refillReserve(false)
			} else if shrunk && worthwhile { // the disk has space, so the next snapshot can wait
				s.compactedBytes = bytes
			}
		})
	})
}

// compact starts a goroutine that replaces the log and all older snapshots by a new snapshot.
func (s *snapshotter) compact() {
	s.compactDue, s.compactedAt, s.compactedBytes = false, s.disk.spaceLedger.Spent(), snapshot.EstimateBytes(s.tree.Load())
	s.busy = true
	s.appliedSince = 0
	s.appliedBytes = 0
	snap := s.pin(nil)
	s.goroutines.Go(func() {
		defer snap.Release() // in case writing never began
		z := snap.Zxid()
		began := time.Now()
		store := s.disk.store.Load()
		err := s.disk.reserves.Compact(func() error {
			err := store.SaveSnapshot(z, snap.Stream)
			s.stats.CountSnapshot(z, time.Since(began), err)
			if err != nil {
				return err
			}
			return store.Compact(z)
		})
		s.inbox.push(event{kind: eventSnapshotted, zxid: z, err: err})
	})
}

package server

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/zk/internal/diskhealth"
	"github.com/vivarium-go/vivarium/zk/internal/space"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A disk can stall, fail or fill up. The server must acknowledge nothing that is not durable, and must not hold up an
// ensemble that can continue without it.
//
// One goroutine performs the protocol's writes in order (writeDisk), and repeats a write that has failed
// (untilWritten). Messages that depend on a write are sent only after it (written). If the disk stalls while the other
// servers continue, the server disconnects its clients until the disk works again (checkDisk).

var errKilled = errors.New("zk: the server was killed")

// stallLimit is how long a write may take before the disk counts as stalled. The sessions of a server that steps aside
// expire one timeout later, which with a node's 6 s leaves its clients within 10 s.
const stallLimit = 2 * time.Second

// stallSaidEvery is the least time between two log lines about a stalled disk whose server keeps its role.
const stallSaidEvery = time.Minute

// writeBackoff is the pause before a failed write is repeated.
var writeBackoff = retry.Backoff{First: 20 * time.Millisecond, Max: time.Second}

// diskWrite is a durable write, and the messages to send once it is durable. Or it is a task, which needs the store to
// itself.
type diskWrite struct {
	write     *zab.Write
	afterSync []zab.Message
	keptAside bool // an earlier attempt has set aside what the write removes
	task      func()
}

// writeDisk is the goroutine that makes writes durable, one at a time, in the order in which the protocol wants them.
// It ends when its channel is closed.
func (s *Server) writeDisk() {
	for w := range s.disk {
		if w.task != nil {
			w.task()
			continue
		}
		began := time.Now()
		err := s.untilWritten(func() error { return s.persist(&w) })
		e := s.written(&w, time.Since(began), err)
		s.flushLinks(true, 0)
		s.inbox.push(e)
	}
}

// untilWritten repeats write until it succeeds, or cannot. To the protocol a full or failing disk is thus a stalled
// one: nothing is acknowledged, and the server steps aside only if the others go on.
func (s *Server) untilWritten(write func() error) error {
	for failures := 1; ; failures++ {
		err := write()
		if err == nil || !s.mayRepeat(err) {
			s.noteWrite(nil)
			return err
		}
		s.noteWrite(err)
		if retry.Sleep(s.ctx, writeBackoff.Delay(failures)) != nil {
			return err
		}
	}
}

// mayRepeat reports whether a failed write may succeed later.
func (s *Server) mayRepeat(err error) bool {
	return s.ctx.Err() == nil && !s.killed() && !txnlog.IsDamage(err) &&
		!errors.Is(err, tree.ErrDamaged) && !errors.Is(err, wal.ErrKeyOrder) && !errors.Is(err, wal.ErrTooLarge)
}

func (s *Server) killed() bool { return s.cfg.killed != nil && s.cfg.killed.Load() }

// noteWrite records the result of a write, and logs the first failure and the first success after it.
func (s *Server) noteWrite(err error) {
	switch changed := s.condition.SetFailure(err); {
	case changed && err != nil:
		_, why := s.condition.State()
		s.log.Error("the server acknowledges nothing until it can write again, and keeps trying", "why", why, "directory", s.directory())
	case changed && s.ctx.Err() == nil:
		s.log.Info("the server can write again")
	}
}

// await performs one of the rare writes that the loop has to wait for. If the write takes long, the watchdog
// disconnects clients and peers on the loop's behalf.
func (s *loop) await(write func() error) error {
	s.watchdog.Enter()
	defer s.watchdog.Leave()
	defer s.clock.step()
	return s.untilWritten(write)
}

// onLoopStuck sends away clients and peers while the loop waits for the disk.
func (s *Server) onLoopStuck() {
	if len(s.active.Load().Servers) > 1 {
		s.stepAside()
		for id := range *s.links.Load() {
			s.receivers.drop(id)
		}
	}
	s.condition.SetStalled(true) // last: checkDisk undoes all of this when it finds the mark
}

// stepAside disconnects the clients and refuses new ones. They move to other servers, or their sessions expire, since
// nobody tells the leader of them any more.
func (s *Server) stepAside() {
	if s.ctx.Err() != nil || s.aside.isOpen() {
		return
	}
	s.log.Warn("the server steps aside until its disk completes a write: it does not lead or vote, and sends its clients to the others", "directory", s.directory())
	s.pub.Lock() // nobody registers meanwhile
	s.aside.set(true)
	conns := s.clientList(nil)
	s.pub.Unlock()
	for _, c := range conns {
		if !c.readOnly {
			c.close(errAside)
		}
	}
}

// checkDisk publishes what the protocol knows of the disk, and steps aside or returns as it says.
func (s *loop) checkDisk() {
	stalled := s.peer.Stalled()
	changed := s.condition.SetStalled(stalled)
	switch {
	case stalled && s.peer.Aside():
		s.stepAside()
	case stalled:
		state, _ := s.condition.State()
		if now := time.Since(s.started); changed && state == diskhealth.Stalled && now >= s.stallSayAt {
			s.stallSayAt = now + stallSaidEvery
			s.log.Warn("the server's disk has stalled: writes wait for it", "for", stallLimit, "directory", s.directory())
		}
	case changed && s.aside.isOpen():
		s.aside.set(false)
		s.log.Info("the server's disk has completed a write: the server returns")
	}
}

// written ends a write: it queues the messages that waited for it, and returns the loop's event.
func (s *Server) written(w *diskWrite, took time.Duration, err error) event {
	s.stats.synced(w.write, took)
	if err == nil && s.killed() {
		err = errKilled // the write may have followed the cloning of the disk
	}
	if err != nil {
		err = fmt.Errorf("zk: write %v: %w", w.write.Kind, err)
	} else {
		for i := range w.afterSync { // acks and the like; a learner's catch-up data does not wait
			if l := s.link(w.afterSync[i].To); l != nil {
				l.sendZab(&w.afterSync[i])
			}
		}
	}
	return event{kind: eventPersisted, write: w.write.ID, err: err}
}

// persist makes one attempt at a write.
func (s *Server) persist(d *diskWrite) error {
	w, store := d.write, s.store.Load()
	switch w.Kind {
	case zab.WriteEntries:
		return store.Append(w.Entries)
	case zab.WriteAcceptedEpoch, zab.WriteCurrentEpoch:
		return store.SetEpochs(w.Epochs)
	}
	if !d.keptAside {
		if err := s.setAside(txnlog.Tail{After: w.Truncate, Gaps: gapsOf(w.Snapshot), Committed: w.Committed}); err != nil {
			return err
		}
		d.keptAside = true
	}
	if w.Kind == zab.WriteTruncate {
		return store.Truncate(w.Truncate)
	}
	snap := &snapshotHandle{snap: w.Snapshot.(*installedSnapshot).tree.Snapshot()}
	defer snap.release() // in case writing never began
	return store.InstallSnapshot(w.Truncate, snap.Zxid(), snap.writeTo)
}

// startDiskTask has the disk goroutine run task between two writes, and then the loop run done. There is one task at a
// time.
func (s *loop) startDiskTask(task func(), done func(*loop)) {
	s.taskRunning = true
	s.disk <- diskWrite{task: func() {
		task()
		s.inbox.push(event{kind: eventCall, call: func(s *loop) { s.taskRunning = false; done(s) }})
	}}
}

// snapshotIfDue starts a snapshot when enough has been applied since the last one. It does not while the tree's digest
// is disputed, because a snapshot would make a wrong tree permanent.
func (s *loop) snapshotIfDue() {
	tooEarly := func() bool { return s.appliedSince < s.cfg.SnapCount && s.appliedBytes < s.snapBytes() }
	if s.snapshotting || s.poll.disputed || tooEarly() {
		return
	}
	s.snapshotting, s.appliedSince, s.appliedBytes = true, 0, 0
	snap := s.newSnapshot(nil)
	s.goroutines.Go(func() { s.saveSnapshot(snap) })
}

// snapBytes returns how many bytes of writes make a snapshot due.
func (s *loop) snapBytes() int {
	if !s.cfg.shortHistory {
		return s.cfg.SnapBytes
	}
	return int(min(int64(s.cfg.SnapBytes), max(shortHistoryBytes, shortHistoryFactor*s.tree.Load().Stats().HeapBytes())))
}

// saveSnapshot is the goroutine that writes one snapshot beside the log.
func (s *Server) saveSnapshot(snap *snapshotHandle) {
	defer snap.release() // in case writing never began
	z := snap.Zxid()
	began := time.Now()
	err := s.store.Load().SaveSnapshot(z, func(w io.Writer) error { return snap.writeTo(w) })
	s.stats.saved(z, time.Since(began), err)
	if err == nil && s.cfg.PurgeInterval == 0 {
		err = s.store.Load().Purge(s.cfg.SnapRetainCount)
	}
	s.inbox.push(event{kind: eventSnapshotted, zxid: z, err: err})
}

// purgeIfDue starts a goroutine that removes old snapshots, if a purge interval is set: first right after the
// start, since the process may not live for a whole interval.
func (s *loop) purgeIfDue(now time.Duration) {
	if s.snapshotting || s.cfg.PurgeInterval <= 0 || now < s.purgeAt {
		return
	}
	s.snapshotting, s.purgeAt = true, now+min(s.cfg.PurgeInterval, math.MaxInt64-now) // excludes a snapshot meanwhile
	s.goroutines.Go(func() {
		if err := s.store.Load().Purge(s.cfg.SnapRetainCount); err != nil {
			s.log.Error("old snapshots not removed", "err", err)
		}
		s.inbox.push(event{kind: eventCall, call: func(s *loop) { s.snapshotting = false }})
	})
}

// onSnapshotted handles the end of a snapshot. A failed snapshot costs only disk space: the log stays complete, and the
// next snapshot is tried when it is due.
func (s *loop) onSnapshotted(e *event) {
	s.snapshotting = false
	if e.err != nil {
		s.log.Error("snapshot not saved", "zxid", e.zxid, "err", e.err)
		return
	}
	s.peer.Compact(e.zxid)
}

// readHistory starts a goroutine that reads the log for a learner that is further behind than the history in memory. A
// snapshot is better if the entries exceed both a peer's queue and half the tree's size. Fewer entries may be those
// written while a snapshot was sent, and another snapshot would take as long.
//
// The read may outlast the learner's wait. Its result then serves the learner's new session, or the log would be read
// again and again.
func (s *loop) readHistory(w zab.HistoryWanted) {
	if r := s.reading[w.To]; r != nil && r.Base == w.Base && slices.Equal(r.Tails, w.Tails) {
		r.Session = w.Session
		return
	}
	if s.reading == nil {
		s.reading = make(map[zab.ServerID]*zab.HistoryWanted)
	}
	r := &w
	s.reading[w.To] = r
	bytesMax := max(s.cfg.PeerQueueBytesMax, s.treeBytes()/2)
	lacks := w
	s.goroutines.Go(func() {
		from, entries, err := s.store.Load().Behind(&lacks, bytesMax)
		if err != nil {
			s.log.Warn("log not read for a learner, which gets a snapshot", "peer", lacks.To, "err", err)
		}
		s.inbox.push(event{kind: eventCall, call: func(s *loop) {
			if s.reading[r.To] == r {
				delete(s.reading, r.To)
			}
			if len(entries) > 0 {
				s.link(r.To).expect(bytesMax + s.peer.WindowBytes())
			}
			if d, ok := errors.AsType[*txnlog.Damage](err); ok {
				s.onDamage(d)
			}
			s.peer.HistoryRead(r.To, r.Session, from, entries)
		}})
	})
}

// refusalsEnd is how long no write must have been refused before the leader logs that there is space again.
const refusalsEnd = 10 * time.Second

// snapshotBytes returns about how large a snapshot would be.
func (s *Server) snapshotBytes() int64 {
	const perZnode, perSession = 80, 32
	st := s.tree.Load().Stats()
	return st.DataBytes + perZnode*st.Znodes + perSession*st.Sessions
}

// needOf returns a transaction's priority for disk space.
func (s *loop) needOf(txn *tree.Txn) space.Need {
	return space.NeedOf(txn, func(path string) bool {
		node, _ := s.tree.Load().Lookup(path)
		return node.Exists()
	})
}

// hasMemoryFor reports whether a transaction in an entry of that size keeps the tree within TreeBytesMax. Brokers may
// take an eighth more, also of a tree that was too large before.
func (s *loop) hasMemoryFor(txn *tree.Txn, size int) bool {
	const growthMax = 16 // for each byte of an entry
	limit, used := s.cfg.TreeBytesMax, s.tree.Load().Stats().HeapBytes()
	s.lead.treeBytes = cmp.Or(s.lead.treeBytes, used)
	if limit < 0 || used+growthMax*int64(size) <= limit {
		return true
	}
	growth := s.tree.Load().Growth(txn)
	if growth == 0 || used+growth <= limit {
		return true
	}
	if need := s.needOf(txn); need > space.Essential || (need == space.Essential && used+growth-limit/8 <= max(limit, s.lead.treeBytes)) {
		return true
	}
	if now := time.Since(s.started); now >= s.treeFullSayAt {
		s.treeFullSayAt = now + time.Minute
		s.log.Error("the znodes take all the memory that TreeBytesMax (treeBytesMax) allows: writes that add more are refused", "limit", limit, "bytes", used)
	}
	return false
}

// hasSpaceFor reports whether the leader may propose a transaction in an entry of that size.
func (s *loop) hasSpaceFor(txn *tree.Txn, size int) bool {
	need := s.needOf(txn)
	overdraft := need.Overdraft(s.keeper.Base(), s.snapshotBytes(), s.cfg.PurgeInterval >= 0)
	if overdraft == space.Unlimited {
		return true
	}
	voters, others := 0, []int64(nil)
	for _, spec := range s.active.Load().Servers {
		if spec.Observer {
			continue
		}
		voters++
		if spec.ID != s.cfg.ID && s.link(zab.ServerID(spec.ID)).isConnected() {
			others = append(others, spec.ID)
		}
	}
	now := time.Since(s.started)
	s.watchdog.Enter()
	budget := s.keeper.Budget()
	s.watchdog.Leave()
	if !s.ledger.Admits(size, overdraft, budget, voters, others) {
		if s.refusedAt == 0 {
			s.log.Error("the disks of a quorum are full: writes other than deletions are refused until there is free space")
		}
		s.refusedAt = now + 1
		return false
	}
	if need == space.Ordinary && s.refusedAt != 0 && now-s.refusedAt > refusalsEnd {
		s.refusedAt = 0
		s.log.Info("the disks have free space again")
	}
	return true
}

// logsRefusal reports whether a write that is refused for lack of space gets an entry, which fails. A server of an
// earlier release needs one to respond in order. And a compaction frees the log's last segment only when an entry
// follows it.
func (s *loop) logsRefusal(origin zab.ServerID) bool {
	if now := time.Since(s.started); s.cfg.PurgeInterval >= 0 && now >= s.logRefusalAt {
		s.logRefusalAt = now + time.Second
		return true
	}
	return origin != zab.ServerID(s.cfg.ID) && !s.ledger.Reports(int64(origin))
}

// keepSpace refills the reserves after enough writes, and at each housekeeping while they are short. It starts the
// compaction that refill has prepared.
func (s *loop) keepSpace(housekeeping bool) {
	maySnapshot := !s.snapshotting && !s.poll.disputed
	if s.compactDue && s.applied >= s.compactZxid && maySnapshot {
		s.compact()
	}

	step, spent, bytes := s.keeper.Base()/8, s.ledger.Spent(), s.snapshotBytes()
	shrunk := housekeeping && s.compactedBytes-bytes >= step
	littleChanged := spent-s.refilledAt < step && !shrunk
	reserveShort := func() bool { return housekeeping && s.keeper.Short() }
	if s.refilling || (littleChanged && !reserveShort()) {
		return
	}

	// Without purging, the operator has asked to keep all history.
	mayCompact := s.cfg.PurgeInterval >= 0 && !s.compactDue && !s.snapshotting
	worthwhile := mayCompact &&
		(s.compactedBytes == 0 || spent-s.compactedAt >= step || max(bytes-s.compactedBytes, s.compactedBytes-bytes) >= step)
	s.refilling, s.refilledAt = true, spent
	s.goroutines.Go(func() {
		var last zab.Zxid
		if s.cfg.PurgeInterval >= 0 && s.keeper.Short() {
			_ = s.store.Load().FinishCompact() // the next write reports a log that has failed
		}
		due := s.keeper.Refill() && worthwhile
		if due {
			var err error
			last, err = s.store.Load().Roll()
			due = err == nil // the next write reports a log that has failed
		}
		s.inbox.push(event{kind: eventCall, call: func(s *loop) {
			s.refilling = false
			if due {
				s.compactDue, s.compactZxid = true, last
				s.keepSpace(false)
			} else if shrunk && worthwhile { // the disk has space, so the next snapshot can wait
				s.compactedBytes = bytes
			}
		}})
	})
}

// compact starts a goroutine that replaces the log and all older snapshots by a new snapshot.
func (s *loop) compact() {
	s.compactDue, s.compactedAt, s.compactedBytes = false, s.ledger.Spent(), s.snapshotBytes()
	s.snapshotting, s.appliedSince, s.appliedBytes = true, 0, 0
	snap := s.newSnapshot(nil)
	s.goroutines.Go(func() {
		defer snap.release() // in case writing never began
		z, began, store := snap.Zxid(), time.Now(), s.store.Load()
		err := s.keeper.Compact(func() error {
			err := store.SaveSnapshot(z, snap.writeTo)
			s.stats.saved(z, time.Since(began), err)
			if err != nil {
				return err
			}
			return store.Compact(z)
		})
		s.inbox.push(event{kind: eventSnapshotted, zxid: z, err: err})
	})
}

package server

import (
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/diskhealth"
)

// A server whose disk has stalled must not hold up an ensemble that can continue without it. It then steps aside: it
// neither leads nor votes, and it disconnects its clients, until the disk completes a write.
//
// Package zab notices a stalled write of the disk goroutine, and decides whether the others can continue (checkDisk).
// The loop performs a few writes itself (writeBlocking). If one of those stalls, a watchdog acts for it (onLoopStuck).
//
// The loop is the goroutine that owns the server's state, and front is the part that serves the clients.

// stallLimit is how long a write may take before the disk counts as stalled. The sessions of a server that steps aside
// expire one timeout later. With the 6 s sessions of mq's nodes, the two together stay below 10 s.
const stallLimit = 2 * time.Second

// writeBlocking performs one of the rare writes that the loop has to wait for. If the write takes long, the watchdog
// disconnects clients and peers on the loop's behalf.
func (s *loop) writeBlocking(write func() error) error {
	s.disk.watchdog.Enter()
	defer s.disk.watchdog.Leave()
	defer s.cachedTime.invalidate()
	return s.disk.retryWrite(write)
}

// onLoopStuck disconnects clients and peers. The watchdog calls it while the loop is blocked on the disk.
func (s *Server) onLoopStuck() {
	if len(s.members.Active.Load().Servers) > 1 {
		s.front.stepAside()
		s.peers.DropIncoming()
	}
	s.disk.condition.SetStalled(true) // last: when checkDisk clears the flag, it undoes stepAside
}

// checkDisk records whether the disk has stalled. It makes the server step aside or return, as package zab decides.
func (s *loop) checkDisk() {
	stalled := s.zab.Stalled()
	changed := s.disk.condition.SetStalled(stalled)
	switch {
	case stalled && s.zab.Aside():
		s.front.stepAside()
	case stalled && changed:
		s.warnOfStall()
	case !stalled && changed && s.front.steppedAside.isSet():
		s.front.steppedAside.set(false)
		s.log.Info("the server's disk has completed a write: the server rejoins the ensemble")
	}
}

// warnOfStall logs a new stall, unless the disk is also full or failing.
func (s *loop) warnOfStall() {
	state, _ := s.disk.condition.State()
	if state == diskhealth.Stalled && s.stallWarnings.Due() {
		s.log.Warn("the server's disk has stalled: writes wait for it", "for", stallLimit, "directory", s.cfg.DataDir,
			"cure", diskCure)
	}
}

// startDiskTask has the disk goroutine run task between two writes, and then the loop run done. There is one task at a
// time.
func (s *loop) startDiskTask(task func(), done func(*loop)) {
	s.diskTaskRunning = true
	s.disk.queue <- diskWrite{task: func() {
		task()
		s.inbox.push(event{kind: eventCall, call: func(s *loop) {
			s.diskTaskRunning = false
			done(s)
		}})
	}}
}

// onSnapshotted handles the end of a snapshot. A failed snapshot costs only disk space: the log stays complete, and the
// next snapshot is tried when it is due.
func (s *loop) onSnapshotted(e *event) {
	s.snapshots.busy = false
	if e.err != nil {
		s.diskLog.Error("snapshot not saved", "zxid", e.zxid, "err", e.err, "cure", diskCure)
		return
	}
	s.zab.Compact(e.zxid)
}

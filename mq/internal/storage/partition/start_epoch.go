package partition

import "github.com/vivarium-go/vivarium/mq/internal/protocol/batch"

// Replicas compare their logs by the epoch of the last record, and deleting records must not change the outcome (R39).
// So a log keeps its "start epoch", that of the record before its start. Invariant: the start epoch comes from that
// record or from a leader, and is otherwise unknown.
//
// A replay finds the start epoch only while the record's batch is in the wal. Every checkpoint that reaches the log
// start has it too.

// startEpochUnsaved reports whether the start epoch is known, and no checkpoint reaches the log start. The caller holds
// upkeepMu.
func (cp *Checkpointer) startEpochUnsaved() bool {
	cp.live.mu.Lock()
	defer cp.live.mu.Unlock()
	start := cp.live.logStart.Load()
	return cp.files.newestEnd < start && cp.live.state.epochs.At(start-1) >= 0
}

// saveStartEpoch writes a checkpoint if none has the start epoch. It only logs a failure, since Checkpoint and Close
// try again. The caller holds upkeepMu and changeMu.
func (cp *Checkpointer) saveStartEpoch() {
	if !cp.startEpochUnsaved() {
		return
	}
	st := cp.live.state
	if err := cp.files.write(st.encode(), st.end); err != nil {
		cp.store.cfg.Logger.Warn("a checkpoint failed", "dir", cp.store.cfg.Dir, "err", err)
	}
}

// recoverStartEpoch takes the epoch before logStart from a checkpoint, unless the replay has found it. A checkpoint
// whose last batch is gone will do.
func (cp *Checkpointer) recoverStartEpoch(st *state, logStart int64) {
	if st.lastBatchOffset < 0 {
		cp.markChanged() // Close must replace such a checkpoint
	}
	for _, name := range []string{stateFile, oldStateFile} {
		if logStart == 0 || st.epochs.At(logStart-1) >= 0 {
			return
		}
		if c, _ := cp.files.read(name); c != nil && c.end >= logStart { // an unreadable file leaves the epoch unknown
			st.epochs = st.epochs.WithStartEpoch(c.epochs.At(logStart-1), logStart)
		}
	}
}

// dropRefutedStartEpoch forgets the start epoch of an empty follower if the first fetched batch refutes it. The
// follower has then deleted other records than its leader, which had no start epoch to compare. The wal is emptied too,
// since a replay would refuse the fetched batch after the last deleted one.
func (p *Partition) dropRefutedStartEpoch(epoch int32, records []byte) error {
	if !p.refutesStartEpoch(records) { // without upkeepMu, for which an append must not wait (R32)
		return nil
	}

	p.store.upkeepMu.lock()
	defer p.store.upkeepMu.unlock()
	p.store.changeMu.lock()
	defer p.store.changeMu.unlock()
	if err := p.checkRole("replicate", epoch, asFollower); err != nil || !p.refutesStartEpoch(records) {
		return err
	}
	return p.startAt(logOrigin{offset: p.LEO(), epoch: noEpoch, erased: p.store.meta.erased})
}

// refutesStartEpoch reports whether the log is empty, and records cannot follow its deleted ones: they have an epoch
// below the start epoch, or begin inside the last deleted batch.
func (p *Partition) refutesStartEpoch(records []byte) bool {
	end := p.LEO()
	if p.LogStart() < end {
		return false
	}
	h, err := batch.ParseHeader(records)
	if err != nil || h.NextOffset() <= end {
		return false
	}

	p.live.mu.Lock()
	defer p.live.mu.Unlock()
	overlaps := h.BaseOffset < end && p.live.state.lastBatchOffset >= 0
	return overlaps || h.LeaderEpoch < p.live.state.epochs.At(end-1)
}

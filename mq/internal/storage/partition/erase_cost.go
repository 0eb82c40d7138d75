package partition

// Deleting a few records can cause many writes. To erase their bytes, the Eraser copies the rest of their segment,
// keeps some stubs (batches without records) for each producer, and writes checkpoints. This file estimates that work.
// It also keeps small logs, which share one journal file, from rewriting each other (leaveJournalIfCostly).

// About how many bytes a deletion and its erasure write for each item that a log keeps track of.
const (
	costPerProducerBatch = 256 // up to two stubs, and its place in the checkpoints
	costPerIndexEntry    = 40  // of the time index or the aborted transactions, in the checkpoints
	costPerSegment       = 128 // in the manifests
)

// Cost estimates the net cost of deleting the records below offset: the bytes written minus the bytes freed, and at
// least 0. It reads no records.
func (er *Eraser) Cost(offset int64) int64 {
	l, err := er.store.wal()
	if err != nil {
		return 0 // the deletion reports the error
	}
	segments := l.Segments()
	cost := er.stateCost() + int64(len(segments))*costPerSegment

	start := er.live.logStart.Load()
	for i, s := range segments {
		first := max(int64(s.First), start)
		if first >= offset {
			break
		}
		end := er.live.leo.Load()
		if i+1 < len(segments) {
			end = int64(segments[i+1].First)
		}
		if end <= first {
			continue
		}

		// deleted and copied are fractions of the segment, whose records are taken to be equally large.
		deleted := float64(min(offset, end)-first) / float64(end-first)
		copied := 1 - deleted
		if int64(s.First) < start { // an earlier deletion may have left mostly stubs here, so expect no net gain
			deleted = min(deleted, copied) // so copied - deleted is at least 0
		}
		cost += int64(float64(s.Bytes) * (copied - deleted))
	}
	return max(cost, 0)
}

// Freed estimates how many bytes deleting and erasing the records below offset would free. It reads no records.
func (er *Eraser) Freed(offset int64) (bytes int64) {
	l, err := er.store.wal()
	if err != nil {
		return 0 // the deletion reports the error
	}
	segments := l.Segments()
	for len(segments) > 1 && int64(segments[1].First) <= offset {
		bytes += segments[0].Bytes
		segments = segments[1:]
	}
	if len(segments) == 0 {
		return bytes
	}

	// The records of the segment that has the offset are taken to be equally large.
	first, end := int64(segments[0].First), er.live.leo.Load()
	if len(segments) > 1 {
		end = int64(segments[1].First)
	}
	deleted := min(offset, end) - max(first, er.live.logStart.Load())
	if deleted <= 0 {
		return bytes
	}
	return bytes + int64(float64(segments[0].Bytes)*float64(deleted)/float64(end-first))
}

// stateCost returns the part of Cost that grows with the log's producers, time index and aborted transactions.
func (er *Eraser) stateCost() int64 {
	er.live.mu.Lock()
	defer er.live.mu.Unlock()

	st := er.live.state
	cost := int64(len(st.timeIndex)+len(st.txns.aborted)) * costPerIndexEntry
	for _, p := range st.producers {
		batches := max(p.batchCount, 1)
		if p.epoch > 0 { // the batches of earlier epochs leave stubs too
			batches = windowLen // the most batches that a log remembers of a producer
		}
		cost += int64(batches) * costPerProducerBatch
	}
	return cost
}

// leaveJournalIfCostly gives a small log its own files, if it shares the journal of package packfs and its erasures
// would rewrite much of the other logs there.
func (er *Eraser) leaveJournalIfCostly() error {
	er.store.changeMu.lock()
	defer er.store.changeMu.unlock()
	packed := er.store.packed.Load() // nil if the log has its own files; NoteErasure then returns false
	if err := er.store.usable(); err != nil {
		return err
	}
	costly := packed.NoteErasure()
	if !costly {
		return nil
	}
	if err := packed.Unpack(); err != nil {
		return er.store.failUnlessExhausted(err)
	}
	return nil
}

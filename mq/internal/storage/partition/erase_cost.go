package partition

// About how many bytes a deletion and its erasure write for each item that a log keeps track of.
const (
	costPerProducerBatch = 400 // up to two stubs, which are never freed, and its place in the checkpoints
	costPerIndexEntry    = 40  // of the time index or the aborted transactions, in the checkpoints
	costPerSegment       = 128 // in the manifests
)

// Cost estimates the writes that follow if the log start is raised to an offset. own is by how many bytes the writes to
// the log's own files exceed the deleted bytes. journal is the size of the journal that is rewritten if the log is
// packed; one such rewrite serves all logs in it. Cost reads no records.
func (er *Eraser) Cost(offset int64) (own, journal int64) {
	l, err := er.store.wal()
	if err != nil {
		return 0, 0 // the deletion reports the error
	}
	segments := l.Segments()
	own = er.stateCost() + int64(len(segments))*costPerSegment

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

		// The segment's records are taken to be equally large.
		deleted := float64(min(offset, end)-first) / float64(end-first)
		copied := 1 - deleted
		own += int64(float64(s.Bytes) * (copied - deleted))
	}
	return max(own, 0), er.store.packed.Load().JournalBytes()
}

// stateCost returns the part of Cost that depends on the size of the state.
func (er *Eraser) stateCost() int64 {
	er.live.mu.Lock()
	defer er.live.mu.Unlock()

	st := er.live.state
	cost := int64(len(st.timeIndex)+len(st.txns.aborted)) * costPerIndexEntry
	for _, p := range st.producers {
		cost += int64(max(p.batchCount, 1)) * costPerProducerBatch
	}
	return cost
}

package partition

// Most appends do not wait for their syncs. Each notes its log end in a queue and asks the wal for a sync, and the wal
// completes those requests in order. Invariant: SyncedEnd never covers a record that was appended after the request,
// even if a truncation has given it an earlier offset.

// pendingSyncs is the queue of the log ends for which syncs are under way. It reuses its memory.
type pendingSyncs struct {
	ends []int64
	head int
}

func (q *pendingSyncs) push(end int64) { q.ends = append(q.ends, end) }

func (q *pendingSyncs) pop() (end int64) {
	end = q.ends[q.head]
	q.head++
	if n := len(q.ends); q.head == n {
		q.ends = q.ends[:0]
		q.head = 0
	} else if q.head > 64 && q.head > n/2 { // mostly popped entries, and enough to be worth a copy
		q.ends = q.ends[:copy(q.ends, q.ends[q.head:])]
		q.head = 0
	}
	return end
}

// truncate lowers the pending ends to the end of a truncated log.
func (q *pendingSyncs) truncate(end int64) {
	for i := range q.ends {
		q.ends[i] = min(q.ends[i], end)
	}
}

// requestSync starts a background sync of everything that was appended so far.
func (p *Partition) requestSync() error {
	p.store.changeMu.lock()
	defer p.store.changeMu.unlock()
	l := p.store.log.Load()
	if l == nil || p.store.isClosed() { // the wal is opened only when it is first needed
		return nil
	}

	p.live.mu.Lock()
	p.pendingSyncs.push(p.live.leo.Load())
	p.live.mu.Unlock()
	l.SyncAsync(p.onSynced) // onSynced is p.synced, bound once to save allocations
	return nil
}

// synced is called by the wal when the oldest pending sync has ended.
func (p *Partition) synced(_ uint64, err error) {
	p.live.mu.Lock()
	end := p.pendingSyncs.pop()
	advanced := err == nil && end > p.syncedEnd.Load()
	if advanced {
		p.syncedEnd.Store(end)
	}
	p.live.mu.Unlock()

	if err != nil {
		_ = p.store.fail(err)
		return
	}
	if advanced && p.store.cfg.OnSynced != nil {
		p.store.cfg.OnSynced(end)
	}
}

// Flush syncs everything appended before the call (flush.ms).
func (p *Partition) Flush() error {
	l := p.store.log.Load()
	if l == nil {
		return p.store.usable()
	}
	if err := p.store.usable(); err != nil {
		return err
	}
	if err := l.Sync(); err != nil && !p.store.interrupted(err) { // a move to another directory syncs the log itself
		return p.store.fail(err)
	}
	return nil
}

// advanceRelaxed advances SyncedEnd to end without a sync, if the topic relaxes flush (flush.messages above 1). The
// records must still survive a kill of the process, which Kept reports. They would not just after a roll, until the
// wal's manifest lists the new segment. In that case the append has requested a sync, and synced advances SyncedEnd.
func (p *Partition) advanceRelaxed(s *Settings, end int64) {
	if l := p.store.log.Load(); s.durable() || (l != nil && !l.Kept()) {
		return
	}
	p.live.mu.Lock()
	end = min(end, p.live.leo.Load()) // a truncation may have come between
	advanced := end > p.syncedEnd.Load()
	if advanced {
		p.syncedEnd.Store(end)
	}
	p.live.mu.Unlock()
	if advanced && p.store.cfg.OnSynced != nil {
		p.store.cfg.OnSynced(end)
	}
}

package partition

// Appends do not wait for their syncs. Each notes its log end in a queue and asks the wal for a sync, and the wal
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
		q.ends, q.head = q.ends[:0], 0
	} else if q.head > 64 && q.head > n/2 {
		q.ends, q.head = q.ends[:copy(q.ends, q.ends[q.head:])], 0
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
	p.changeMu.lock()
	defer p.changeMu.unlock()
	l := p.log.Load()
	if l == nil || p.isClosed() {
		return nil
	}

	p.mu.Lock()
	p.mu.pending.push(p.leo.Load())
	p.mu.Unlock()
	l.SyncAsync(p.onSynced)
	return nil
}

// synced is called by the wal when the oldest pending sync has ended.
func (p *Partition) synced(_ uint64, err error) {
	p.mu.Lock()
	end := p.mu.pending.pop()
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

// countCached advances SyncedEnd to end, if the topic relaxes flush. It does nothing while the next process would not
// find the newest segment: the append has then asked the wal to call synced.
func (p *Partition) countCached(s *Settings, end int64) {
	if l := p.log.Load(); s.durable() || (l != nil && !l.Kept()) {
		return
	}
	p.mu.Lock()
	end = min(end, p.leo.Load()) // a truncation may have come between
	advanced := end > p.syncedEnd.Load()
	if advanced {
		p.syncedEnd.Store(end)
	}
	p.mu.Unlock()
	if advanced && p.cfg.OnSynced != nil {
		p.cfg.OnSynced(end)
	}
}

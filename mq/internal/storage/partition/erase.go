package partition

import (
	"errors"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/wal"
)

// eraseWaitMax keeps EraseWait within the range of a time.Duration.
const eraseWaitMax = 100 * 365 * 24 * time.Hour

// EraseWait returns how long dead bytes are left in one place, in the hope that appends and retention dispose of them.
// They may pass through three: the segment that holds the log start, the wal's spare file, and the journal of packed
// partitions.
func (s *Settings) EraseWait() time.Duration {
	return time.Duration(min(s.DeleteDelay/3, eraseWaitMax.Milliseconds())) * time.Millisecond
}

// erasure is what Erase remembers between calls. None of it is stored: after Open, whatever is dead is overdue.
type erasure struct {
	begun bool   // what Open found has been erased
	gen   uint64 // of the log, for the offsets that follow
	done  int64  // the segments have no records below this offset
	// The log start was at waiting at the time since. The records below it are the next to be erased.
	waiting int64
	since   time.Time
}

// discarded reports that records have left the log.
func (p *Partition) discarded() {
	if p.cfg.OnDiscard != nil {
		p.cfg.OnDiscard()
	}
}

// Erase takes the records that the log no longer has out of its files, once they have been there for
// Settings.EraseWait. The first call after Open does not wait. It reports whether something is left, for which the
// caller calls again soon; otherwise Config.OnDiscard tells when to.
//
// Appends and reads continue. After an error or a crash the log has the same records, epochs and producers.
func (p *Partition) Erase(budget packfs.Budget) (left bool, err error) {
	if !p.compacting.tryLock() {
		return true, nil
	}
	defer p.compacting.unlock()
	p.change.lock()
	p.mu.Lock()
	exists, start, gen := p.exists, p.logStart.Load(), p.mu.gen
	p.mu.Unlock()
	p.change.unlock()
	if err := p.usable(); err != nil {
		return false, err
	}
	if p.pinnedFrom() < start {
		return true, nil
	}
	e := &p.erasure
	if e.gen != gen {
		e.gen, e.done, e.waiting = gen, 0, min(e.waiting, start)
	}
	if exists {
		left, err = p.erase(start, budget)
	}
	switch {
	case errors.Is(err, wal.ErrPoisoned):
		return false, p.fail(err)
	case errors.Is(err, wal.ErrGone): // retention or a truncation came between
		return true, nil
	case err != nil:
		return true, err
	}
	e.begun = true
	return left, nil
}

// erase is Erase for a partition that has files.
func (p *Partition) erase(start int64, budget packfs.Budget) (left bool, err error) {
	if done, err := p.eraseUnopened(start, budget); done || err != nil {
		return false, err
	}
	l, err := p.wal()
	if err != nil {
		return true, err
	}
	e, wait := &p.erasure, time.Duration(0)
	if e.begun {
		wait = p.settings.Load().EraseWait()
	}
	first, ok := l.First()
	if left = ok && start > max(int64(first), e.done); left {
		if e.waiting <= max(int64(first), e.done) { // the records that waited have gone with their segment
			e.waiting, e.since = start, time.Now()
		}
		if time.Since(e.since) >= wait {
			var rewritten bool
			if rewritten, err = p.eraseHead(l, start, budget); err == nil {
				e.done, left = start, false
			}
			if rewritten {
				wait = 0 // the old segment has waited already
			}
		}
	}
	more, failed := l.Purge(wait)
	return left || more, errors.Join(err, failed)
}

// eraseUnopened purges a log that has not been used since a clean start, and leaves it closed. It reports whether that
// was all there is to do.
func (p *Partition) eraseUnopened(start int64, budget packfs.Budget) (done bool, err error) {
	p.opening.lock()
	defer p.opening.unlock()
	if p.log.Load() != nil {
		return false, nil
	}
	l, err := p.openLog(&p.cfg)
	if err != nil {
		return false, err
	}
	_, err = l.Purge(0)
	dead := false
	if err == nil {
		dead, err = p.hasDead(l, start, budget)
	}
	return !dead, errors.Join(err, l.Close())
}

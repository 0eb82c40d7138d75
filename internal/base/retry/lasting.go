package retry

import (
	"sync"
	"time"
)

const (
	// LastingAfter is how long work may be held up before that is reported. The report repeats in each lastingPeriod.
	LastingAfter  = 5 * time.Second
	lastingPeriod = time.Minute
)

// Lasting tells when an operation has been failing for long enough to be reported. The zero value has seen no failure,
// and the caller resets a Lasting to it after a success. A minute without failures also resets it.
type Lasting struct{ first, last, due time.Time }

// Failed records a failure. It returns how long the failures have lasted, and whether to report this one.
func (l *Lasting) Failed(now time.Time) (lasted time.Duration, report bool) {
	if l.first.IsZero() || now.Sub(l.last) > lastingPeriod {
		l.first = now
		l.due = now.Add(LastingAfter)
	}
	l.last = now
	report = !now.Before(l.due)
	if report {
		l.due = now.Add(lastingPeriod)
	}
	return now.Sub(l.first).Round(time.Second), report
}

// WhileWaiting is Lasting for a wait that blocks. It calls report on another goroutine after LastingAfter, and then
// once a minute, until stop is called. stop waits for a running report, and may be called again.
func WhileWaiting(report func(waited time.Duration)) (stop func()) {
	w := &wait{began: time.Now(), report: report}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.timer = time.AfterFunc(LastingAfter/2, w.fire)
	return w.stop
}

// wait is the state of WhileWaiting. It counts LastingAfter in two halves, so that a pause of the process, such as a
// breakpoint, does not cause a report.
type wait struct {
	began  time.Time
	report func(waited time.Duration)

	mu          sync.Mutex
	timer       *time.Timer
	pastHalfway bool
	stopped     bool
}

func (w *wait) fire() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stopped {
		return
	}
	if !w.pastHalfway {
		w.pastHalfway = true
		w.timer.Reset(LastingAfter / 2)
		return
	}

	w.report(time.Since(w.began).Round(time.Second))
	w.timer.Reset(lastingPeriod)
}

func (w *wait) stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stopped = true
	w.timer.Stop()
}

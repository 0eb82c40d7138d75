//go:build integration

package ordinary_test

import (
	"encoding/binary"
	"fmt"
	"strings"
	"sync"
	"text/tabwriter"
	"time"
)

// costs are the figures that a row can bound.
type costs struct {
	wait time.Duration // the longest time from the offer of a unit of work until it was done
	send time.Duration // the longest time for which a process took to accept a unit
	// For each unit of work, in sum over all processes:
	network, disk float64 // bytes
	syncs         float64
}

// figures are what a day has measured.
type figures struct {
	name string
	costs
	offered, done int
	unhealthy     time.Duration // for how long any process was
	firstSickness error
	warnings      warningCounts
	repeats       int   // how often a unit was done again
	stored        int64 // the bytes in the largest replica of a queue, at the end
}

func formatTable(all []*figures) string {
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "day\tunits\tdone\tlongest wait\tslowest send\tunhealthy\twarnings\tnetwork B\tdisk B\tsyncs\trepeats\tstored B")
	for _, f := range all {
		fmt.Fprintf(w, "%s\t%d\t%d %%\t%v\t%v\t%v\t%d\t%.0f\t%.0f\t%.2f\t%d\t%d\n", f.name, f.offered, 100*f.done/max(f.offered, 1),
			f.wait.Round(time.Millisecond), f.send.Round(time.Millisecond), f.unhealthy, f.warnings.total(),
			f.network, f.disk, f.syncs, f.repeats, f.stored)
	}
	_ = w.Flush() // a strings.Builder does not fail
	return text.String()
}

// unit is the value of a job or a record. It begins with the number of a unit of work, which is never 0.
type unit []byte

func (u unit) number() uint64 { return binary.BigEndian.Uint64(u) }

// ledger follows each unit of work from its offer until it is done.
type ledger struct {
	mu          sync.Mutex
	offered     int
	repeats     int
	pending     map[uint64]time.Time // when each was offered
	longestWait time.Duration
	slowestSend time.Duration
}

// newUnit offers a unit of work of at least 8 bytes.
func (l *ledger) newUnit(size int) unit {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.pending == nil {
		l.pending = map[uint64]time.Time{}
	}
	l.offered++
	u := make(unit, max(size, 8))
	binary.BigEndian.PutUint64(u, uint64(l.offered))
	l.pending[u.number()] = time.Now()
	return u
}

// done records that a unit is done. It ignores a value of zeros, which was never offered.
func (l *ledger) done(u unit) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if offeredAt, found := l.pending[u.number()]; found {
		l.longestWait = max(l.longestWait, time.Since(offeredAt))
		delete(l.pending, u.number())
	} else if u.number() != 0 {
		l.repeats++
	}
}

func (l *ledger) repeated() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.repeats
}

// sent records that a send has ended.
func (l *ledger) sent(began time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.slowestSend = max(l.slowestSend, time.Since(began))
}

func (l *ledger) allDone() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.pending) == 0
}

func (l *ledger) report(f *figures) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f.offered = l.offered
	f.done = l.offered - len(l.pending)
	f.wait = l.longestWait
	f.send = l.slowestSend
}

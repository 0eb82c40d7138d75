package txnsim

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/wal"
)

// world is everything that a seed simulates.
type world struct {
	e       *sim.Engine
	r       *rand.Rand
	flusher *wal.Flusher // the seed's own: it remembers every file system that it has seen
	parts   []*part
	offsets *part // the last of parts: that of __consumer_offsets
	groups  *groups
	coord   *coordinator
	former  *coordinator  // the one before
	state   []stateRecord // the log of __transaction_state, as far as it is replicated
	clients []*client
	txns    []*txnTruth
	fresh   int64 // the last producer id given
	calm    bool  // no more faults
	ending  bool  // no more transactions
	err     error
}

func (w *world) failf(format string, args ...any) {
	if w.err == nil {
		w.err = fmt.Errorf(format, args...)
		w.e.Tracef("FAILED: %v", w.err)
	}
}

func (w *world) must(err error) {
	if err != nil {
		w.failf("%v", err)
	}
}

// data are the partitions that producers send batches to.
func (w *world) data() []*part { return w.parts[:len(w.parts)-1] }

func (w *world) error() error { return w.err }

// now is the time in milliseconds.
func (w *world) now() int64 { return 1_000_000 + w.e.Now().Milliseconds() }

// id returns a producer id never used before.
func (w *world) id() int64 { w.fresh++; return w.fresh }

// deliver has a message arrive, if it does.
func (w *world) deliver(fn func()) {
	d := sim.Exp(w.r, 3*time.Millisecond)
	if !w.calm {
		if sim.Chance(w.r, 0.02) {
			w.e.Mark("lost")
			return
		}
		if sim.Chance(w.r, 0.05) {
			d += sim.Exp(w.r, 600*time.Millisecond)
		}
	}
	w.e.After(d, fn)
}

// patience is how long a response is waited for.
const patience = 250 * time.Millisecond

// call sends a request and calls done once: with the response, or false if it takes too long. The request may still
// arrive then, behind others that were sent later, unless it is prompt: as if it had been given up with its connection
// before anybody read it.
func call[T any](w *world, prompt bool, ask func(reply func(T)), done func(answer T, ok bool)) {
	over := false
	finish := func(answer T, ok bool) {
		if !over {
			over = true
			done(answer, ok)
		}
	}
	w.e.After(patience, func() {
		var none T
		finish(none, false)
	})
	w.deliver(func() {
		if over {
			if prompt {
				return
			}
			w.e.Mark("late")
		}
		ask(func(answer T) { w.deliver(func() { finish(answer, true) }) })
	})
}

// passes says that a request may succeed when it is sent again.
func passes(code kerr.Code) bool {
	switch code {
	case kerr.NotLeaderOrFollower, kerr.NotEnoughReplicas, kerr.NotCoordinator, kerr.CoordinatorNotAvailable, kerr.CoordinatorLoadInProgress, kerr.ConcurrentTransactions:
		return true
	}
	return false
}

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
	engine         *sim.Engine
	rng            *rand.Rand
	flusher        *wal.Flusher // the seed's own: it remembers every file system that it has seen
	parts          []*part
	offsets        *part // the last of parts: that of __consumer_offsets
	groups         *groups
	coord          *coordinator
	formerCoord    *coordinator  // the one before
	stateLog       []stateRecord // the log of __transaction_state, as far as it is replicated
	clients        []*client
	txns           []*txnTruth
	lastProducerID int64 // the last producer id given
	faultsEnded    bool  // no more faults
	ending         bool  // no more transactions
	err            error
}

func (w *world) failf(format string, args ...any) {
	if w.err == nil {
		w.err = fmt.Errorf(format, args...)
		w.engine.Tracef("FAILED: %v", w.err)
	}
}

func (w *world) must(err error) {
	if err != nil {
		w.failf("%v", err)
	}
}

// dataPartitions are the partitions that producers send batches to.
func (w *world) dataPartitions() []*part { return w.parts[:len(w.parts)-1] }

func (w *world) error() error { return w.err }

// now is the time in milliseconds.
func (w *world) now() int64 { return 1_000_000 + w.engine.Now().Milliseconds() }

// newProducerID returns a producer id never used before.
func (w *world) newProducerID() int64 { w.lastProducerID++; return w.lastProducerID }

// deliver has a message arrive, if it does.
func (w *world) deliver(fn func()) {
	d := sim.Exp(w.rng, 3*time.Millisecond)
	if !w.faultsEnded {
		if sim.Chance(w.rng, 0.02) {
			w.engine.Mark("lost")
			return
		}
		if sim.Chance(w.rng, 0.05) {
			d += sim.Exp(w.rng, 600*time.Millisecond)
		}
	}
	w.engine.After(d, fn)
}

// responseTimeout is how long a response is waited for.
const responseTimeout = 250 * time.Millisecond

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
	w.engine.After(responseTimeout, func() {
		var none T
		finish(none, false)
	})
	w.deliver(func() {
		if over {
			if prompt {
				return
			}
			w.engine.Mark("late")
		}
		ask(func(answer T) { w.deliver(func() { finish(answer, true) }) })
	})
}

// isRetriable says that a request may succeed when it is sent again.
func isRetriable(code kerr.Code) bool {
	switch code {
	case kerr.NotLeaderOrFollower, kerr.NotEnoughReplicas, kerr.NotCoordinator, kerr.CoordinatorNotAvailable, kerr.CoordinatorLoadInProgress, kerr.ConcurrentTransactions:
		return true
	}
	return false
}

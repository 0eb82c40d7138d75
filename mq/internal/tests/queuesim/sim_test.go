package queuesim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

const (
	faultPhase = 10 * time.Second
	healPhase  = 30 * time.Second
)

// TestSim runs seeds; see package sim for the flag -seeds.
func TestSim(t *testing.T) {
	seeds := "1-40"
	if sim.Sampled() {
		seeds = "1-10"
	}
	sim.Batch{
		Package: "./mq/internal/tests/queuesim", Name: "TestSim", Seeds: seeds, RequiredSeeds: 40, Run: run,
		Required: []string{
			"fenced", "write failed", "compacted", "change in a slot", "lock ran out", "renewed", "refused", "waited", "letter 2", "letter 3", "letter 4",
			"duplicate", "filtered", "behind its key", "round resumed", "moved", "clock set back", "batch id fenced", "batch id repeated", "lock inherited",
			"confirmed", "coalesced", "copy reclaimed", "copy exhausted",
			"requeued", "adopted", "staged aborted", "answered", "unheard", "dropped", "late answer",
			"thinned by key", "ids searched", "letter thinned", "slice moved",
			"thinned", "purged", "purge spared", "cancelled", "hidden", "replaced", "named and due",
			"suspect waited", "alone", "alone after a leader", "retired", "backlog",
			"worker crashed", "connection broke", "leader moved", "reclaimed", "last try", "suspect retried",
			"drained", "reclaimed in a drain", "job queue", "priorities", "in-flight limit", "credit",
			"for one member", "receiver config waits", "receiver config lapsed", "keys restored", "skewed", "swept",
		},
	}.Test(t)
}

// A leader locks a suspect whose wait is over, and is replaced before it has saved that. No second wait follows.
func TestUnsavedLockOfASuspect(t *testing.T) {
	require.NoError(t, run(sim.NewEngine(17987862580051)))
}

// One handler gets more than five periods' worth of jobs.
func TestOverloadedFleetFinishes(t *testing.T) {
	require.NoError(t, run(sim.NewEngine(17988176180086)))
}

// A transaction holds a message whose copy lands behind a later one. A new leader knows that message only by its copy.
func TestHeldMessageWhoseOriginalIsTrimmed(t *testing.T) {
	for _, seed := range []uint64{2244, 17991249010077} {
		require.NoError(t, run(sim.NewEngine(seed)))
	}
}

// With strict priorities, a leader moves away, and the last fetch from its broker is interrupted.
func TestSessionWithoutPartitionsHoldsUpNoPriority(t *testing.T) {
	require.NoError(t, run(sim.NewEngine(686)))
}

// TestMutants puts bugs in and demands that the simulator finds them. Without the flag it only checks that they still
// apply.
//
//	go test ./mq/internal/tests/queuesim -run TestMutants -v -mutants all
func TestMutants(t *testing.T) {
	sim.Mutants{Dir: "../..", Tests: "TestRule.*|TestTurnsSim", Seeds: "1-200"}.Test(t)
}

type world struct {
	engine      *sim.Engine
	rng         *rand.Rand
	faultsEnded bool
	queues      []*queue
	fleet       *fleet // may be nil
	err         error
}

func run(e *sim.Engine) error {
	if err := runCoalescing(e, share.KeyTurns{}); err != nil {
		return err
	}

	w := &world{engine: e, rng: e.Rand("world")}
	var faults []sim.Fault
	var finals []func()
	if sim.Chance(w.rng, 0.2) { // these have fewer ways to go wrong
		h := newRelays(w)
		u := newPurges(w)
		finals, faults = []func(){h.final, u.final, newSharedLetters(w).final}, []sim.Fault{
			faultOf("purged leader", time.Second, u.elect), faultOf("purged store", time.Second, u.store.failOver),
			faultOf("hub", time.Second/2, h.move), faultOf("connection", time.Second, h.disconnect),
		}
	} else {
		q, d, r := newQueue(w), newDelays(w), newRegistry(w)
		finals, faults = []func(){q.final, d.final, newThinning(q, d).final, r.final}, []sim.Fault{
			faultOf("coordinator", 3*time.Second, r.move),
			faultOf("leader", time.Second, q.elect), faultOf("store", time.Second, q.store.failOver), faultOf("compaction", time.Second, q.store.compact),
			faultOf("mover", time.Second, d.load), faultOf("clock", 2*time.Second, d.stepClock),
		}
	}
	if rng := e.Rand("fleet"); sim.Chance(rng, 0.5) {
		w.fleet = newFleet(w, rng, drawFleetConfig(e, rng))
		w.fleet.startLoadAndFaults()
		finals = append(finals, w.fleet.final)
	}
	nemesis := sim.NewNemesis(e, faultPhase, 60, faults)
	check := func() error { return w.err }
	if err := e.RunUntil(faultPhase, check); err != nil {
		return err
	}
	nemesis.Stop()
	w.faultsEnded = true
	// Last tries are fetched one at a time, so a slow receiver can need several periods for its backlog.
	for end := faultPhase + healPhase; end == faultPhase+healPhase || (end <= w.healEnd() && w.busy()); end += healPhase {
		if err := e.RunUntil(end, check); err != nil {
			return err
		}
	}
	for _, final := range finals {
		final()
	}
	return w.err
}

func faultOf(name string, mean time.Duration, do func()) sim.Fault {
	return sim.Fault{Name: name, Mean: mean, Do: func(*rand.Rand) bool { do(); return true }}
}

// healEnd is when all work must be done. A fleet may have a single handler, which runs the jobs one after another.
func (w *world) healEnd() time.Duration {
	end := faultPhase + 5*healPhase
	if w.fleet == nil {
		return end
	}

	work := time.Duration(0)
	for _, j := range w.fleet.jobs {
		work += j.takes
	}
	return max(end, faultPhase+2*healPhase+work)
}

func (w *world) busy() bool {
	return slices.ContainsFunc(w.queues, (*queue).busy) || (w.fleet != nil && w.fleet.busy())
}

func (w *world) now() int64 { return 1e9 + w.engine.Now().Milliseconds() }

func (w *world) assert(ok bool, format string, args ...any) {
	if !ok && w.err == nil {
		w.err = fmt.Errorf(format, args...)
	}
}

// drawFault is true now and then, until the world is calm.
func (w *world) drawFault(p float64) bool { return !w.faultsEnded && sim.Chance(w.rng, p) }

func (w *world) every(mean time.Duration, fn func()) {
	w.engine.After(sim.Exp(w.rng, mean), func() {
		fn()
		w.every(mean, fn)
	})
}

// deliverUnreliably runs fn soon, late, twice or never.
func (w *world) deliverUnreliably(fn func()) {
	if !w.drawFault(0.03) {
		w.engine.After(sim.Exp(w.rng, 2*time.Millisecond), fn)
	}
	if w.drawFault(0.03) {
		w.engine.After(sim.Exp(w.rng, 500*time.Millisecond), fn)
	}
}

// topic is a partition's log by offset. An offset without Raw has no record.
type topic []share.Record

func (t *topic) add(timestamp int64, key, value []byte, headers ...string) {
	var list []batch.RecordHeader
	for i := 0; i < len(headers); i += 2 {
		list = append(list, batch.RecordHeader{Key: headers[i], Value: []byte(headers[i+1])})
	}
	var b batch.Builder
	_ = b.Append(timestamp, key, value, list)
	h, whole, _, _ := batch.Cut(b.Build(batch.Spec{BaseOffset: int64(len(*t))}))
	r := batch.NewReader(h, batch.Section(whole))
	r.Next()
	*t = append(*t, share.Record{Record: r.Record(), Raw: batch.Section(whole), Batch: len(*t) / 4})
}

// page is of any length; nil at the end.
func (t topic) page(r *rand.Rand, from int64) *share.Page {
	if from >= int64(len(t)) {
		return nil
	}
	g := &share.Page{From: from, To: min(from+1+r.Int64N(12), int64(len(t)))}
	for _, rec := range t[from:g.To] {
		if rec.Raw != nil {
			g.Records = append(g.Records, rec)
		}
	}
	return g
}

// producers is what a partition remembers of idempotent producers that send one batch in each epoch.
type producers map[int64]lastBatch

type lastBatch struct {
	epoch   int16
	records int
}

// send offers the partition a batch, and calls appended if it is new there. The batch or its response may be lost or
// late.
func (p producers) send(w *world, spec batch.Spec, records int, appended func()) delay.Outcome {
	arrive := func() delay.Outcome {
		switch last, known := p[spec.ProducerID]; {
		case !known || last.epoch < spec.ProducerEpoch:
			p[spec.ProducerID] = lastBatch{spec.ProducerEpoch, records}
			appended()
		case last.epoch > spec.ProducerEpoch:
			w.engine.Mark("batch id fenced")
			return delay.Fenced
		default:
			w.assert(last.records == records, "a batch id has %d records, and then %d", last.records, records)
			w.engine.Mark("batch id repeated")
		}
		return delay.Arrived
	}
	if !w.drawFault(0.05) {
		return arrive()
	}
	if w.drawFault(0.6) {
		w.deliverUnreliably(func() { arrive() })
	}
	return delay.Unknown
}

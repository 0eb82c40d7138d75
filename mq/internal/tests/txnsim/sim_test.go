package txnsim

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/wal"
)

const (
	faultPhase = 12 * time.Second
	healPhase  = 6 * time.Second
)

// TestSim runs seeds: transactions under faults, then healed; see package sim for the flag -seeds.
func TestSim(t *testing.T) {
	seeds := "1-40"
	if sim.Sampled() {
		seeds = "1-10"
	}
	sim.Batch{
		Package: "./mq/internal/tests/txnsim", Name: "TestSim", Seeds: seeds, RequiredSeeds: 40,
		Required: []string{
			"committed", "aborted", "late", "coordinator moved", "truncated", "compacted", "impatient", "zombie", "marker again", "former coordinator asked", "unstable offset",
			"timed out", "copied anew",
		},
		Run: run,
	}.Test(t)
}

// TestMutants puts known bugs back and demands that the simulator finds them. Without the flag it only checks that they
// still apply.
//
//	go test ./mq/internal/tests/txnsim -run TestMutants -v -mutants all
func TestMutants(t *testing.T) {
	sim.Mutants{Dir: "../..", Seeds: "1-1000"}.Test(t)
}

// run is one seed.
func run(e *sim.Engine) error {
	w := &world{engine: e, rng: e.Rand("world"), flusher: wal.NewFlusher(1)}
	defer w.flusher.Close()
	defer func() {
		for _, p := range w.parts {
			p.close()
		}
	}()
	for n := range 2 + w.rng.IntN(2) {
		w.parts = append(w.parts, w.newPart(int32(n)))
	}
	w.offsets = w.newPart(int32(len(w.parts)))
	w.parts = append(w.parts, w.offsets)
	w.loadGroups()
	w.replaceCoordinator()
	for _, p := range w.dataPartitions() {
		w.every(e.Rand(fmt.Sprint("reader", p.n)), 30*time.Millisecond, func(r *rand.Rand) { p.reader.read(p.leader(), p.hw, 200+r.IntN(5000)) })
	}
	for _, p := range w.parts {
		p.run()
		w.every(e.Rand(fmt.Sprint("compaction", p.n)), 300*time.Millisecond, func(r *rand.Rand) { p.compact(r.IntN(2)) })
	}
	for i := range 3 {
		w.spawn(fmt.Sprint("producer", i), sim.Chance(w.rng, 0.5))
	}
	nem := sim.NewNemesis(e, faultPhase, 30, w.faults())
	if err := e.RunUntil(faultPhase, w.error); err != nil {
		return err
	}
	nem.Stop()
	w.faultsEnded = true
	if err := e.RunUntil(faultPhase+healPhase/3, w.error); err != nil {
		return err
	}
	w.ending = true
	if err := e.RunUntil(faultPhase+healPhase, w.error); err != nil {
		return err
	}
	w.final()
	w.finalOffsets()
	e.Count("transactions", uint64(len(w.txns)))
	return w.err
}

// every does something now and then.
func (w *world) every(r *rand.Rand, mean time.Duration, fn func(*rand.Rand)) {
	w.engine.After(sim.Exp(r, mean), func() {
		fn(r)
		w.every(r, mean, fn)
	})
}

func (w *world) faults() []sim.Fault {
	some := func(r *rand.Rand) *part { return w.parts[r.IntN(len(w.parts))] }
	return []sim.Fault{
		{Name: "elect", Mean: time.Second, Do: func(r *rand.Rand) bool { return some(r).elect() }},
		{Name: "restart", Mean: 2 * time.Second, Do: func(r *rand.Rand) bool { some(r).restart(r.IntN(2)); return true }},
		{Name: "lag", Mean: 3 * time.Second, Do: func(r *rand.Rand) bool { some(r).followerOutOfSync = true; return true }},
		{Name: "clock", Mean: 2 * time.Second, Do: func(r *rand.Rand) bool {
			// The date of this coordinator steps, and stays wrong. The next one has the right date.
			lead := []int64{-3_600_000, -2000, 0, 2000, 3_600_000}[r.IntN(5)]
			w.coord.machine.SetCalendar(fsm.Calendar{DateLead: lead, SafeLead: lead})
			return true
		}},
		{Name: "away", Mean: 5 * time.Second, Do: func(r *rand.Rand) bool {
			p := some(r)
			p.followerOutOfSync, p.followerAwayUntil = true, w.engine.Now()+sim.Exp(r, 4*time.Second)
			return true
		}},
		{Name: "coordinator", Mean: 2 * time.Second, Do: func(*rand.Rand) bool { w.replaceCoordinator(); return true }},
		{Name: "zombie", Mean: 2 * time.Second, Do: func(r *rand.Rand) bool {
			c := w.clients[r.IntN(len(w.clients))]
			if !c.dead {
				w.engine.Mark("zombie")
			}
			w.spawn(c.id, c.bumpsEpoch)
			return true
		}},
	}
}

package groupsim

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
)

const (
	faultPhase = 30 * time.Second
	healPhase  = 20 * time.Second
)

// TestSim runs seeds: a group under faults, then healed, then deleted; see package sim for the flag -seeds.
func TestSim(t *testing.T) {
	seeds := "1-100"
	if sim.Sampled() {
		seeds = "1-15"
	}
	sim.Batch{
		Package: "./mq/internal/tests/groupsim", Name: "TestSim", Seeds: seeds, RequiredSeeds: 100, Run: run,
		Required: []string{"upgraded", "upgraded in a rebalance", "downgraded", "write failed", "compacted", "commit refused", "partitions lost", "clock.ahead", "clock.behind"},
	}.Test(t)
}

// TestMutants puts known bugs back and demands that the simulator finds them. Without the flag it only checks that they
// still apply.
//
//	go test ./mq/internal/tests/groupsim -run TestMutants -v -mutants all
func TestMutants(t *testing.T) {
	sim.Mutants{Dir: "../..", Seeds: "1-3000"}.Test(t)
}

// run is one seed.
func run(e *sim.Engine) error {
	w := newWorld(e)
	for range 2 + w.rng.IntN(3) {
		w.spawn("")
	}
	nem := sim.NewNemesis(e, faultPhase, 0, w.faults())
	for _, phase := range []struct {
		lasts time.Duration
		then  func()
	}{
		{faultPhase, func() { nem.Stop(); w.faultsEnded = true }},
		{healPhase, w.checkSettled},
		{healPhase, func() { w.request(func(t fsm.Token) { w.coordinator.Delete(w.now(), t, name) }, func(any) {}) }},
		{time.Second, w.checkDeleted},
	} {
		if err := e.RunUntil(e.Now()+phase.lasts, func() error { return w.err }); err != nil {
			return err
		}
		phase.then()
	}
	return w.err
}

func (w *world) faults() []sim.Fault {
	do := func(fn func()) func(*rand.Rand) bool { return func(*rand.Rand) bool { fn(); return true } }
	some := func() *client { return w.clients[w.rng.IntN(len(w.clients))] }
	changes := []sim.Fault{
		{Name: "other protocol", Mean: 4 * time.Second, Always: true, Do: do(func() { w.spawnKIP848 = !w.spawnKIP848 })},
		{Name: "replace", Mean: 700 * time.Millisecond, Always: true, Do: do(func() { w.clients[0].retiring = true })},
		{Name: "more partitions", Mean: 8 * time.Second, Do: do(w.addPartition)},
	}
	if w.faultFree {
		return changes
	}
	return append(changes,
		sim.Fault{Name: "coordinator", Mean: 2 * time.Second, Do: do(w.replaceCoordinator)},
		sim.Fault{Name: "crash", Mean: 6 * time.Second, Do: do(func() { some().end() })},
		sim.Fault{Name: "stall", Mean: 4 * time.Second, Do: do(func() { some().nextStall = time.Duration(w.rng.Int64N(int64(3 * sessionTimeout))) })},
	)
}

// checkSettled checks the healed group, and has its members leave.
func (w *world) checkSettled() {
	for p := range w.topic.partitions {
		if !slices.ContainsFunc(w.clients, func(c *client) bool { return c.consumes(p) }) {
			w.failf("partition %d has no consumer", p)
		}
	}
	want := "classic"
	for _, c := range w.clients {
		c.retiring = true
		if c.usesKIP848 {
			want = "consumer"
		}
	}
	if l := w.coordinator.List(); len(l) != 1 || l[0].Type != want || l[0].State != "Stable" {
		w.failf("the groups are %v, want a stable %s one", l, want)
	}
	w.ending = true
}

// checkDeleted checks that nothing is left of the group.
func (w *world) checkDeleted() {
	w.compact()
	if len(w.log) > 0 {
		w.failf("%d records outlive the group, such as %q", len(w.log), w.log[0].Key)
	}
}

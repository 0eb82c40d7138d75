package queuesim

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// These tests run one real receiver without faults, and check how it divides its handlers.

// calmFleet has one worker, and all its partitions on one broker.
func calmFleet(seed uint64, cfg fleetConfig) *fleet {
	e := sim.NewEngine(seed)
	cfg.workers = 1
	f := newFleet(&world{engine: e, faultsEnded: true}, e.Rand("fleet"), cfg)
	for _, p := range f.partitions {
		p.leader = 0
	}
	return f
}

func (f *fleet) runFor(t *testing.T, d time.Duration) {
	require.NoError(t, f.engine.RunUntil(f.engine.Now()+d, func() error { return f.err }), "seed %d", f.engine.Seed())
}

// New jobs finish in about twice their own time, and each retry comes again within two rounds at half speed. Before the
// new jobs come, the retries have had the handlers to themselves.
func TestRuleEveryDeliverableJobsWaitIsBounded(t *testing.T) {
	const failing, healthy = 12, 100
	for seed := range uint64(12) {
		handlers := 1 + int(seed%3)
		f := calmFleet(seed, fleetConfig{receiver: handlersConfig(handlers), priorities: 1, partitions: 1 + int(seed%2)})
		failTakes := 250 * time.Millisecond << f.rng.IntN(4)
		okTakes := 250 * time.Millisecond << f.rng.IntN(4)
		round := failing * failTakes / time.Duration(handlers)
		slack := 3 * max(failTakes, okTakes)

		var retries []*fleetJob
		for range failing {
			j := f.partitions[0].addJob(failTakes)
			j.failures = math.MaxInt
			j.backoff = 1
			retries = append(retries, j)
		}
		f.every(100*time.Millisecond, func() {
			for _, j := range retries {
				f.assert(f.now()-j.available < (4*round+slack).Milliseconds(), "the retry of %v starves", j)
			}
		})
		f.runFor(t, 5*round)

		for range healthy {
			f.partitions[len(f.partitions)-1].addJob(okTakes)
		}
		last := f.jobs[len(f.jobs)-1]
		ownTime := healthy * okTakes / time.Duration(handlers)
		f.runFor(t, ownTime*7/4)
		require.Nil(t, last.doneBy, "seed %d: retries get too little time", seed)
		f.runFor(t, ownTime/2+slack)
		require.NotNil(t, last.doneBy, "seed %d: new jobs get too little time", seed)
	}
}

func TestRuleOneLongDeliveryOfEachHandlerPaysAnyDebt(t *testing.T) {
	const handlers = 8
	for _, retriesLead := range []bool{false, true} {
		var b share.Balance
		b.Running(handlers)
		b.Add(true, 0) // begins to measure
		for range 100 {
			b.Charge(retriesLead, 0, share.ChargeMax)
		}
		for range handlers {
			require.NotEqual(t, share.InTurn, b.Preference())
			b.Charge(!retriesLead, 0, 10*share.ChargeMax)
		}
		require.Equal(t, share.InTurn, b.Preference())
	}
}

// All three priorities have a backlog. Each leaves every ninth turn to the lower ones, unless priorities are strict.
func TestRulePrioritiesTakeTurns(t *testing.T) {
	const turns = 5 * 81
	for _, takes := range []time.Duration{time.Millisecond, 200 * time.Millisecond} {
		for strict, want := range map[bool][]int{false: {5, 40, 360}, true: {0, 0, turns}} {
			cfg := fleetConfig{receiver: handlersConfig(4), priorities: 3, partitions: 1}
			cfg.receiver.StrictPriorities = strict
			f := calmFleet(1, cfg)
			for _, p := range f.partitions {
				for range 2 * turns {
					p.addJob(takes)
				}
			}

			got := make([]int, cfg.priorities)
			started := 0
			f.onStart = func(j *fleetJob) {
				if started < turns {
					got[j.key.Index]++
				}
				started++
			}
			f.runFor(t, 30*time.Second)
			require.Equal(t, want, got, "jobs of %v, strict: %v", takes, strict)
		}
	}
}

func TestRuleARequeuedRecordGoesBeforeRetries(t *testing.T) {
	b := newBench(share.Settings{}, share.State{Next: 2, Recall: 2, Runs: []share.Run{{}, {First: 1, Last: 1, Count: 1, Due: 5}}})
	b.add(2, "")
	b.fetch(share.Relaying, 1)
	b.p.Acknowledge(10, 1, []share.Ack{{Verdicts: []int8{share.Release}}})
	b.accept()
	got, _ := b.fetch(share.Relaying, 1)
	require.Equal(t, []int64{0}, got)
}

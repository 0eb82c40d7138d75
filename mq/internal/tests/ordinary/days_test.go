//go:build integration

// Package ordinary_test runs steady loads under everyday conditions, in virtual time, and reports what each costs.
// With -v it prints the figures as one table. Compare it before and after a change to timing, buffering or
// scheduling.
package ordinary_test

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
)

// row is one load under one condition. Every row requires that:
//   - all its work is done, and none is repeated unless the condition explains that;
//   - the processes stay healthy outside their restarts;
//   - they log only the warnings that the load or the condition names;
//   - every replica deletes its finished jobs.
type row struct {
	load      func() load // makes a new one, since a load may have state
	condition condition
	// atMost has the one or two figures that the row exists for, at about three times what is measured. The others are
	// zero, and not checked.
	atMost costs
}

var rows = []row{
	{shortJobs, oneProcess, costs{syncs: 4.5, wait: 30 * time.Millisecond}},
	{shortJobs, distantMachines, costs{send: 40 * time.Millisecond, network: 9000}},
	{shortJobs, slowSyncs, costs{send: 450 * time.Millisecond}},
	{shortJobs, rollingDeploy, costs{wait: 300 * time.Millisecond}},
	{shortJobs, fullStop, costs{wait: 30 * time.Second}},
	{shortJobs, lateBrokers, costs{wait: 15 * time.Second}},
	{longJobs, rollingDeploy, costs{wait: time.Minute}},
	{editedDocuments, rollingDeploy, costs{wait: 4 * time.Minute}},
	{jobsBesideSlowFailures, oneProcess, costs{wait: 3 * time.Minute}},

	{aTrickleOfJobs, rareStalls, costs{send: 10 * time.Second}},

	{fiftyQueues, oneProcess, costs{syncs: 11}},
	{fiftyQueues, distantMachines, costs{send: 30 * usualDisk.perSync}},
	{fiftyQueues, rollingDeploy, costs{send: 75 * usualDisk.perSync}},

	{aDozenBusyQueues, oneFewOpsVolume, costs{send: 100 * time.Millisecond}},
	{thirtyBusyPartitions, fewOpsVolumes, costs{send: 150 * time.Millisecond}},

	{eventsWithASlowGroup, oneProcess, costs{network: 14_000, wait: 10 * time.Millisecond}},
	{eventsWithASlowGroup, threeReplicas, costs{network: 24_000}},
	{anHourOfEventsAndJobs, inMemory, costs{wait: 10 * time.Millisecond}},

	{bulkImport, smallVolumes, costs{wait: 18 * time.Second, disk: 450_000}},
	{bulkImport, inOrderVolumes, costs{wait: 18 * time.Second}},
	{relaxedBurst, oneSmallVolume, costs{wait: 100 * time.Millisecond}},

	{deposits, slowSyncs, costs{wait: 3 * time.Second, syncs: 75}},
	{deposits, rollingDeploy, costs{wait: 4 * time.Second}},

	{leaderCacheAndLimiter, rollingDeploy, costs{wait: 500 * time.Millisecond}},
	{overloadedLimiter, rollingDeploy, costs{syncs: 3.5}},
}

func TestOrdinaryDays(t *testing.T) {
	results := make([]*figures, len(rows))
	t.Cleanup(func() {
		t.Log("\n" + formatTable(slices.DeleteFunc(results, func(f *figures) bool { return f == nil })))
	})

	for i, r := range rows {
		work := r.load()
		t.Run(fmt.Sprintf("%s, %s", work.name, r.condition.name), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				f := runDay(t, work, r.condition)
				results[i] = &f

				for message, count := range f.warnings {
					if allowed := work.warnings.allowance(message) + r.condition.warnings.allowance(message); count > allowed {
						t.Errorf("logged %d times, and the bound is %d: %s", count, allowed, message)
					}
				}
				require.Positive(t, f.offered)
				require.Equal(t, f.offered, f.done, "the work that was done")
				require.LessOrEqual(t, f.repeats, r.condition.repeatsMax, "the work that was done again")
				requireAtMost(t, "the bytes that a replica still stores of finished jobs", f.stored, storedBytesMax)
				require.Zero(t, f.unhealthy, "the time for which a process was unhealthy; at first: %v", f.firstSickness)
				requireAtMost(t, "the longest wait", f.wait, r.atMost.wait)
				requireAtMost(t, "the slowest send", f.send, r.atMost.send)
				requireAtMost(t, "network bytes for each unit of work", f.network, r.atMost.network)
				requireAtMost(t, "disk bytes for each unit of work", f.disk, r.atMost.disk)
				requireAtMost(t, "syncs for each unit of work", f.syncs, r.atMost.syncs)
			})
		})
	}
}

// TestMutants plants regressions that the rows must find. Without the flag it only checks that they still apply.
//
//	go test -tags integration ./mq/internal/tests/ordinary -run TestMutants -v -mutants all
func TestMutants(t *testing.T) {
	sim.Mutants{Dir: "../../..", Tests: "TestOrdinaryDays"}.Test(t)
}

// requireAtMost checks a figure, unless its bound is zero.
func requireAtMost[T cmp.Ordered](t *testing.T, what string, got, bound T) {
	t.Helper()
	var unbounded T
	if bound != unbounded && got > bound {
		t.Fatalf("%s: %v, and the bound is %v", what, got, bound)
	}
}

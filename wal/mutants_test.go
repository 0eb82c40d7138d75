package wal

import (
	"testing"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
)

// TestMutants plants known bugs and requires that the tests find them.
//
//	go test ./wal -run TestMutants -v -mutants all
func TestMutants(t *testing.T) {
	sim.Mutants{
		Tests: "Test(Scenarios|DamagedIndexes|RandomCrashes|ErrorWalk|BitFlips|CrashEverywhere|KilledThenCrash|SpaceComesBack|SalvageTakesNoPayloadForARecord|FailedSync.*|Redo.*)",
		Args:  []string{"-test.short"},
	}.Test(t)
}

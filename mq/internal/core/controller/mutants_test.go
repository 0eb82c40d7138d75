package controller

import (
	"testing"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
)

// TestMutants breaks rules whose occasions are too rare for package mqsim, and demands that a test notices. Without
// the flag it only checks that the mutants still apply.
//
//	go test ./mq/internal/core/controller -run TestMutants -v -mutants all
func TestMutants(t *testing.T) {
	sim.Mutants{Dir: ".", Tests: "TestScripts|TestOneRace.*"}.Test(t)
}

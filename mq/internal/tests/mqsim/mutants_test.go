package mqsim

import (
	"testing"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
)

// TestMutants puts known bugs back into the state machines and demands that the simulator finds them. Without the flag
// it only checks that they still apply.
//
//	go test ./mq/internal/tests/mqsim -run TestMutants -v -mutants all
func TestMutants(t *testing.T) {
	const tests = "TestDeletionBehind.*|TestLongDead|TestMoveBesideAnOutage|TestRejected|TestScripts|TestSharedStall|TestSickness|" +
		"TestSimOf.*"
	sim.Mutants{Dir: "../..", Tests: tests, Seeds: "1-2000"}.Test(t)
}

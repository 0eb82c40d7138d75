package replicastate

import (
	"testing"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
)

// TestMutants has the bugs whose situations the simulator mqsim reaches too rarely.
func TestMutants(t *testing.T) {
	sim.Mutants{Dir: ".", Tests: "Test(FetchAround|EmptyLog|RankedEpoch|OverruledReplica|OnlyAnUnclean|Winner|DeletionAwaits).*"}.Test(t)
}

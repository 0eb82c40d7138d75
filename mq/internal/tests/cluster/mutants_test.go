//go:build integration

package cluster

import (
	"testing"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
)

// TestMutants breaks the rules of compaction and failover that no core decides, and demands that a test notices.
// Without the flag it only checks that the mutants still apply.
//
//	go test -tags integration ./mq/internal/tests/cluster -run TestMutants -v -mutants all
func TestMutants(t *testing.T) {
	sim.Mutants{Dir: ".", Tests: "Test(JoiningTransactions|OffsetsAreCompacted|OnlyRefusalsRaiseSuspicions|SharedStallEnds)"}.Test(t)
}

//go:build integration

package cluster

import (
	"flag"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
)

var alwaysShare = flag.Bool("shared-syncs", false, "the brokers of nearly all tests sync through their redo logs, not only those of some seeds")

// aboutOwnFiles are the tests that count the syncs of a partition's own segment, or expect what follows from a change
// to its files alone. With a redo log they would damage both copies of a record, or the replay would undo the damage.
var aboutOwnFiles = []string{
	"TestBrokerConfigsOfFlushing", "TestRecordsAreSyncedInTime", "TestRepairKeepsWhatExceedsTheSetAsideLimit", "TestLaterFormatIsNoDamage",
	"TestOnlyCopyServesWhatIsWhole", "TestRepairKeepsWhatTheLeaderLacks", "TestScrubGoesOnAfterARestart",
}

// shareSyncsBySeed has the brokers of two seeds in four sync through their redo logs, which they otherwise do not in
// memory.
func shareSyncsBySeed(t *testing.T, cfg *localcluster.Config) {
	test, _, _ := strings.Cut(t.Name(), "/")
	byFlag := *alwaysShare && !slices.Contains(aboutOwnFiles, test)
	bySeed := cfg.Seed%4 == 1 || cfg.Seed%4 == 2
	if !byFlag && !bySeed {
		return
	}
	all := map[string]string{"log.shared.syncs": "always"}
	maps.Copy(all, cfg.Broker.Properties)
	cfg.Broker.Properties = all
}

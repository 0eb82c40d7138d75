package faults

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// build is one version's programs.
type build struct {
	vivarium, broker string
}

// upgradeStory is told to the programs of a release and to those of today.
type upgradeStory struct {
	name string
	long bool // not told with -short
	run  func(t *testing.T, old, now build)
}

// TestUpgrade has clusters of a release go on as clusters of what is here, a process
// at a time and all at once, under load: clients keep their sessions, and what was
// acknowledged is there.
func TestUpgrade(t *testing.T) {
	list, err := os.ReadFile(harness.Root + "/.ci/releases.txt")
	require.NoError(t, err)
	releases := strings.Fields(string(list))
	now := buildPrograms(t, harness.Root)
	for _, commit := range releases {
		t.Run(commit[:7], func(t *testing.T) {
			if commit != releases[0] && testing.Short() {
				t.Skip("the first release is the one that differs most")
			}
			old := buildPrograms(t, harness.CheckOut(t, commit))
			for _, s := range slices.Concat(upgradeEnsembleStories, upgradeBrokerStories, upgradeProcessStories) {
				t.Run(s.name, func(t *testing.T) {
					if s.long && testing.Short() {
						t.Skip("takes a while")
					}
					t.Parallel() // they wait for sessions to end, mostly
					s.run(t, old, now)
				})
			}
		})
	}
}

// buildPrograms builds those of the module whose root is given.
func buildPrograms(t *testing.T, root string) build {
	t.Helper()
	broker, err := filepath.Abs("testdata/upgrade/broker/main.go")
	require.NoError(t, err)
	return build{vivarium: harness.BuildCommand(t, root), broker: harness.Build(t, root, "broker", broker)}
}

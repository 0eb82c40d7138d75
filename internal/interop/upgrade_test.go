package interop

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// releases are the commits that users may have running. Clusters of each are
// upgraded to what is here.
var releases = []string{
	"d40ad9c14c2b37cf3efe7bd43e3b49e0cc7df098",
	"3e8eee3a82367205f8085cb9321824b81e1b1f07",
	"93ff1dd22e3cee5b9a5e3231aba22e58432642f5",
	"9b918ced98a8ee6330100b7149ffeb2d9d33864d",
	"e6da48dbeda04da02f966cb287a871881a664dea",
}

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
	now := buildPrograms(t, filepath.Join("..", ".."))
	for _, commit := range releases {
		t.Run(commit[:7], func(t *testing.T) {
			if commit != releases[0] && testing.Short() {
				t.Skip("the first release is the one that differs most")
			}
			old := buildPrograms(t, checkOut(t, commit))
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

// checkOut returns a directory with the files of a commit of this repository. Where
// they cannot be had, as in a shallow clone, the test is skipped.
func checkOut(t *testing.T, commit string) string {
	t.Helper()
	dir := t.TempDir()
	git := func(args ...string) (string, error) {
		cmd := exec.Command("git", args...)
		cmd.Env = append(os.Environ(), "GIT_INDEX_FILE="+filepath.Join(t.TempDir(), "index")) // the user's stays as it is
		out, err := cmd.CombinedOutput()
		return strings.TrimSpace(string(out)), err
	}
	repository, err := git("rev-parse", "--absolute-git-dir")
	if err != nil {
		t.Skipf("no history to take %s from: %v: %s", commit, err, repository)
	}
	if out, err := git("cat-file", "-e", commit+"^{commit}"); err != nil {
		t.Skipf("%s is not in this clone: %v: %s", commit, err, out)
	}
	out, err := git("-C", dir, "--git-dir", repository, "--work-tree", dir, "checkout", commit, "--", ".")
	require.NoError(t, err, out)
	return dir
}

// buildPrograms builds those of the module whose root is given.
func buildPrograms(t *testing.T, root string) build {
	t.Helper()
	dir := t.TempDir()
	b := build{vivarium: filepath.Join(dir, "vivarium"), broker: filepath.Join(dir, "broker")}
	broker, err := filepath.Abs("testdata/upgrade/broker/main.go")
	require.NoError(t, err)
	for program, source := range map[string]string{b.vivarium: "./examples/vivarium", b.broker: broker} {
		cmd := exec.Command("go", "build", "-trimpath", "-buildvcs=false", "-o", program, source) // trimmed, the next run finds it in the cache
		cmd.Dir = root
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	return b
}

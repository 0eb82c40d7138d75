package harness

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Root is the root of the repository, relative to the folder of a test package.
const Root = "../../.."

// Build builds a program of the module in root, which is Root or a result of CheckOut, and returns the path of a copy
// that belongs to the test. source is a package or a file, and name the program's name. flags are for go
// build.
//
// The original stays in the user's cache, where go build finds it up to date and does not link it again for each test.
func Build(t testing.TB, root, name, source string, flags ...string) string {
	t.Helper()
	version := "current"
	if root != Root {
		version = filepath.Base(root)
	}
	defer lockCache(t, "build-"+version+"-"+name)()
	cached := filepath.Join(cacheDir(t), "programs", version, name)
	args := slices.Concat([]string{"build", "-trimpath", "-buildvcs=false", "-o", cached}, flags, []string{source})
	build := Command(root, "go", args...)
	build.Env = append(build.Environ(), "GOWORK=off") // no workspace lists the checkout of a release
	out, err := build.CombinedOutput()
	require.NoError(t, err, "%s", out)
	// Not written by this process: a child that another test forks meanwhile would inherit the open file, and running
	// the copy would fail with ETXTBSY.
	program := filepath.Join(t.TempDir(), name)
	out, err = exec.Command("cp", cached, program).CombinedOutput()
	require.NoError(t, err, "%s", out)
	return program
}

// BuildCommand builds the command vivarium of the module in root.
func BuildCommand(t testing.TB, root string) string {
	t.Helper()
	return Build(t, root, "vivarium", "./examples/vivarium")
}

// LinkScripts builds our program and returns a directory with links to it.
func LinkScripts(t *testing.T) string {
	program := BuildCommand(t, Root)
	dir := filepath.Dir(program)
	out, err := exec.Command(program, "links", dir).CombinedOutput()
	require.NoError(t, err, "%s", out)
	return dir
}

// CheckOut returns a directory with the files of a commit of this repository. Where
// they cannot be had, as in a shallow clone, the test is skipped.
func CheckOut(t *testing.T, commit string) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), commit[:7]) // Build names the cached programs after it
	require.NoError(t, os.Mkdir(dir, 0o700))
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

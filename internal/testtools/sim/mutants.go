package sim

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

var mutantsFlag = flag.String("mutants", "", "mutants to build and test: all, or names separated by commas")

// Mutants introduces known bugs and demands that the package's tests find them. Without the flag -mutants it only
// checks that every mutant still applies.
//
// The first line of a file testdata/mutants/NAME.mutant describes the bug. Any number of patches follow: a line
// "--- file", the lines to replace, a line "+++", and their replacement. The lines must occur exactly once in the file.
type Mutants struct {
	// Dir is the directory that the patches' file names are relative to, as seen from the test's package.
	Dir string
	// Tests is a regular expression for tests that find a mutant by failing. They run before the simulation, which
	// can take thousands of seeds to reach a situation that a script sets up directly.
	Tests string
	// Seeds is the range, "first-last", within which TestSim must find a mutant that Tests did not.
	Seeds string
	// Args are further flags for the test binary.
	Args []string
}

// Test runs the mutants that the flag -mutants names, and fails t for each that no test finds.
func (m Mutants) Test(t *testing.T) {
	t.Helper()
	files, err := filepath.Glob("testdata/mutants/*.mutant")
	if err != nil || len(files) == 0 {
		t.Fatalf("no mutants: %v", err)
	}
	for _, file := range files {
		name := strings.TrimSuffix(filepath.Base(file), ".mutant")
		t.Run(name, func(t *testing.T) {
			title, sources, err := m.apply(file)
			if err != nil {
				t.Fatalf("%s: %v", file, err)
			}
			if *mutantsFlag == "all" || slices.Contains(strings.Split(*mutantsFlag, ","), name) {
				t.Logf("found by %s: %s", m.find(t, build(t, sources)), title)
			}
		})
	}
}

// apply returns a mutant's description and the patched text of the files that it changes.
func (m Mutants) apply(file string) (title string, sources map[string]string, err error) {
	b, err := os.ReadFile(file)
	if err != nil {
		return "", nil, err
	}

	title, rest, _ := strings.Cut(string(b), "\n")
	sources = make(map[string]string)
	blocks := strings.Split("\n"+rest, "\n--- ")[1:]
	if len(blocks) == 0 {
		return "", nil, fmt.Errorf("it changes nothing")
	}

	for _, block := range blocks {
		name, change, _ := strings.Cut(block, "\n")
		before, after, ok := strings.Cut(change, "+++")
		if !ok {
			return "", nil, fmt.Errorf("no +++ for %s", name)
		}
		before = strings.TrimRight(before, "\n")

		name = filepath.Join(m.Dir, name)
		src, ok := sources[name]
		if !ok {
			b, err := os.ReadFile(name)
			if err != nil {
				return "", nil, err
			}
			src = string(b)
		}

		if n := strings.Count(src, before); n != 1 {
			return "", nil, fmt.Errorf("its lines are %d times in %s, not once:\n%s", n, name, before)
		}
		sources[name] = strings.Replace(src, before, strings.Trim(after, "\n"), 1)
	}
	return title, sources, nil
}

// build compiles the package's tests with the patched sources and returns the path of the binary.
func build(t *testing.T, sources map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	overlay := struct{ Replace map[string]string }{make(map[string]string)}
	for name, src := range sources {
		abs, err := filepath.Abs(name)
		if err != nil {
			t.Fatal(err)
		}
		overlay.Replace[abs] = filepath.Join(dir, strconv.Itoa(len(overlay.Replace))+".go")
		writeFile(t, overlay.Replace[abs], []byte(src))
	}

	b, err := json.Marshal(overlay)
	if err != nil {
		t.Fatal(err)
	}
	list := filepath.Join(dir, "overlay.json")
	binary := filepath.Join(dir, "mutant.exe")
	writeFile(t, list, b)

	cmd := exec.CommandContext(t.Context(), "go", "test", "-c", "-tags=integration", "-vet=off", "-overlay", list, "-o", binary, ".")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("the mutant does not build: %v\n%s", err, out)
	}
	return binary
}

var (
	seedFailed = regexp.MustCompile(`(?m)seed (\d+): (.*)$`)
	testFailed = regexp.MustCompile(`(?m)^--- FAIL: (\S+)`)
)

// find runs a mutant's test binary and returns the test or the seed that found the bug.
func (m Mutants) find(t *testing.T, binary string) string {
	t.Helper()
	var out []byte
	fails := func(tests string, flags ...string) bool {
		flags = append(flags, "-test.failfast", "-test.timeout=10m", "-test.run=^("+tests+")$")
		cmd := exec.CommandContext(t.Context(), binary, append(flags, m.Args...)...)
		cmd.Env = append(os.Environ(), wholeSweeps+"=1")
		var err error
		out, err = cmd.CombinedOutput()
		return err != nil
	}

	if m.Tests != "" && fails(m.Tests) {
		if found := testFailed.FindSubmatch(out); found != nil {
			return string(found[1])
		}
	}
	if m.Seeds != "" && fails("TestSim", "-seeds", m.Seeds) {
		if found := seedFailed.FindSubmatch(out); found != nil {
			return fmt.Sprintf("seed %s (%s)", found[1], found[2])
		}
	}
	t.Fatalf("the mutant survives tests %q and seeds %q, or does not run:\n%.4000s", m.Tests, m.Seeds, out)
	return ""
}

func writeFile(t *testing.T, name string, b []byte) {
	t.Helper()
	if err := os.WriteFile(name, b, 0o600); err != nil {
		t.Fatal(err)
	}
}

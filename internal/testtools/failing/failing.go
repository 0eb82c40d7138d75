// Package failing runs a test that is meant to fail, in a process of its own.
package failing

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

// childVariable is set in the environment of that process.
const childVariable = "VIVARIUM_FAILING_TEST"

// Output reruns the calling test in a child process, in which Output calls body and then ends the test. In the parent
// it returns the child's verbose output. It fails the test if the child has passed, has panicked or has had a data
// race.
func Output(t *testing.T, body func()) string {
	t.Helper()
	if os.Getenv(childVariable) != "" {
		body()
		t.SkipNow()
	}

	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.timeout=10m", "-test.run="+pattern)
	child.Env = append(os.Environ(), childVariable+"=1")
	output, err := child.CombinedOutput()
	if child.ProcessState.ExitCode() != 1 || strings.Contains(string(output), "DATA RACE") {
		t.Fatalf("want a test that fails in an orderly way, got the error %v and this output:\n%s", err, output)
	}
	return string(output)
}

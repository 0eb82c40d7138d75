package testheap

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"
)

// childVariable is the environment variable that tells a child process which test it runs under the cap.
const childVariable = "VIVARIUM_CAPPED_TEST"

// Capped runs body in a child process, whose memory the system lets grow by bytesMax. A child that needs more dies, and
// t fails. Garbage counts too, so choose about twice the memory that body keeps reachable.
//
// The child runs t from its start, so the call should be the test's only statement, outside any synctest bubble. Under
// the race detector, and on systems other than Linux, body runs in this process without a cap.
func Capped(t *testing.T, bytesMax int, body func(t *testing.T)) {
	t.Helper()
	switch {
	case !canCap:
		t.Log("this build cannot cap its memory")
		body(t)
	case isChild(t):
		if err := capGrowth(bytesMax); err != nil {
			t.Fatalf("cannot cap the memory: %v", err)
		}
		body(t)
	default:
		output, err := runChild(t)
		if err != nil {
			t.Fatalf("under a cap of %d MiB: %v\n%.8000s", bytesMax>>20, err, output)
		}
		t.Logf("under a cap of %d MiB:\n%s", bytesMax>>20, output)
	}
}

func isChild(t *testing.T) bool { return os.Getenv(childVariable) == t.Name() }

// runChild runs t in a child process, and returns its output. The error is nil only if t has passed there.
func runChild(t *testing.T) (string, error) {
	program, err := os.Executable()
	if err != nil {
		return "", err
	}

	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"
	args := []string{program, "-test.v", "-test.run=" + pattern, fmt.Sprint("-test.short=", testing.Short())}
	if deadline, ok := t.Deadline(); ok { // the child must time out first, or it would outlive this process
		args = append(args, fmt.Sprint("-test.timeout=", time.Until(deadline)*9/10))
	}

	// With cgo, the whole stack of each thread counts towards the cap. So the child gets few threads and small stacks.
	child := exec.Command("sh", append([]string{"-c", `ulimit -s 1024 && exec "$0" "$@"`}, args...)...)
	child.Env = append(os.Environ(), childVariable+"="+t.Name(), "GOMAXPROCS=2")
	// On a busy machine a concurrent collector can fall behind, and garbage would then reach the cap.
	child.Env = append(child.Env, "GODEBUG=gcstoptheworld=2")
	output, err := child.CombinedOutput()
	if err != nil {
		return string(output), err
	}
	if !strings.Contains(string(output), "--- PASS: "+t.Name()+" ") {
		return string(output), errors.New("the child process has not run the test")
	}
	return string(output), nil
}

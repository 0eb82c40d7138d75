package harness

import (
	"context"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// Repeat runs one method, written as "package.Class#method", in a new JVM each time. It returns how many runs failed.
func (u *JUnit) Repeat(t *testing.T, method string, runs int) (failures int) {
	t.Helper()
	for range runs {
		if !u.passes(t, method) {
			failures++
		}
	}
	return failures
}

func (u *JUnit) passes(t *testing.T, method string) bool {
	t.Helper()
	dir := t.TempDir()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	// The exit status says no more than the report, which also shows that a test ran.
	out, _ := exec.CommandContext(ctx, "java", "-XX:TieredStopAtLevel=1", "-Dserver="+u.Server, "-Dserver.log="+filepath.Join(dir, "log"),
		"-cp", u.Classpath, "org.junit.platform.console.ConsoleLauncher", "execute", "--details=none", "--reports-dir="+dir,
		"--select-method="+method).CombinedOutput()

	_, failed := junitReport(t, dir, out)
	for name, why := range failed {
		t.Logf("%s: %.500s", name, why)
	}
	return len(failed) == 0
}

// Package platform skips tests that cannot work on this operating system. It has no state and no goroutines.
package platform

import (
	"runtime"
	"testing"
)

// PathsInProperties is the reason for skipping a test that writes a temporary path into a properties file.
const PathsInProperties = "the test writes paths into a properties file, where a backslash is an escape"

// SkipOnWindows skips the test on Windows, with the reason.
func SkipOnWindows(t testing.TB, reason string) {
	t.Helper()
	if runtime.GOOS == "windows" {
		t.Skip("on Windows: " + reason)
	}
}

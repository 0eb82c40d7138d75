// Package platform adapts tests to the operating system. It has no state and no goroutines.
package platform

import (
	"runtime"
	"strings"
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

// EscapePaths doubles the backslashes of Windows' paths in the text of a properties file, which has no other escapes.
func EscapePaths(text string) string { return strings.ReplaceAll(text, `\`, `\\`) }

//go:build unix

package maven

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestJars replaces java and mvn with scripts. A failed fetch is retried, and a successful one is not repeated.
func TestJars(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"PATH", "HOME", "XDG_CACHE_HOME"} {
		t.Setenv(name, dir)
	}
	install := func(name, script string) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script), 0o700))
	}
	fetch := func() error {
		_, err := Jars(t.Context(), "kafka", KafkaPOM("4.4.0"))
		return err
	}
	require.ErrorIs(t, fetch(), ErrUnavailable)
	install("java", "")
	require.ErrorIs(t, fetch(), ErrUnavailable)
	install("mvn", "echo no repository; exit 1")
	require.ErrorContains(t, fetch(), "no repository")
	require.NotErrorIs(t, fetch(), ErrUnavailable, "a test would be skipped")
	install("mvn", "")
	require.NoError(t, fetch())
	install("mvn", "exit 1")
	require.NoError(t, fetch())
}

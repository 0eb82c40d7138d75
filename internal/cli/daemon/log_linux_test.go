//go:build integration

package daemon_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// Only a standard error that $JOURNAL_STREAM names is the journal: a program that the
// service starts inherits the variable, and may write elsewhere.
func TestJournalIsNamed(t *testing.T) {
	t.Parallel()
	exe, err := os.Executable()
	require.NoError(t, err)
	stderr, err := os.Create(filepath.Join(t.TempDir(), "stderr"))
	require.NoError(t, err)
	defer stderr.Close()
	info, err := stderr.Stat()
	require.NoError(t, err)
	at := info.Sys().(*syscall.Stat_t)
	for _, c := range []struct{ stream, want string }{
		{fmt.Sprintf("%d:%d", at.Dev, at.Ino), "<3>vivarium: "},
		{fmt.Sprintf("%d:%d", at.Dev, at.Ino+1), "vivarium: "},
		{"", "vivarium: "},
	} {
		require.NoError(t, stderr.Truncate(0))
		_, err := stderr.Seek(0, 0)
		require.NoError(t, err)
		cmd := exec.CommandContext(t.Context(), exe, "zk", "-config", "nowhere.cfg")
		cmd.Env = append(os.Environ(), asVivarium+"=1", "JOURNAL_STREAM="+c.stream)
		cmd.Stderr = stderr
		require.Error(t, cmd.Run())
		text, err := os.ReadFile(stderr.Name())
		require.NoError(t, err)
		require.True(t, strings.HasPrefix(string(text), c.want), "%s: %s", c.stream, text)
	}
}

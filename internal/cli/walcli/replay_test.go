//go:build integration

package walcli_test

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/cli/command"
)

// readingCommands returns the commands that only read a stopped cluster's directory.
func readingCommands(t *testing.T, dir string) [][]string {
	logs, err := filepath.Glob(filepath.Join(dir, "mq-1/topics/*/0/log"))
	require.NoError(t, err)
	return [][]string{
		{"repair", dir},
		{"dirs", dir},
		{"wal", "check", dir},
		{"wal", "check", filepath.Dir(logs[0])},
		{"wal", "check", logs[0]},
		{"wal", "dump", logs[0]},
		{"dump-log", "--files", logs[0]},
	}
}

func outputOf(t *testing.T, status int, args ...string) string {
	var out strings.Builder
	require.Equal(t, status, command.Run(t.Context(), args, &out, &out), "%v: %s", args, &out)
	return out.String()
}

func TestToolsAfterAPowerCut(t *testing.T) {
	stored := shape{brokers: 1, servers: 1, killed: true, cut: true}.write(t)
	dir := stored.copy(t)
	for _, args := range readingCommands(t, dir) {
		out := outputOf(t, 0, args...)
		require.Contains(t, out, "a replay of the redo log is pending", args)
		require.NotContains(t, out, "lost", args)
	}
	require.Equal(t, stored, readFiles(t, dir))

	require.Contains(t, outputOf(t, 0, "repair", "-apply", dir), "was replayed")
	for _, args := range readingCommands(t, dir) {
		require.NotContains(t, outputOf(t, 0, args...), "redo", args)
	}
}

func TestToolsRefuseALaterVersion(t *testing.T) {
	stored := shape{brokers: 1, servers: 1}.write(t)
	const identity = "mq-1/broker.json"
	stored[identity] = regexp.MustCompile(`"version":1(.*),"checksum":\d+`).ReplaceAll(stored[identity], []byte(`"version":1.3$1`))
	dir := stored.copy(t)
	for _, args := range append(readingCommands(t, dir), []string{"repair", "-apply", dir}) {
		require.Contains(t, outputOf(t, 1, args...), "is of version 1.3", args)
	}
	require.Equal(t, stored, readFiles(t, dir))
}

//go:build integration && unix

package daemon_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testport"
)

var (
	fencedBlock = regexp.MustCompile("(?ms)^```(sh|text)\n(.*?)^```$")
	manualPort  = regexp.MustCompile(`\b(1883|5672|61613|9092|2181|228[123]|[23]88[89]|[23]890)\b`)
)

// The shell blocks of a page run as one script, on free ports, and print the lines of its text blocks in their order.
func TestManualRuns(t *testing.T) {
	t.Parallel()
	for page, tools := range map[string][]string{
		"mq/docs/operations/servers.md": {"bash"},
		"zk/docs/guides/client.md":      {"bash"},
		"zk/docs/operations/secure.md":  {"bash", "openssl"},
		"mq/mqtt/README.md":             {"bash", "mosquitto_pub", "mosquitto_sub"},
		"mq/amqp/README.md":             {"bash", "amqp-publish"},
	} {
		t.Run(page, func(t *testing.T) {
			t.Parallel()
			for _, tool := range tools {
				if _, err := exec.LookPath(tool); err != nil {
					t.Skip(tool, "is not installed")
				}
			}
			text, err := os.ReadFile("../../../" + page)
			require.NoError(t, err)
			blocks := map[string]string{}
			for _, m := range fencedBlock.FindAllStringSubmatch(string(text), -1) {
				blocks[m[1]] += m[2]
			}
			require.NotEmpty(t, blocks["text"])
			all := runScript(t, onFreePorts(t, blocks["sh"]))
			rest := all
			for line := range strings.Lines(blocks["text"]) {
				var found bool
				_, rest, found = strings.Cut(rest, strings.TrimSpace(line))
				require.True(t, found, "%q is missing in:\n%s", line, all)
			}
		})
	}
}

// onFreePorts replaces the ports of the manual, and the default ports of up, which takes three of each in a row.
func onFreePorts(t *testing.T, script string) string {
	free, ports := testport.Free(t, 60), map[string]string{}
	script = strings.ReplaceAll(script, "vivarium up", "vivarium up -zk-port 2181 -kafka-port 9092")
	return manualPort.ReplaceAllStringFunc(script, func(port string) string {
		for ports[port] == "" {
			if free[2] == free[0]+2 {
				ports[port] = strconv.Itoa(free[0])
			}
			free = free[3:]
		}
		return ports[port]
	})
}

// runScript runs a script in an empty directory until a command fails, and returns its output. The script's jobs have
// to end after it.
func runScript(t *testing.T, script string) string {
	exe, err := os.Executable()
	require.NoError(t, err)
	bin := t.TempDir()
	require.NoError(t, os.Symlink(exe, filepath.Join(bin, "vivarium")))
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-c", "set -e -o pipefail; trap 'kill $(jobs -p)' ERR\n"+script+"wait\n")
	cmd.Dir, cmd.Env = t.TempDir(), append(os.Environ(), asVivarium+"=1", fmt.Sprintf("PATH=%s:%s", bin, os.Getenv("PATH")))
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Minute
	out, err := cmd.CombinedOutput()
	if err != nil {
		_ = cmd.Cancel()
	}
	require.NoError(t, err, "%s", out)
	return string(out)
}

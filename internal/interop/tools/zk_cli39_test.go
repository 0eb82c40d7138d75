package tools

import (
	"bytes"
	"context"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

var rewriteCLI = flag.Bool("rewrite-cli", false, "write what zkCli 3.9 prints to internal/cli/zkcli/testdata/cli")

// TestCLIAsThere runs the commands of internal/cli/zkcli/testdata/cli by the zkCli
// of Apache ZooKeeper 3.9 on three of its servers, and compares what it prints with
// what is kept there, which is what vivarium cli must print.
func TestCLIAsThere(t *testing.T) {
	const dir = harness.Root + "/internal/cli/zkcli/testdata/cli"
	tg := harness.StartApacheZKs39(t, 3, "reconfigEnabled=true\n", "-Dzookeeper.enforceQuota=true")
	in, err := os.ReadFile(filepath.Join(dir, "commands.txt"))
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	classes := filepath.Join(harness.MavenJars(t, "zookeeper-3.9.5", harness.ZookeeperPOM), "*")
	cmd := exec.CommandContext(ctx, "java", "-Xmx128m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Duser.timezone=UTC",
		"--sun-misc-unsafe-memory-access=allow", // or Java warns of Netty on the standard error
		"-cp", classes, "org.apache.zookeeper.ZooKeeperMain", "-timeout", "30000", "-server", tg.Servers[0])
	var out, errs bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(in), &out, &errs
	_ = cmd.Run() // its exit code is the last command's
	output, events := cliEvents(harness.CLINormal(out.String()))
	for name, text := range map[string]string{"stdout.txt": output, "events.txt": events, "stderr.txt": harness.CLINormal(errs.String())} {
		if *rewriteCLI {
			require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
		}
		want, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		require.Equal(t, string(want), text)
	}
}

// cliEvents takes what watches print, at a time of their own, out of what commands
// print.
func cliEvents(text string) (output, events string) {
	var o, e strings.Builder
	for line := range strings.Lines(text) {
		switch {
		case line == "\n" || line == "WATCHER::\n":
		case strings.HasPrefix(line, "WatchedEvent "):
			e.WriteString(line)
		default:
			o.WriteString(line)
		}
	}
	return o.String(), e.String()
}

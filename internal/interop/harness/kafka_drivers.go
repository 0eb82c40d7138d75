package harness

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TxnDriver starts a client, and returns the function that has it take a step.
type TxnDriver func(t *testing.T, seeds []string, topic string) func(step string) string

// JavaProgram compiles a class of stories/transactions, and returns its command line.
func JavaProgram(t *testing.T, artifact, release, class string) []string {
	jars, dir := filepath.Join(KafkaArtifact(t, artifact, release), "*"), t.TempDir()
	out, err := exec.Command("javac", "-J-XX:TieredStopAtLevel=1", "-nowarn", "-cp", jars, "-d", dir, "../stories/transactions/"+class+".java").CombinedOutput()
	require.NoError(t, err, "%s", out)
	return []string{
		"java", "-Xmx192m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
		"-Djava.io.tmpdir=" + dir, "-cp", dir + ":" + jars, class,
	}
}

// ProgramDriver drives a program that answers each line with a line.
func ProgramDriver(program ...string) TxnDriver {
	return func(t *testing.T, seeds []string, topic string) func(string) string {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		cmd := exec.CommandContext(ctx, program[0], slices.Concat(program[1:], []string{strings.Join(seeds, ","), topic})...)
		var errs bytes.Buffer
		cmd.Stderr = &errs
		in, err := cmd.StdinPipe()
		require.NoError(t, err)
		out, err := cmd.StdoutPipe()
		require.NoError(t, err)
		require.NoError(t, cmd.Start())
		t.Cleanup(func() {
			cancel()
			if _ = cmd.Wait(); t.Failed() {
				t.Log(LastLines(errs.Bytes(), 20))
			}
		})
		lines := bufio.NewScanner(out)
		return func(step string) string {
			fmt.Fprintln(in, step)
			require.True(t, lines.Scan(), "no answer to %q", step)
			return lines.Text()
		}
	}
}

//go:build integration && unix

package tidy_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testport"
)

// A tutorial's program prints the lines of its text block in their order, and ends without an error.
func TestTutorialsRun(t *testing.T) {
	for _, tutorial := range []struct {
		page, file, build string
		serves            bool // it runs until it is interrupted
		onTCP             bool // it runs with the change in its diff block
	}{
		{page: "mq/docs/start/jobs.md", file: "main.go", build: "build", serves: true},
		{page: "mq/docs/start/events.md", file: "main.go", build: "build"},
		{page: "mq/docs/start/test.md", file: "billing_test.go", build: "test -c -vet=off"},
		{page: "mq/docs/operations/by-hand.md", file: "main.go", build: "build"},
		{page: "mq/docs/operations/by-hand.md", file: "main.go", build: "build", onTCP: true},
		{page: "zk/docs/start/leader.md", file: "main.go", build: "build"},
		{page: "wal/docs/guide.md", file: "account_test.go", build: "test -c -vet=off"},
	} {
		t.Run(tutorial.page, func(t *testing.T) {
			blocks := map[string]string{}
			for _, m := range codeBlock.FindAllStringSubmatch(readPage(t, tutorial.page), -1) {
				blocks[m[1]] += m[2]
			}
			require.NotEmpty(t, blocks["text"])
			if tutorial.onTCP {
				blocks["go"] = changeToTCP(t, blocks["go"], blocks["diff"])
			}
			program := compile(t, tutorial.build, tutorial.file, blocks["go"])

			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			cmd := exec.CommandContext(ctx, program)
			cmd.Dir = t.TempDir()
			cmd.Stderr = os.Stderr
			output, err := cmd.StdoutPipe()
			require.NoError(t, err)
			require.NoError(t, cmd.Start())

			awaitLines(t, output, blocks["text"])
			if tutorial.serves {
				require.NoError(t, cmd.Process.Signal(os.Interrupt))
			}
			require.NoError(t, cmd.Wait())
		})
	}
}

// changeToTCP applies a diff of one line, and replaces the quorum ports with free ones.
func changeToTCP(t *testing.T, code, diff string) string {
	before, after, _ := strings.Cut(strings.TrimPrefix(diff, "-"), "\n+")
	require.Contains(t, code, before)
	changes := []string{before, after}
	for i, port := range testport.Free(t, 3) {
		changes = append(changes, fmt.Sprint(":", 2881+i), fmt.Sprint(":", port))
	}
	return strings.NewReplacer(changes...).Replace(code)
}

// compile saves code as a file, builds it with a subcommand of go, and returns the program's path.
func compile(t *testing.T, subcommand, file, code string) string {
	dir := t.TempDir()
	source, program := filepath.Join(dir, file), filepath.Join(dir, "program")
	require.NoError(t, os.WriteFile(source, []byte(code), 0o600))

	cmd := exec.CommandContext(t.Context(), "go", append(strings.Fields(subcommand), "-o", program, source)...)
	cmd.Dir = root
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return program
}

// awaitLines reads output until each wanted line has been the end of one of its lines.
func awaitLines(t *testing.T, output io.Reader, want string) {
	missing := strings.Split(strings.TrimSpace(want), "\n")
	lines := bufio.NewScanner(output)
	for len(missing) > 0 && lines.Scan() {
		t.Log(lines.Text())
		if strings.HasSuffix(lines.Text(), missing[0]) {
			missing = missing[1:]
		}
	}
	require.Empty(t, missing)
}

package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The whole story on small files, in memory and on disk.
func TestRun(t *testing.T) {
	dir := t.TempDir()
	var names []string
	for i := range 4 {
		var text strings.Builder
		for l := range 300 + i {
			fmt.Fprintf(&text, "file %d line %d has %s\n", i, l, strings.Repeat("words ", l%7))
		}
		name := filepath.Join(dir, fmt.Sprintf("f%d.txt", i))
		require.NoError(t, os.WriteFile(name, []byte(text.String()+"no newline at the end"), 0o600))
		names = append(names, name)
	}
	for _, args := range [][]string{names, append([]string{"-data", filepath.Join(dir, "data")}, names...)} {
		var out, errs bytes.Buffer
		require.Zero(t, run(t.Context(), args, &out, &errs), errs.String())
		require.Contains(t, out.String(), fmt.Sprintf("%d", 4*300+6+4))
		require.NotContains(t, out.String(), "differs")
		require.NotContains(t, out.String(), "NO")
		for line := range strings.Lines(outputInREADME(t)) {
			require.Contains(t, withoutFigures(errs.String()+out.String()), withoutFigures(line))
		}
	}
}

// outputInREADME returns the lines that the README shows of this program's output.
func outputInREADME(t *testing.T) string {
	readme, err := os.ReadFile("../../README.md")
	require.NoError(t, err)
	block := regexp.MustCompile("(?s)\n\n```\n(.+?)```").FindSubmatch(readme)
	require.NotNil(t, block)
	return string(block[1])
}

func withoutFigures(text string) string {
	return regexp.MustCompile(`[ \d]+`).ReplaceAllString(text, " ")
}

func TestModuleBehindASymbolicLink(t *testing.T) {
	module := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(module, "go.mod"), nil, 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(module, "README.md"), []byte("one\ntwo\n"), 0o600))
	link := filepath.Join(t.TempDir(), "link")
	require.NoError(t, os.Symlink(module, link))
	t.Chdir(link)

	in, err := readInput(nil)
	require.NoError(t, err)
	require.Equal(t, 2, in.lines)
}

func TestBadInput(t *testing.T) {
	empty := filepath.Join(t.TempDir(), "empty")
	require.NoError(t, os.WriteFile(empty, nil, 0o600))
	for _, args := range [][]string{{"-x"}, {"/no/such/file"}, {empty}} {
		var out, errs bytes.Buffer
		require.Equal(t, 2, run(t.Context(), args, &out, &errs))
		require.Equal(t, 1, strings.Count(errs.String(), "\n"), errs.String())
		require.Empty(t, out.String())
	}
}

func TestStops(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var out, errs bytes.Buffer
	require.Equal(t, 1, run(ctx, nil, &out, &errs))
}

// A difference is named and exits 1: what the report does with a bad result.
func TestDifferencesAreNamed(t *testing.T) {
	in := &input{files: []file{{name: "a", lines: make([][]byte, 2), words: 3}}, lines: 2}
	r := &result{sent: 2, acked: 1, sending: 1, tally: newTally(in), brokersDiff: "partition 0", serversDiff: "another tree"}
	var out bytes.Buffer
	differences := strings.Join(r.print(&out, in), "\n")
	for _, want := range []string{"a: 0 words", "1 acknowledged", "0 distinct", "partition 0", "another tree"} {
		require.Contains(t, differences, want)
	}
	require.Contains(t, out.String(), "differs")
}

// The report on a whole repository fits on a screen, and still names a file that differs.
func TestReportOfManyFiles(t *testing.T) {
	in := &input{files: []file{{name: "damaged", words: 1}}}
	for i := range 1000 {
		in.files = append(in.files, file{name: fmt.Sprint("whole", i)})
	}
	var out bytes.Buffer
	(&result{sending: 1, tally: newTally(in)}).print(&out, in)
	require.Contains(t, out.String(), "damaged")
	require.Contains(t, out.String(), "all 1001 files")
	require.NotContains(t, out.String(), "whole")
}

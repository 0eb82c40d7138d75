package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/vivarium-go/vivarium/examples/vivarium/internal/tools"
)

// arguments returns the command and its flags. The command is the program's own name if that is one of Kafka's scripts.
func arguments(argv []string) []string {
	if t := tools.Find(filepath.Base(argv[0])); t != nil {
		return append([]string{t.Name}, argv[1:]...)
	}
	return argv[1:]
}

// runTool runs a command that stands in for one of Kafka's scripts, and returns that one's exit status.
func runTool(ctx context.Context, t *tools.Tool, args []string, stdout, stderr io.Writer) int {
	signal.Ignore(syscall.SIGPIPE) // a consumer whose reader has gone still commits and leaves its group
	status := t.Run(ctx, args, tools.Env{Stdin: os.Stdin, Stdout: stdout, Stderr: stderr, Getenv: os.Getenv})
	if status == tools.Interrupted && strings.HasPrefix(context.Cause(ctx).Error(), syscall.SIGTERM.String()) {
		return 128 + int(syscall.SIGTERM)
	}
	return status
}

func toolsUsage() string {
	var names []string
	for _, t := range tools.All {
		names = append(names, t.Name)
	}
	return "       vivarium " + strings.Join(names, "|") + " [flags of Kafka's script]"
}

// links makes links to this program with the names of Kafka's scripts. It replaces nothing.
func links(_ context.Context, args []string, stdout, _ io.Writer) error {
	if len(args) != 1 || strings.HasPrefix(args[0], "-") {
		return fmt.Errorf("%w: links DIR", errUsage)
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	if err := os.MkdirAll(args[0], 0o755); err != nil {
		return err
	}
	for _, t := range tools.All {
		link := filepath.Join(args[0], t.Script+".sh")
		if target, _ := os.Readlink(link); target != self {
			if err := os.Symlink(self, link); err != nil {
				return err
			}
		}
		fmt.Fprintln(stdout, link)
	}
	return nil
}

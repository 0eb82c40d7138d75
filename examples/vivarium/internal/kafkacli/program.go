package kafkacli

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/vivarium-go/vivarium/examples/vivarium/internal/cmdline"
)

// Find returns the tool with a name such as topics, kafka-topics, kafka-topics.sh or kafka-topics.exe, or nil if there
// is none. The command's error is always a [cmdline.ExitCode], that of Kafka's script.
func Find(name string) cmdline.Command {
	t := find(name)
	if t == nil {
		return nil
	}
	return func(ctx context.Context, args []string, stdout, stderr io.Writer) error {
		signal.Ignore(syscall.SIGPIPE) // a consumer whose pipe was closed still commits and leaves its group
		code := t.exec(ctx, args, environment{stdin: os.Stdin, stdout: stdout, stderr: stderr, getenv: os.Getenv})
		if code == interrupted && strings.HasPrefix(context.Cause(ctx).Error(), syscall.SIGTERM.String()) {
			code = 128 + int(syscall.SIGTERM)
		}
		return cmdline.ExitCode(code)
	}
}

// Names returns the subcommands that replace one of Kafka's scripts.
func Names() (names []string) {
	for _, t := range scripts {
		names = append(names, t.name)
	}
	return names
}

// Links creates symbolic links to this program with the names of Kafka's scripts. It overwrites nothing.
func Links(_ context.Context, args []string, stdout, _ io.Writer) error {
	if len(args) != 1 || strings.HasPrefix(args[0], "-") {
		return fmt.Errorf("%w: links DIR", cmdline.ErrUsage)
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	if err := os.MkdirAll(args[0], 0o755); err != nil {
		return err
	}
	for _, t := range scripts {
		link := filepath.Join(args[0], t.script+".sh")
		if target, _ := os.Readlink(link); target != self {
			if err := os.Symlink(self, link); err != nil {
				return err
			}
		}
		fmt.Fprintln(stdout, link)
	}
	return nil
}

package command

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"syscall"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/internal/cli/daemon"
	"github.com/vivarium-go/vivarium/internal/cli/kafkacli"
	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/zk"
)

// syncingThreads is added to GOMAXPROCS for the threads that spend most of their time in fsync: the runtime takes a
// while to hand the processor of a blocked thread to another one.
const syncingThreads = 2

// Main runs the command line of the process, and exits.
func Main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal kills the process
	if os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + syncingThreads)
	}
	args := os.Args[1:]
	if name := filepath.Base(os.Args[0]); kafkacli.Find(name) != nil { // started through a link such as kafka-topics.sh
		args = append([]string{name}, args...)
	}
	if len(args) > 0 {
		if _, runsServer := find(args[0]); runsServer {
			signal.Ignore(syscall.SIGHUP) // sent by a terminal that closes, and by tools that rotate logs
		}
	}
	os.Exit(Run(ctx, args, os.Stdout, daemon.ToJournal(os.Stderr)))
}

var helpFlags = []string{"-h", "--h", "-help", "--help"}

// dispatch runs the subcommand args[0].
func dispatch(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	if len(args) == 0 {
		fmt.Fprint(stderr, overview())
		return cmdline.ExitCode(2)
	}
	if slices.ContainsFunc(args, secret.AppearsIn) { // a later error could quote the argument into a log
		return fmt.Errorf("%w: an argument has a secret in it: save that in a file, and write -secret-file FILE", cmdline.ErrUsage)
	}

	name, args := args[0], args[1:]
	switch {
	case slices.Contains(helpFlags, name):
		name = "help"
	case name == "-version" || name == "--version":
		name = "version"
	}

	// The name is one of our own subcommands, or else one of Kafka's scripts, which kafkacli imitates.
	c, _ := find(name)
	switch script := kafkacli.Find(name); {
	case c.run != nil && len(args) == 1 && slices.Contains(helpFlags, args[0]):
		_, err := io.WriteString(stderr, c.describe(ctx))
		return err
	case c.run != nil:
		return c.run(ctx, args, stdout, stderr)
	case script != nil:
		return script(ctx, args, stdout, stderr)
	}
	return unknownCommand(name)
}

// Run runs the subcommand args[0] and returns the exit code.
func Run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	err := dispatch(ctx, args, stdout, stderr)
	switch code, silent := errors.AsType[cmdline.ExitCode](err); {
	case silent:
		return int(code)
	case err == nil, errors.Is(err, flag.ErrHelp):
		return 0
	case errors.Is(err, cmdline.ErrUsage):
		fmt.Fprintln(stderr, "vivarium:", escape.Lines(err.Error()))
		return 2
	case cmdline.Interrupted(ctx, err):
		err = errors.New("interrupted")
	}
	fmt.Fprintln(stderr, "vivarium:", escape.Lines(err.Error()))
	return 1
}

// version prints what this program was built from, and the ZooKeeper version that its servers report.
func version(_ context.Context, args []string, stdout, stderr io.Writer) error {
	if err := cmdline.Parse(cmdline.NewFlags("version"), args, stderr); err != nil {
		return err
	}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		info = new(debug.BuildInfo)
	}
	_, err := io.WriteString(stdout, versionText(info))
	return err
}

func versionText(info *debug.BuildInfo) string {
	vcs := make(map[string]string)
	for _, s := range info.Settings {
		vcs[s.Key] = s.Value
	}
	revision := cmp.Or(vcs["vcs.revision"], "unknown")
	if vcs["vcs.modified"] == "true" {
		revision += ", modified"
	}
	return fmt.Sprintf("vivarium %s\nrevision %s\nbuilt with %s\nZooKeeper %s\n",
		cmp.Or(info.Main.Version, "(devel)"), revision, cmp.Or(info.GoVersion, "an unknown Go"), zk.Version)
}

package cmdline

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
)

// Command is a subcommand. It gets the arguments after its name, and a context that a signal cancels.
type Command func(ctx context.Context, args []string, stdout, stderr io.Writer) error

// ErrUsage marks a mistake on the command line. The program prints the error and exits with code 2.
var ErrUsage = errors.New("usage")

// ExitCode is the error of a command that has printed all that it has to say. The program exits with this code.
type ExitCode int

func (c ExitCode) Error() string { return fmt.Sprint("exit code ", int(c)) }

// Interrupted reports whether err only says that ctx has ended.
func Interrupted(ctx context.Context, err error) bool {
	return ctx.Err() != nil && (errors.Is(err, context.Canceled) || errors.Is(err, context.Cause(ctx)))
}

// NewFlags returns a flag set that neither prints nor exits.
func NewFlags(command string) *flag.FlagSet {
	set := flag.NewFlagSet(command, flag.ContinueOnError)
	set.SetOutput(io.Discard)
	return set
}

// ServerFlag defines -server with its other spelling -bootstrap-server, and further aliases.
func ServerFlag(set *flag.FlagSet, value, usage string, aliases ...string) *string {
	server := set.String("server", value, usage)
	for _, alias := range append(aliases, "bootstrap-server") {
		set.StringVar(server, alias, value, "the same as -server")
	}
	return server
}

// Arguments returns the arguments of a command that has no flags. For -h it prints the synopsis on stderr and returns
// [flag.ErrHelp].
func Arguments(command, synopsis string, args []string, stderr io.Writer) ([]string, error) {
	set := NewFlags(command)
	err := set.Parse(args)
	if errors.Is(err, flag.ErrHelp) {
		fmt.Fprintf(stderr, "usage: vivarium %s %s\n", command, synopsis)
		return nil, err
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUsage, err)
	}
	return set.Args(), nil
}

// Parse parses args, all of which must be flags. For -h it lists the flags on stderr and returns [flag.ErrHelp].
func Parse(set *flag.FlagSet, args []string, stderr io.Writer) error {
	err := set.Parse(args)
	switch {
	case errors.Is(err, flag.ErrHelp):
		set.SetOutput(stderr)
		set.Usage()
		return err
	case err != nil:
		return fmt.Errorf("%w: %w", ErrUsage, err)
	case set.NArg() > 0:
		return fmt.Errorf("%w: %s takes no argument %q", ErrUsage, set.Name(), set.Arg(0))
	}
	WarnOfEmptyFileFlags(set, stderr)
	return nil
}

// WarnOfEmptyFileFlags warns if a client's properties file is given as "". Scripts may mean "none" by that, but an
// unset shell variable looks the same, and drops the file's TLS and login.
func WarnOfEmptyFileFlags(set *flag.FlagSet, stderr io.Writer) {
	set.Visit(func(f *flag.Flag) {
		namesProperties := f.Name == "command-config" || f.Name == "client-configuration"
		if namesProperties && f.Value.String() == "" {
			fmt.Fprintf(stderr, "warning: -%s names no file\n", f.Name)
		}
	})
}

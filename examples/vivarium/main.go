// Command vivarium runs a ZooKeeper ensemble and a Kafka cluster in one process,
// or one ZooKeeper server of a zoo.cfg, or one broker of a server.properties, and looks after them.
//
//	vivarium up [-servers 3] [-brokers 3] [-zk-port 2181] [-kafka-port 9092] [-data DIR] [-zk-config FILE] [-kafka-config FILE]
//	            [-console-port PORT [-console-writes] [-console-faults]]
//	vivarium node -id N -hosts HOST,… -data DIR [-tls-cert FILE -tls-ca FILE | -allow-insecure] [-kafka-config FILE]
//	vivarium zk -config zoo.cfg [-jaas FILE] [-new | -import DIR [-import-logs DIR] | -restore FILE | -export DIR]
//	vivarium broker -config server.properties
//	vivarium console [-kafka HOST:PORT,…] [-zookeeper HOST:PORT,…] [-port 8080] [-command-config FILE] [-writes]
//	vivarium copy --from HOST:PORT --to HOST:PORT --state DIR [--topics PATTERN] [--follow | --verify [--accept KINDS]]
//	vivarium cli [-server HOST:PORT,…[/CHROOT]] [-client-configuration FILE] [-jaas FILE] [COMMAND]
//	vivarium status [-server HOST:PORT] [-client-configuration FILE]
//	vivarium elect [-server HOST:PORT,…] [-command-config FILE] [-type preferred|unclean] -all | TOPIC [PARTITION…]
//	vivarium wal check DIR… | dump DIR
//	vivarium version
//	vivarium topics|console-producer|console-consumer|consumer-groups|configs|acls FLAGS
//	vivarium get-offsets|delete-records|dump-log|perf-producer|perf-consumer|reassign-partitions|log-dirs FLAGS
//	vivarium links DIR
//
// With -metrics [HOST:]PORT, up, node and broker serve metrics and health over HTTP: see mq/docs/monitoring.md.
//
// Real clients work against it as they are. SIGINT and SIGTERM stop up, node, zk and broker cleanly, also
// while they start; a second one ends any command at once. Exit codes: 0 after a clean stop,
// 1 after an error, 2 after a wrong flag, 127 after an unknown command of cli. The commands from topics on
// have the flags, output and exit codes of Kafka's scripts, whose names links gives to this program: see mq/docs/commands.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"runtime"
	"syscall"

	"github.com/vivarium-go/vivarium/examples/vivarium/internal/tools"
)

// commands are the verbs, each with its own flags.
var commands = map[string]func(ctx context.Context, args []string, stdout, stderr io.Writer) error{
	"broker":  broker,
	"cli":     cli,
	"console": serveConsole,
	"elect":   elect,
	"links":   links,
	"node":    node,
	"status":  status,
	"up":      up,
	"version": version,
	"wal":     walTool,
	"zk":      server,
}

const usage = "usage: vivarium up|node|zk|broker|console|copy|cli|status|elect|wal|links|version [flags]; -h lists a command's flags"

// syncingThreads is how many threads wait for the disk most of the time. The
// runtime takes a while to notice that such a thread does not need its place.
const syncingThreads = 2

// errUsage is a mistake on the command line, which exits 2.
var errUsage = errors.New("usage")

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal does what it does to any program
	if os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + syncingThreads)
	}
	os.Exit(run(ctx, arguments(os.Args), os.Stdout, toJournal(os.Stderr)))
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	if len(args) > 0 && tools.Find(args[0]) != nil {
		return runTool(ctx, tools.Find(args[0]), args[1:], stdout, stderr)
	}
	if len(args) == 0 || commands[args[0]] == nil {
		fmt.Fprintln(stderr, usage+"\n"+toolsUsage())
		return 2
	}
	err := commands[args[0]](ctx, args[1:], stdout, stderr)
	switch {
	case err == nil, errors.Is(err, flag.ErrHelp):
		return 0
	case errors.Is(err, errUnknown):
		return 127 // as zkCli and shells
	case errors.Is(err, errCommand):
		return 1 // it has said why
	case errors.Is(err, errUsage):
		fmt.Fprintln(stderr, "vivarium:", err)
		return 2
	case stopped(ctx, err):
		fmt.Fprintln(stderr, "vivarium: interrupted")
		return 1
	}
	fmt.Fprintln(stderr, "vivarium:", err)
	return 1
}

// stopped says whether an error is no more than the end of ctx, by a signal.
func stopped(ctx context.Context, err error) bool {
	return ctx.Err() != nil && (errors.Is(err, context.Canceled) || errors.Is(err, context.Cause(ctx)))
}

// unlessStopped returns the error of a server's start, or nil if that is what the
// operator wanted, who has stopped the server before it served anybody.
func unlessStopped(ctx context.Context, err error, log *slog.Logger) error {
	if !stopped(ctx, err) {
		return err
	}
	log.Info("stopped before clients were served", "while", err)
	return nil
}

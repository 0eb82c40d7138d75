package zkcli

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/term"

	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
)

// The errors of a command that has already printed why it failed.
const (
	errCommand cmdline.ExitCode = 1
	errUnknown cmdline.ExitCode = 127 // no such command; zkCli and Unix shells use this code
)

// Shell runs zkCli's commands, from its arguments, a terminal or standard input.
func Shell(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	return runCLI(ctx, args, os.Stdin, stdout, stderr)
}

func runCLI(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) error {
	set := cmdline.NewFlags("cli")
	server := cmdline.ServerFlag(set, "localhost:2181", "host:port[,host:port…][/chroot]", "zookeeper")
	timeout := millis(30 * time.Second)
	set.Var(&timeout, "timeout", "session timeout, and how long a command may take, or one request of those that go through a tree, in milliseconds or as 30s")
	readOnly := set.Bool("r", false, "also accept a server that has lost its quorum")
	wait := set.Bool("waitforconnection", false, "before the first command, wait up to -timeout for a server to accept the client")
	properties := set.String("client-configuration", "", cmdline.ClientConfigurationUsage)
	var secretFile string
	cmdline.SecretFlag(set, &secretFile)
	jaas := set.String("jaas", "", "a JAAS file whose section Client has the SASL login")
	asJSON := set.Bool("json", false, "print nothing but the list of one ls or getEphemerals, as a JSON array")
	i := firstCommand(args)
	if err := cmdline.Parse(set, args[:i], stderr); err != nil {
		return err
	}

	rest, err := takeJSON(args[i:], asJSON)
	if err != nil {
		return err
	}

	security, err := cmdline.ZookeeperClient(*properties, *jaas, secretFile)
	if err != nil {
		return err
	}

	sh := &shell{
		ctx: ctx, stdout: &lineWriter{w: stdout}, stderr: &lineWriter{w: stderr}, server: *server, timeout: time.Duration(timeout),
		readOnly: *readOnly, waitForConnection: *wait, login: security.SASL, tls: security.TLS, json: *asJSON,
	}

	sh.eventsMuted.Store(sh.json)
	defer func() {
		sh.eventsMuted.Store(true) // only quit and close print the Closed event
		sh.close()
	}()

	if file, ok := stdin.(*os.File); ok && len(rest) == 0 && term.IsTerminal(int(file.Fd())) {
		return sh.interact(file, stdout)
	}
	if !sh.json {
		sh.greet(len(rest) > 0)
	}

	if err := sh.connect(*server); err != nil {
		return err
	}
	if sh.waitForConnection {
		if err := sh.awaitFirstConnection(sh.timeout); err != nil {
			return err
		}
	}

	if len(rest) > 0 {
		return sh.run(rest)
	}
	return sh.runLines(stdin)
}

// takeJSON removes the flag -json from a command that lists, and refuses the flag for other commands.
func takeJSON(command []string, asJSON *bool) ([]string, error) {
	lists := len(command) > 0 && (command[0] == "ls" || command[0] == "getEphemerals")
	if i := slices.IndexFunc(command, func(word string) bool { return word == "-json" || word == "--json" }); lists && i >= 0 {
		command = slices.Concat(command[:i], command[i+1:])
		*asJSON = true
	}
	if *asJSON && (!lists || slices.Contains(command, "-s")) {
		return nil, fmt.Errorf("%w: -json needs the command getEphemerals, or ls without -s", cmdline.ErrUsage)
	}
	return command, nil
}

// millis is a flag in milliseconds, as zkCli has it, or with a unit.
type millis time.Duration

func (m *millis) String() string { return time.Duration(*m).String() }

func (m *millis) Set(text string) error {
	if n, err := strconv.ParseInt(text, 10, 32); err == nil {
		text = strconv.FormatInt(n, 10) + "ms"
	}
	d, err := time.ParseDuration(text)
	if err != nil {
		return err
	}
	if d <= 0 {
		return errors.New("not positive")
	}
	*m = millis(d)
	return nil
}

// firstCommand returns where the flags of cli end and a command begins.
func firstCommand(args []string) int {
	i := 0
	for i < len(args) && len(args[i]) > 1 && args[i][0] == '-' {
		switch strings.TrimLeft(args[i], "-") {
		case "server", "bootstrap-server", "zookeeper", "timeout", "jaas", "client-configuration", "secret-file":
			i++ // skip the flag's value
		}
		i++
	}
	return min(i, len(args))
}

// runLines runs the commands of in, one a line, until the input ends or the command is quit. It returns the error of
// the last command other than quit.
func (sh *shell) runLines(in io.Reader) error {
	texts, ended := make(chan string), make(chan error, 1)
	done := make(chan struct{})
	defer close(done)
	go func() { // may block on the input forever
		scan := bufio.NewScanner(in)
		scan.Buffer(nil, 2<<20)
		for scan.Scan() {
			select {
			case texts <- scan.Text():
			case <-done:
				return
			}
		}
		ended <- scan.Err()
	}()

	var last error
	for {
		select {
		case text := <-texts:
			err := sh.runLine(text)
			if sh.quit {
				return last
			}
			last = err
		case err := <-ended:
			return cmp.Or(err, last)
		case <-sh.ctx.Done():
			return errCommand
		}
	}
}

// greet prints what zkCli prints before it connects. A single command gets no welcome line.
func (sh *shell) greet(single bool) {
	sh.stdout.println("Connecting to " + sh.server)
	if !single {
		sh.stdout.println("Welcome to ZooKeeper!")
	}
}

package zkcli

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/zk"
)

// lineWriter is the output of the commands. A watch event may be printed at any time, so each line is written
// atomically.
type lineWriter struct {
	mu sync.Mutex
	w  io.Writer
}

// println writes a text with its control characters escaped, except for line feeds and tabs.
func (l *lineWriter) println(text string) { l.printData(escape.Lines(text)) }

// printData writes a text as it is, and a line feed.
func (l *lineWriter) printData(text string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, _ = io.WriteString(l.w, text+"\n") // fails only if the reader has gone
}

// shell runs zkCli's commands. One goroutine uses it.
type shell struct {
	ctx               context.Context // of the whole run
	stdout, stderr    *lineWriter
	server            string
	timeout           time.Duration
	readOnly          bool
	json              bool          // lists are printed as JSON
	waitForConnection bool          // wait for a connection before the first command
	login             *zk.SASLLogin // nil means no SASL
	tls               *tls.Config   // nil means plaintext

	session *connection // the newest connection
	pending *connection // the same as session until that has connected and client is set; then nil
	client  *zk.Client  // nil: not connected

	setInterruptHandler func(interrupt func()) // sets the terminal's handler of Ctrl-C; may be nil

	eventsMuted atomic.Bool // events are not printed
	lastEvent   zk.Event    // the last event printed; only the client's callbacks use it
	history     []string    // all commands, by their number
	quit        bool
}

// usageError is the error of a command with wrong arguments. Its text is the command's usage.
type usageError struct{ usage string }

func (e usageError) Error() string { return e.usage }

// cliError is an error with zkCli's exact text.
type cliError string

func (c cliError) Error() string { return string(c) }

// pathError is the error of a request for a path.
type pathError struct {
	path string
	err  error
}

// Error returns the text that zkCli prints.
func (e pathError) Error() string {
	switch {
	case errors.Is(e.err, zk.ErrReconfigInProgress):
		return "Another reconfiguration is in progress -- concurrent reconfigs not supported (yet)"
	case errors.Is(e.err, zk.ErrNewConfigNoQuorum):
		return "No quorum of new config is connected and up-to-date with the leader of last commmitted config - " +
			"try invoking reconfiguration after new servers are connected and synced"
	}

	for _, known := range []struct {
		err  error
		text string
	}{
		{zk.ErrNoNode, "Node does not exist: "},
		{zk.ErrNodeExists, "Node already exists: "},
		{zk.ErrNotEmpty, "Node not empty: "},
		{zk.ErrEphemeralParent, "Ephemerals cannot have children: "},
		{zk.ErrInvalidACL, "Acl is not valid : "},
		{zk.ErrNoAuth, "Insufficient permission : "},
		{zk.ErrBadVersion, "version No is not valid : "},
		{zk.ErrQuotaExceeded, "Quota has exceeded : "},
		{zk.ErrBadArguments, "Arguments are not valid : "},
		{zk.ErrNotReadOnly, "Not a read-only call: "},
	} {
		if errors.Is(e.err, known.err) {
			return known.text + e.path
		}
	}

	for code, text := range codeText {
		if errors.Is(e.err, code) {
			if e.path != "" {
				text += " for " + e.path
			}
			return "KeeperErrorCode = " + text
		}
	}
	return e.err.Error()
}

// codeText has zkCli's texts for the remaining error codes.
var codeText = map[zk.Error]string{
	zk.ErrNoWatcher: "No such watcher", zk.ErrReconfigDisabled: "Reconfig is disabled", zk.ErrUnimplemented: "Unimplemented",
	zk.ErrConnectionLoss: "ConnectionLoss", zk.ErrSessionExpired: "Session expired", zk.ErrAuthFailed: "AuthFailed",
}

func (e pathError) Unwrap() error { return e.err }

// withPath attaches a path to err. It returns nil if err is nil.
func withPath(path string, err error) error {
	if err == nil {
		return nil
	}
	return pathError{path, err}
}

// runLine runs one line and keeps it in the history. The error is errCommand or
// errUnknown.
func (sh *shell) runLine(text string) error {
	words, err := splitWords(text)
	if err != nil {
		sh.stderr.println(err.Error())
		return errCommand
	}
	if len(words) == 0 {
		return nil
	}
	sh.history = append(sh.history, strings.TrimSpace(text))
	return sh.run(words)
}

// run runs one command and prints its error. It returns nil, errCommand or errUnknown.
func (sh *shell) run(words []string) error {
	err := sh.command(words)
	switch u := (usageError{}); {
	case err == nil:
		return nil
	case errors.As(err, &u):
		sh.stderr.println(u.usage)
	default:
		sh.stderr.println(err.Error())
	}
	if errors.As(err, new(unknownCommand)) {
		return errUnknown
	}
	return errCommand
}

// unknownCommand is the error for a command name that does not exist.
type unknownCommand string

func (u unknownCommand) Error() string { return "Command not found: Command not found " + string(u) }

func (sh *shell) command(words []string) error {
	v, known := verbs[words[0]]
	if !known {
		sh.stderr.println(help())
		if words[0] == "help" {
			return nil
		}
		return unknownCommand(words[0])
	}

	if v.kind != offline && sh.client == nil && sh.pending == nil {
		sh.stdout.println("Not connected")
		return nil
	}

	opts, rest, ok := parseOptions(words[1:], v.options)
	tooMany := v.argsMax >= 0 && len(rest) > v.argsMax
	if !ok || len(rest) < v.argsMin || tooMany {
		return usageOf(words[0])
	}

	if v.kind == onPath {
		if err := checkPath(rest[0]); err != nil {
			return err
		}
	}

	path := ""
	if len(rest) > 0 && strings.HasPrefix(rest[0], "/") {
		path = rest[0]
	}

	ctx, cancel := sh.commandContext(isRecursive(words[0], opts))
	defer cancel()
	var err error
	if v.kind != offline {
		err = withPath(path, sh.awaitSession(ctx))
	}
	if err == nil {
		err = v.run(&call{shell: sh, name: words[0], ctx: ctx, opts: opts, args: rest})
	}

	switch cause := context.Cause(ctx); {
	case err != nil && errors.Is(cause, errInterrupted):
		return cause
	case err != nil && errors.Is(cause, zk.ErrConnectionLoss):
		return withPath(path, cause)
	}
	return err
}

// splitWords splits a line at white space. A single or double quote at the start of a word extends the word to the
// matching quote; elsewhere a quote is an ordinary character. An unclosed quote, which zkCli ignores, is an error.
func splitWords(line string) (words []string, err error) {
	const blanks = " \t\n\v\f\r"
	for {
		line = strings.TrimLeft(line, blanks)
		if line == "" {
			return words, nil
		}
		if quote := line[0]; quote == '"' || quote == '\'' {
			end := strings.IndexByte(line[1:], quote)
			if end < 0 {
				return nil, fmt.Errorf("quote %c is not closed", quote)
			}
			words, line = append(words, line[1:end+1]), line[end+2:]
			continue
		}
		end := strings.IndexAny(line, blanks)
		if end < 0 {
			end = len(line)
		}
		words, line = append(words, line[:end]), line[end:]
	}
}

// parseOptions extracts the options from anywhere among words. known lists their names, with a colon after those that
// take a value. Options of one letter may be combined.
func parseOptions(words []string, known string) (opts map[string]string, rest []string, ok bool) {
	opts = make(map[string]string)
	names := strings.Fields(known)
	for len(words) > 0 {
		w := words[0]
		words = words[1:]
		name, isOption := strings.CutPrefix(w, "-")
		switch {
		case w == "--":
			return opts, append(rest, words...), true
		case !isOption || name == "":
			rest = append(rest, w)
		case slices.Contains(names, name):
			opts[name] = ""
		case slices.Contains(names, name+":"):
			if len(words) == 0 {
				return nil, nil, false
			}
			opts[name] = words[0]
			words = words[1:]
		case isNumber(w):
			rest = append(rest, w)
		case slices.Contains(names, name[:1]+":"):
			opts[name[:1]] = strings.TrimPrefix(name[1:], "=")
		default:
			for _, letter := range name {
				if !slices.Contains(names, string(letter)) {
					return nil, nil, false
				}
				opts[string(letter)] = ""
			}
		}
	}
	return opts, rest, true
}

func isNumber(s string) bool {
	_, err := strconv.ParseInt(s, 10, 64)
	return err == nil
}

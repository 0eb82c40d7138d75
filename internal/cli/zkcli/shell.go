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

// runLine runs one line and keeps it in the history. It prints a failure itself, and returns only an exit code:
// errUnknown if there is no such command, and else errCommand.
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
	if err == nil {
		return nil
	}
	sh.stderr.println(err.Error())
	if errors.As(err, new(unknownCommand)) {
		return errUnknown
	}
	return errCommand
}

// command parses and runs one command.
func (sh *shell) command(words []string) error {
	v, known := verbs[words[0]]
	if !known {
		sh.stderr.println(help())
		if words[0] == "help" {
			return nil
		}
		return unknownCommand(words[0])
	}

	needsSession := v.kind != offline
	if needsSession && sh.client == nil && sh.pending == nil {
		sh.stdout.println("Not connected")
		return nil
	}

	opts, rest, ok := parseOptions(words[1:], v.options)
	tooMany := v.argsMax != unlimited && len(rest) > v.argsMax
	if !ok || len(rest) < v.argsMin || tooMany {
		return usageOf(words[0])
	}

	if v.kind == onPath {
		if err := checkPath(rest[0]); err != nil {
			return err
		}
	}

	path := "" // for error messages
	if len(rest) > 0 && strings.HasPrefix(rest[0], "/") {
		path = rest[0]
	}

	ctx, cancel := sh.commandContext(isRecursive(words[0], opts))
	defer cancel()
	if needsSession {
		if err := sh.awaitSession(ctx); err != nil {
			return preferCause(ctx, path, withPath(path, err))
		}
	}
	if err := v.run(&call{shell: sh, name: words[0], ctx: ctx, opts: opts, args: rest}); err != nil {
		return preferCause(ctx, path, err)
	}
	return nil
}

// preferCause replaces the error of a command that Ctrl-C or a lost connection has cancelled by that cause.
func preferCause(ctx context.Context, path string, err error) error {
	switch cause := context.Cause(ctx); {
	case errors.Is(cause, errInterrupted):
		return cause
	case errors.Is(cause, zk.ErrConnectionLoss):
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
			words = append(words, line[1:end+1])
			line = line[end+2:]
			continue
		}
		end := strings.IndexAny(line, blanks)
		if end < 0 {
			end = len(line)
		}
		words = append(words, line[:end])
		line = line[end:]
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
		case isNumber(w): // a negative number is an argument
			rest = append(rest, w)
		case slices.Contains(names, name[:1]+":"): // -v3 or -v=3
			opts[name[:1]] = strings.TrimPrefix(name[1:], "=")
		default: // -se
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

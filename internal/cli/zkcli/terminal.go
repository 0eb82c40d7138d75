package zkcli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/term"
)

// completeTimeout bounds how long tab completion waits for a server.
const completeTimeout = 2 * time.Second

// interact reads commands from a terminal, with history and completion.
func (sh *shell) interact(in *os.File, stdout io.Writer) error {
	savedMode, err := term.MakeRaw(int(in.Fd()))
	if err != nil {
		return err
	}
	defer func() { _ = term.Restore(int(in.Fd()), savedMode) }()

	keyboard := newKeys(sh.ctx, in) // keeps reading while a command runs, to notice Ctrl-C
	sh.setInterruptHandler = keyboard.setInterrupt
	t := term.NewTerminal(struct {
		io.Reader
		io.Writer
	}{keyboard, stdout}, "")
	if width, height, err := term.GetSize(int(in.Fd())); err == nil && width > 0 {
		_ = t.SetSize(width, height) // some terminals report 0, and keep the default of 80 columns
	}
	return sh.promptLoop(t)
}

// promptLoop runs the prompt loop on a raw terminal. All output goes through t, which redraws the line being edited.
func (sh *shell) promptLoop(t *term.Terminal) error {
	sh.stdout.w = t
	sh.stderr.w = t
	t.AutoCompleteCallback = func(line string, pos int, key rune) (string, int, bool) {
		if key != '\t' {
			return "", 0, false
		}
		return sh.complete(line, pos)
	}

	const singleCommand = false
	sh.greet(singleCommand)
	if err := sh.connect(sh.server); err != nil {
		return err
	}

	if !sh.waitForConnection {
		_ = sh.awaitFirstConnection(promptWait) // the first command reports any error
	} else if err := sh.awaitFirstConnection(sh.timeout); err != nil {
		sh.stderr.println(err.Error())
	}

	var lastCommandErr error
	for {
		t.SetPrompt(sh.prompt())
		line, err := t.ReadLine()
		if errors.Is(err, io.EOF) { // also on Ctrl-C and Ctrl-D
			return lastCommandErr
		}

		if sh.ctx.Err() != nil {
			return errCommand
		}
		if err != nil && !errors.Is(err, term.ErrPasteIndicator) {
			return err
		}
		err = sh.runLine(line)
		if sh.quit {
			return lastCommandErr
		}
		lastCommandErr = err
	}
}

func (sh *shell) prompt() string {
	state := "CLOSED"
	// The shell connects in the background: sh.pending is that attempt, until its result is adopted as sh.client.
	_ = sh.adoptPendingClient() // commands report the error
	if sh.pending != nil {
		state = "CONNECTING"
	}
	if sh.client != nil {
		state = strings.ToUpper(sh.client.State().String())
	}
	return fmt.Sprintf("[zk: %s(%s) %d] ", sh.server, state, len(sh.history))
}

// complete completes the command or path before the cursor, and lists the candidates if it is ambiguous.
func (sh *shell) complete(line string, pos int) (string, int, bool) {
	start := strings.LastIndexByte(line[:pos], ' ') + 1
	word := line[start:pos]
	var found []string
	switch {
	case strings.TrimSpace(line[:start]) == "":
		for _, name := range slices.Sorted(maps.Keys(verbs)) {
			if strings.HasPrefix(name, word) {
				found = append(found, name+" ")
			}
		}
	case strings.HasPrefix(word, "/"):
		found = sh.completePath(word)
	}

	if len(found) == 0 {
		return line, pos, true
	}
	common := found[0]
	for _, f := range found[1:] {
		for !strings.HasPrefix(f, common) {
			common = common[:len(common)-1]
		}
	}

	if len(found) > 1 && common == word {
		list := strings.Join(found, " ")
		go sh.stdout.println(list) // the terminal holds its lock during this callback
	}
	return line[:start] + common + line[pos:], start + len(common), true
}

// completePath returns the znodes whose paths begin with a word.
func (sh *shell) completePath(word string) (found []string) {
	c := sh.client
	if c == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(sh.ctx, completeTimeout)
	defer cancel()
	slash := strings.LastIndexByte(word, '/')
	names, _, err := c.Children(ctx, cmp.Or(word[:slash], "/"))
	if err != nil {
		return nil
	}
	for _, n := range slices.Sorted(slices.Values(names)) {
		if strings.HasPrefix(n, word[slash+1:]) {
			found = append(found, word[:slash+1]+n)
		}
	}
	return found
}

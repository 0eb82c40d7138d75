package kafkacli

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/term"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// The progress line appears after progressAfter, and is redrawn every progressEvery.
const (
	progressAfter = time.Second
	progressEvery = 250 * time.Millisecond
	eraseLine     = "\r\x1b[K"
)

// screen is a command's output, and a line of progress if standard error is a terminal. It is safe for concurrent use.
type screen struct {
	stdout, stderr io.Writer
	stdoutIsFile   bool // standard output cannot end up on the terminal
	muted          bool // printf prints nothing; set before the command runs
	stopProgress   func()

	mutex    chan struct{} // a mutex for the writers and the fields below
	status   func() string // returns the progress line; nil if there is none
	activity string        // the text of setActivity, until a slow step has printed it as "still …"
	shown    bool          // the progress line is on the terminal
	writeErr error         // of the first write to standard output that failed
}

func newScreen(stdout, stderr io.Writer) *screen {
	s := &screen{stdout: stdout, stderr: stderr, mutex: make(chan struct{}, 1), stopProgress: func() {}}
	if f, ok := stdout.(*os.File); ok {
		info, err := f.Stat()
		s.stdoutIsFile = err == nil && info.Mode().IsRegular()
	}
	if isTerminal(stderr) {
		width, _, _ := term.GetSize(int(stderr.(*os.File).Fd()))
		s.startProgress(width)
	}
	return s
}

func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

func (s *screen) lock()   { s.mutex <- struct{}{} }
func (s *screen) unlock() { <-s.mutex }

// startProgress draws the status until stopProgress is called. A width of 0 is unknown.
func (s *screen) startProgress(width int) {
	if width < 2 {
		width = 80
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	s.stopProgress = func() {
		cancel()
		wg.Wait()
		s.setProgressLine(nil)
	}

	began := time.Now()
	wg.Go(func() {
		for wait := progressAfter; retry.Sleep(ctx, wait) == nil; wait = progressEvery {
			s.lock()
			if s.status != nil {
				line := fmt.Sprintf("%v  %s", time.Since(began).Truncate(time.Second), s.status())
				fmt.Fprintf(s.stderr, "%s%.*s", eraseLine, width-1, line)
				s.shown = true
			}
			s.unlock()
		}
	})
}

// setProgressLine sets the function that returns the progress line; nil removes the line. Another goroutine calls
// status.
func (s *screen) setProgressLine(status func() string) {
	s.lock()
	defer s.unlock()
	s.status = status
	s.activity = ""
	if status == nil {
		s.erase()
	}
}

// setActivity sets the progress line to a fixed text.
func (s *screen) setActivity(format string, args ...any) {
	text := escape.Name(fmt.Sprintf(format, args...))
	s.lock()
	defer s.unlock()
	s.status = func() string { return text }
	s.activity = text
}

// takeActivity returns and clears the text of setActivity. It returns "" if setProgressLine was called since.
func (s *screen) takeActivity() (text string) {
	s.lock()
	defer s.unlock()
	text = s.activity
	s.activity = ""
	return text
}

// erase removes the progress line from the terminal. The caller holds the lock.
func (s *screen) erase() {
	if s.shown {
		fmt.Fprint(s.stderr, eraseLine)
		s.shown = false
	}
}

// Write writes to standard output.
func (s *screen) Write(b []byte) (n int, _ error) {
	s.lock()
	defer s.unlock()
	if !s.stdoutIsFile {
		s.erase()
	}
	if s.writeErr == nil {
		n, s.writeErr = s.stdout.Write(b)
	}
	return n, s.writeErr
}

// escapedText is text whose line feeds and tabs are the command's own. The names in it have been escaped.
type escapedText string

// sprintf is fmt.Sprintf that escapes control characters. A string argument may be a name that a client has chosen, so
// its line feeds are escaped too. Other values, such as errors, may have several lines.
func sprintf(format string, args ...any) escapedText {
	escaped := slices.Clone(args)
	for i, arg := range args {
		if name, ok := arg.(string); ok {
			escaped[i] = escape.Name(name)
		}
	}
	return escapedText(escape.Lines(fmt.Sprintf(format, escaped...)))
}

// printf writes the result of sprintf to standard output.
func (s *screen) printf(format string, args ...any) {
	if !s.muted {
		fmt.Fprint(s, sprintf(format, args...))
	}
}

// warnf writes to standard error.
func (s *screen) warnf(format string, args ...any) {
	s.lock()
	defer s.unlock()
	s.erase()
	fmt.Fprint(s.stderr, sprintf(format, args...))
}

func (s *screen) outputError() error {
	s.lock()
	defer s.unlock()
	return s.writeErr
}

// logProgressEvery is how often a long command logs its progress if standard error is not a terminal.
const logProgressEvery = 10 * time.Second

// showProgress returns a function that shows how many of a unit are done. A total of 0 is unknown.
func (c *call) showProgress(unit string) func(done, total int64) {
	began := time.Now()
	terminal := isTerminal(c.env.stderr)
	lastLogged := began
	return func(done, total int64) {
		text := fmt.Sprintf("%d of %d %s (%d%%)", done, total, unit, 100*done/max(total, 1))
		if done > total { // the total is unknown, or was too low
			text = fmt.Sprintf("%d %s", done, unit)
		}
		text += fmt.Sprintf(", %.0f a second", float64(done)/time.Since(began).Seconds())
		c.setProgressLine(func() string { return text })
		if !terminal && time.Since(lastLogged) >= logProgressEvery {
			lastLogged = time.Now()
			c.warnf("vivarium %s: %s\n", c.tool.name, text)
		}
	}
}

// warnings is an io.Writer for a screen's standard error.
type warnings struct{ screen *screen }

func (w warnings) Write(b []byte) (int, error) {
	w.screen.warnf("%s", b)
	return len(b), nil
}

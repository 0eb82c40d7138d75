package kafkacli

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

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
	status   func() string
	activity string // the text of setActivity, until it has been reported
	shown    bool   // the progress line is on the terminal
	writeErr error  // of the first write to standard output that failed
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

// takeActivity returns and clears the text that setActivity has set, unless progress has replaced that text.
func (s *screen) takeActivity() (text string) {
	s.lock()
	defer s.unlock()
	text = s.activity
	s.activity = ""
	return text
}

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

// column is a column of a table. A longer cell pushes the rest of its line to the right, unless the column grows.
type column struct {
	title         string
	width         int
	grows, hidden bool
}

func col(title string, width int) column     { return column{title: title, width: width} }
func autoCol(title string, width int) column { return column{title: title, width: width, grows: true} }

func (col column) shownIf(shown bool) column {
	col.hidden = !shown
	return col
}

// missingCell is a cell without a value.
const missingCell = "-"

// numberCell formats n for a cell. A negative n is unknown.
func numberCell[N int32 | int64](n N) string {
	if n < 0 {
		return missingCell
	}
	return fmt.Sprint(n)
}

// table formats the titles and rows. Each row has a cell for every column, hidden ones included.
func table(rows [][]string, columns ...column) escapedText {
	titles := make([]string, len(columns))
	for i := range columns {
		titles[i] = columns[i].title
		for _, row := range rows {
			if columns[i].grows {
				columns[i].width = max(columns[i].width, utf8.RuneCountInString(escape.Name(row[i])))
			}
		}
	}

	var text strings.Builder
	for _, row := range append([][]string{titles}, rows...) {
		gap := ""
		for i, col := range columns {
			if !col.hidden {
				fmt.Fprintf(&text, "%s%-*s", gap, col.width, escape.Name(row[i]))
				gap = " "
			}
		}
		text.WriteByte('\n')
	}
	return escapedText(text.String())
}

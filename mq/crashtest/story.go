package crashtest

import (
	"fmt"
	"regexp"
	"runtime/debug"
	"strings"
	"sync"
	"time"
)

// exitsShownMax keeps a service that fails at every start from flooding the story.
const exitsShownMax = 10

// story is the event log of a round: the run of a crash test for one seed. A failing test prints it. Its methods are
// safe for concurrent use.
type story struct {
	seed   uint64
	timing *timing
	began  time.Time

	mu struct {
		sync.Mutex
		lines strings.Builder
		exits int
	}
}

func newStory(seed uint64, t *timing) *story { return &story{seed: seed, timing: t, began: time.Now()} }

// timeOf formats a time as the seconds since the round began.
func (s *story) timeOf(t time.Time) string { return fmt.Sprintf("%.3fs", t.Sub(s.began).Seconds()) }

func (s *story) add(format string, args ...any) {
	line := fmt.Sprintf("%10s  %s\n", s.timeOf(time.Now()), fmt.Sprintf(format, args...))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.lines.WriteString(line)
}

// addExit records that a process has returned by itself.
func (s *story) addExit(name string, err error) {
	s.mu.Lock()
	s.mu.exits++
	exits := s.mu.exits
	s.mu.Unlock()

	switch {
	case exits <= exitsShownMax:
		s.add("%s returns, and is started again: %v", name, err)
	case exits == exitsShownMax+1:
		s.add("processes keep returning; further returns are not listed")
	}
}

// report returns the story of a test.
func (s *story) report(test string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return fmt.Sprintf("seed %d, in %v:\n%sto run it again: %s\n", s.seed, s.timing, s.mu.lines.String(), commandFor(test))
}

// commandFor returns the shell command that runs only one test, with the build tags of this binary.
func commandFor(test string) string {
	tags := ""
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, setting := range info.Settings {
			if setting.Key == "-tags" {
				tags = " -tags " + setting.Value
			}
		}
	}

	// Anchor the name at each level of subtests, and escape single quotes for the shell.
	pattern := strings.NewReplacer("/", "$/^", "'", `'\''`).Replace(regexp.QuoteMeta(test))
	return "go test" + tags + " -run '^" + pattern + "$'"
}

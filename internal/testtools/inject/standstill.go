package inject

import (
	"fmt"
	"hash/fnv"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/stacks"
)

// Virtual time advances only while every goroutine of a synctest bubble is durably blocked. A goroutine that waits for
// a mutex or a socket is not, so if its wait needs time to pass, the test hangs. The watchdog notices that from
// outside, in real time: the bubble's stacks stay the same from one check to the next.
const (
	checkPeriod = 3 * time.Second
	// blockedChecks is after how many checks without a change a bubble is reported, if all its goroutines are blocked.
	blockedChecks = 1
	// busyChecks is the same for a bubble in which a goroutine runs, and may just have much to do.
	busyChecks = 10
	// fatalChecks is after how many such checks a crash test ends the test binary. Without the exit, go test might
	// show the report only at its timeout.
	fatalChecks = 15
	// culpritsShownMax bounds the stacks in a report.
	culpritsShownMax = 3
)

// bubbles watches the bubbles in which a test has started servers.
var bubbles watchdog

// stderr is read once, because package testing and tests assign to os.Stderr while the watchdog runs.
var stderr = os.Stderr

// The timer starts here, because one that is started inside a bubble runs in virtual time.
func init() { time.AfterFunc(checkPeriod, checkPeriodically) }

func checkPeriodically() {
	if test := bubbles.check(stderr); test != "" {
		fmt.Fprintf(stderr, "--- FAIL: %s (its virtual time has stood still for %v)\n", test, fatalChecks*checkPeriod)
		os.Exit(1)
	}
	time.AfterFunc(checkPeriod, checkPeriodically)
}

// watchdog finds bubbles that stand still. Any goroutine may call watch, and one at a time may call check.
type watchdog struct {
	mu struct {
		sync.Mutex
		added []*bubble // since the last check
	}
	watched map[string]*bubble // by id
}

// bubble is what the watchdog knows of one bubble.
type bubble struct {
	id, test   string
	crashTest  bool   // package crashtest has made it
	stacksHash uint64 // of its blocked goroutines
	unchanged  int    // how many checks in a row have found the same hash
}

// WatchCrashTest marks the caller's bubble as one that package crashtest has made. Only such a bubble can end the test
// binary. It must be called before servers start in the bubble.
func WatchCrashTest(test string) {
	bubbles.watch(&bubble{id: stacks.Current().Bubble, test: test, crashTest: true})
}

func (w *watchdog) watch(b *bubble) {
	b.id = strings.Clone(b.id) // the id is a slice of a whole stack trace
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.added = append(w.mu.added, b)
}

// adopt takes over the bubbles that were added, and reports whether there were any.
func (w *watchdog) adopt() bool {
	w.mu.Lock()
	added := w.mu.added
	w.mu.added = nil
	w.mu.Unlock()

	if w.watched == nil {
		w.watched = map[string]*bubble{}
	}
	for _, b := range added {
		if w.watched[b.id] == nil {
			w.watched[b.id] = b
		}
	}
	return len(added) > 0
}

// check reports each stuck bubble once. It returns the name of a test whose hang must end the test binary, or "".
// Reading the stacks stops the world, so check skips that if a bubble was added since the last call.
func (w *watchdog) check(out io.Writer) (hungTest string) {
	anyAdded := w.adopt()
	if anyAdded || len(w.watched) == 0 {
		return ""
	}
	members := map[string][]stacks.Goroutine{}
	for _, g := range stacks.All() {
		members[g.Bubble] = append(members[g.Bubble], g)
	}

	for id, b := range w.watched {
		b.countUnchanged(members[id])
		culprits := slices.DeleteFunc(slices.Clone(members[id]), isDurablyBlocked) // they keep time from advancing
		busy := slices.ContainsFunc(culprits, isBusy)
		reportAfter := blockedChecks
		if busy {
			reportAfter = busyChecks
		}
		// A busy bubble counts as hung only if the service under test is among the culprits.
		hung := !busy || slices.ContainsFunc(culprits, isCrashTestService)

		switch {
		case len(culprits) == 0 && b.unchanged > 0: // the bubble has ended
			delete(w.watched, id)
		case b.unchanged == reportAfter:
			b.report(out, culprits)
		case b.crashTest && hung && b.unchanged >= fatalChecks:
			hungTest = b.test
			delete(members, id) // so that the loop below sees only other tests
		}
	}

	// The exit is put off while another test runs, because that test may hold what the bubble waits for.
	for _, others := range members {
		if slices.ContainsFunc(others, isRunningTest) {
			return ""
		}
	}
	return hungTest
}

func isCrashTestService(g stacks.Goroutine) bool {
	return strings.Contains(g.Frames, "/crashtest.(*service).")
}

// isRunningTest reports whether a goroutine is that of a test which waits neither for its turn nor for a subtest.
func isRunningTest(g stacks.Goroutine) bool {
	return strings.Contains(g.Frames, "\ntesting.tRunner(") && !strings.HasPrefix(waitingFunction(g), "testing.")
}

// countUnchanged counts the checks in a row at which the same goroutines are blocked at the same places.
func (b *bubble) countUnchanged(members []stacks.Goroutine) {
	hash := fnv.New64a()
	for _, g := range members {
		if isBusy(g) {
			continue
		}
		for line := range strings.Lines(g.Frames) {
			if isLocation(line) { // arguments change when the collector moves a stack
				fmt.Fprint(hash, g.ID, line)
			}
		}
	}

	b.unchanged++
	if hash.Sum64() != b.stacksHash {
		b.stacksHash = hash.Sum64()
		b.unchanged = 0
	}
}

// isLocation reports whether a line of a stack trace names a file, and not a function.
func isLocation(line string) bool { return strings.HasPrefix(line, "\t") }

func isDurablyBlocked(g stacks.Goroutine) bool { return strings.Contains(g.State, "(durable)") }

// isBusy reports whether a goroutine can go on without the help of another.
func isBusy(g stacks.Goroutine) bool {
	waits := []string{"sync.", "chan ", "select", "IO wait"}
	return !isDurablyBlocked(g) && !slices.ContainsFunc(waits, func(w string) bool { return strings.HasPrefix(g.State, w) })
}

func (b *bubble) report(out io.Writer, culprits []stacks.Goroutine) {
	fmt.Fprintf(out, "%s: virtual time stands still in its synctest bubble.\n", b.test)
	for _, g := range culprits[:min(len(culprits), culpritsShownMax)] {
		fmt.Fprintf(out, "Goroutine %d %s.\n%v\n\n", g.ID, diagnose(g), g)
	}
	if b.crashTest {
		fmt.Fprintln(out, "For code that cannot live in a bubble, set crashtest.Config.RealTime.")
	} else {
		fmt.Fprintln(out, "For code that cannot live in a bubble, start the servers outside of one, with RealPorts if it needs sockets.")
	}
}

// diagnose says why a goroutine stops virtual time, and what cures that.
func diagnose(g stacks.Goroutine) string {
	switch {
	case isBusy(g):
		return "keeps running. If it is in a loop, make the loop wait, and end with its context"
	case strings.Contains(g.Frames, "/sarama") || strings.Contains(g.Frames, "rcrowley/go-metrics"):
		return "belongs to sarama, which does not work in a bubble"
	case strings.Contains(g.State, "Mutex") && strings.Contains(waitingFunction(g), "twmb/franz-go"):
		return "waits for a mutex of franz-go. Its locks work in a bubble only with franz-go 1.21 or newer, and go test -tags synctests"
	case strings.Contains(g.State, "Mutex") && strings.Contains(waitingFunction(g), "segmentio/kafka-go"):
		return "waits for a mutex that kafka-go holds until a broker responds. Drop that request instead of holding it up"
	case strings.Contains(g.State, "Mutex"):
		return "waits for a mutex. Do not hold that across a sleep or a request, or use a channel as the lock"
	case g.State == "IO wait":
		return "waits for a real socket or pipe. Dial through the test's network and use fakes"
	}
	return "waits for a channel or a WaitGroup from outside the bubble. Create that inside"
}

// waitingFunction returns the innermost function of a goroutine that is not the runtime's or package sync's.
func waitingFunction(g stacks.Goroutine) string {
	for line := range strings.Lines(g.Frames) {
		pkg, _, _ := strings.Cut(line, ".")
		if !isLocation(line) && !slices.Contains([]string{"runtime", "sync", "internal/sync"}, pkg) {
			return line
		}
	}
	return ""
}

// Report condenses the output of "go test -json", which it reads from standard input. It prints one line for each
// package, one for each skipped test with its reason, and the whole output of whatever failed.
//
// It exits with status 1 if anything failed or if no test ran.
package main

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"
)

const module = "github.com/vivarium-go/vivarium/"

// event is a line of "go test -json"; see "go doc test2json".
type event struct {
	Action, Package, Test, Output string
	Elapsed                       float64
}

// result is what has been read of a package that is still running.
type result struct {
	output          map[string][]string // of unfinished tests, by name; the package's own is under ""
	passed, skipped int
	parallel        map[string]bool    // the tests that have paused, whose time is not in their parents'
	seconds         map[string]float64 // by the name of a test that has no parent
}

type reporter struct {
	out  io.Writer
	show string // output lines that contain this text are printed even if their test passes
	each bool   // a package in which no test ran is a failure
	want string // a test that must run; empty once it has
	slow time.Duration
	// times gets a line for each test that has no parent: its seconds, its package and its name.
	times io.Writer

	running map[string]*result
	ran     int
	failed  bool
}

func main() {
	r := reporter{out: os.Stdout, times: io.Discard}
	flag.StringVar(&r.show, "show", "", "also print the lines of passing tests that contain this `text`")
	flag.BoolVar(&r.each, "each", false, "fail if no test ran in one of the packages")
	flag.StringVar(&r.want, "want", "", "fail unless the test or subtest of this `name` ran")
	flag.DurationVar(&r.slow, "slow", 0, "print the time of tests that take at least so long")
	flag.Func("times", "append each test's time to this `file`", func(name string) (err error) {
		r.times, err = os.OpenFile(name, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
		return err
	})
	flag.Parse()
	if !r.read(os.Stdin) {
		os.Exit(1)
	}
}

// read reports on all events of in. It returns true if tests ran and none failed.
func (r *reporter) read(in io.Reader) bool {
	r.running = make(map[string]*result)
	for lines := bufio.NewReader(in); ; {
		line, err := lines.ReadBytes('\n')
		var e event
		if json.Unmarshal(line, &e) == nil {
			r.handle(e)
		} else {
			fmt.Fprintf(r.out, "%s", line)
		}
		if err != nil {
			break
		}
	}
	for _, pkg := range slices.Sorted(maps.Keys(r.running)) { // the go command was killed
		r.endPackage(pkg, event{Action: "fail"})
	}
	switch {
	case r.failed:
		return false
	case r.want != "":
		fmt.Fprintf(r.out, "FAIL %s did not run\n", r.want)
		return false
	case r.ran == 0:
		fmt.Fprintln(r.out, "FAIL no test ran")
		return false
	}
	return true
}

func (r *reporter) handle(e event) {
	if e.Package == "" { // the compiler or vet
		fmt.Fprint(r.out, e.Output)
		return
	}
	pkg := strings.TrimPrefix(e.Package, module)
	if r.running[pkg] == nil {
		r.running[pkg] = &result{output: map[string][]string{}, parallel: map[string]bool{}, seconds: map[string]float64{}}
	}
	switch e.Action {
	case "output":
		if output := r.running[pkg].output; !strings.HasPrefix(e.Output, "=== ") {
			output[e.Test] = append(output[e.Test], e.Output)
		}
	case "pause":
		r.running[pkg].parallel[e.Test] = true
	case "pass", "fail", "skip":
		if e.Test == "" {
			r.endPackage(pkg, e)
		} else {
			r.endTest(pkg, e)
		}
	}
}

func (r *reporter) endTest(pkg string, e event) {
	res := r.running[pkg]
	output := strings.Join(res.output[e.Test], "")
	delete(res.output, e.Test)
	r.ran++
	if top, _, isSubtest := strings.Cut(e.Test, "/"); !isSubtest || res.parallel[e.Test] {
		res.seconds[top] += e.Elapsed
	}
	if e.Test == r.want {
		r.want = ""
	}
	if r.slow > 0 && e.Elapsed >= r.slow.Seconds() {
		fmt.Fprintf(r.out, "time %s %s: %.0fs\n", pkg, e.Test, e.Elapsed)
	}
	switch e.Action {
	case "fail":
		r.failed = true
		fmt.Fprintf(r.out, "FAIL %s %s\n%s", pkg, e.Test, output)
	case "skip":
		res.skipped++
		fmt.Fprintf(r.out, "skip %s %s: %s\n", pkg, e.Test, skipReason(output))
	case "pass":
		res.passed++
		for line := range strings.Lines(output) {
			if r.show != "" && strings.Contains(line, r.show) {
				fmt.Fprintf(r.out, "     %s %s: %s", pkg, e.Test, logPrefix.ReplaceAllString(line, ""))
			}
		}
	}
}

func (r *reporter) endPackage(pkg string, e event) {
	res := r.running[pkg]
	delete(r.running, pkg)
	for _, test := range slices.Sorted(maps.Keys(res.seconds)) {
		fmt.Fprintf(r.times, "%.2f %s %s\n", res.seconds[test], pkg, test)
	}
	switch {
	case e.Action == "fail":
		r.failed = true
		for _, test := range slices.Sorted(maps.Keys(res.output)) { // after a timeout or a crash, tests are unfinished
			fmt.Fprintf(r.out, "FAIL %s %s\n%s", pkg, test, strings.Join(res.output[test], ""))
		}
	case res.passed+res.skipped > 0:
		fmt.Fprintf(r.out, "ok   %s %.1fs: %d passed, %d skipped\n", pkg, e.Elapsed, res.passed, res.skipped)
	case r.each:
		r.failed = true
		fmt.Fprintf(r.out, "FAIL %s: no test ran\n", pkg)
	}
}

// logPrefix matches the position with which package testing starts a log entry.
var logPrefix = regexp.MustCompile(`(?m)^ +\S+\.go:\d+: `)

// skipReason returns the last log entry in the output of a skipped test, on one line.
func skipReason(output string) string {
	output, _, _ = strings.Cut(output, "--- SKIP")
	entries := logPrefix.Split(output, -1)
	if reason := strings.Fields(entries[len(entries)-1]); len(reason) > 0 {
		return strings.Join(reason, " ")
	}
	return "no reason given"
}

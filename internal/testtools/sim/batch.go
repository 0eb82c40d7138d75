package sim

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// This file runs a simulation for many seeds. A mark is a named counter of an event in a run (Engine.Mark). A batch can
// require marks, to prove that its seeds reach the rare cases.

// largeSample is the multiple of Batch.RequiredSeeds from which a missed mark is no longer put down to chance.
const largeSample = 30

// Batch runs a simulation over a range of seeds.
type Batch struct {
	// Package and Name make the replay command: go test Package -run '^Name$' -seeds N.
	Package, Name string
	// Seeds is the range that runs without the flag -seeds: "first-last".
	Seeds string
	// Required lists the marks that seeds 1 to RequiredSeeds reach. A range that includes those seeds fails if it
	// misses one, and so does a range that is largeSample times as long. Any other range may miss a rare mark by
	// chance, so only its violations count.
	Required      []string
	RequiredSeeds int
	// Run runs one seed. A panic counts as an error. It is called from several
	// goroutines, each with its own engine.
	Run func(e *Engine) error
}

// Report is the result of a range of seeds.
type Report struct {
	Seeds   int
	Steps   uint64
	Virtual time.Duration // summed over the seeds
	Marks   map[string]uint64
	Failed  []Failure // ordered by seed; at most a few, since a batch stops soon after a failure
}

// Failure is a seed that failed.
type Failure struct {
	Seed uint64
	Err  error
}

// Test runs the seeds of the flag -seeds, or else b.Seeds, and logs the report. It fails t for a failed seed or a
// missed mark. It replays the first failed seed with a trace, which it writes to t's artifact directory and whose end
// it logs.
func (b Batch) Test(t *testing.T) {
	t.Helper()
	spec := b.Seeds
	if *seedsFlag != "" {
		spec = *seedsFlag
	}
	first, last, err := ParseSeeds(spec)
	if err != nil {
		t.Fatalf("-seeds: %v", err)
	}

	start := time.Now()
	rep := b.Range(first, last)
	t.Logf("seeds %d-%d: %d run in %v, %v virtual, %d steps\n%s", first, last, rep.Seeds,
		time.Since(start).Round(time.Millisecond), rep.Virtual.Round(time.Second), rep.Steps, rep.marks())

	for _, f := range rep.Failed {
		t.Errorf("seed %d: %v\nreplay: go test %s -run '^%s$' -v -seeds %d", f.Seed, f.Err, b.Package, b.Name, f.Seed)
	}
	if len(rep.Failed) > 0 {
		b.replay(t, rep.Failed[0].Seed)
		return
	}
	for _, m := range b.missed(first, rep) {
		t.Errorf("mark %q was never reached in %d seeds", m, rep.Seeds)
	}
}

// missed returns the required marks that the range starting at first had to reach and did not.
func (b Batch) missed(first uint64, rep Report) []string {
	coversRequired := first <= 1 && int(first)+rep.Seeds > b.RequiredSeeds
	if !coversRequired && rep.Seeds < largeSample*b.RequiredSeeds {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(b.Required), func(m string) bool { return rep.Marks[m] > 0 })
}

// Range runs the seeds first to last on all processors and stops soon after the first failure.
func (b Batch) Range(first, last uint64) Report {
	var (
		mu   sync.Mutex
		next = first
		rep  = Report{Marks: make(map[string]uint64)}
		wg   sync.WaitGroup
	)

	nextSeed := func() (uint64, bool) {
		mu.Lock()
		defer mu.Unlock()
		if next > last || len(rep.Failed) > 0 {
			return 0, false
		}
		next++
		return next - 1, true
	}

	for range runtime.GOMAXPROCS(0) {
		wg.Go(func() {
			for seed, ok := nextSeed(); ok; seed, ok = nextSeed() {
				e := NewEngine(seed)
				err := b.runSeed(e)
				mu.Lock()
				rep.add(e, err)
				mu.Unlock()
			}
		})
	}

	wg.Wait()
	slices.SortFunc(rep.Failed, func(x, y Failure) int { return int(int64(x.Seed - y.Seed)) })
	return rep
}

func (b Batch) runSeed(e *Engine) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("panic: %v\n%s", r, debug.Stack())
		}
	}()
	return b.Run(e)
}

func (b Batch) replay(t *testing.T, seed uint64) {
	t.Helper()
	var buf bytes.Buffer
	e := NewEngine(seed)
	e.TraceTo(&buf)
	err := b.runSeed(e)

	name := filepath.Join(t.ArtifactDir(), fmt.Sprintf("seed-%d.txt", seed))
	if werr := os.WriteFile(name, buf.Bytes(), 0o600); werr != nil {
		t.Errorf("trace: %v", werr)
	}

	lines := strings.Split(strings.TrimRight(buf.String(), "\n"), "\n")
	const tail = 80
	if len(lines) > tail {
		lines = lines[len(lines)-tail:]
	}
	t.Logf("trace of seed %d in %s (kept with -artifacts), its end:\n%s\n%v", seed, name, strings.Join(lines, "\n"), err)
}

func (r *Report) add(e *Engine, err error) {
	r.Seeds++
	r.Steps += e.steps
	r.Virtual += e.now
	for k, v := range e.marks {
		r.Marks[k] += v
	}
	if err != nil {
		r.Failed = append(r.Failed, Failure{Seed: e.seed, Err: err})
	}
}

func (r *Report) marks() string {
	var b strings.Builder
	for i, k := range slices.Sorted(maps.Keys(r.Marks)) {
		if i > 0 {
			b.WriteString("  ")
		}
		fmt.Fprintf(&b, "%s=%d", k, r.Marks[k])
	}
	return b.String()
}

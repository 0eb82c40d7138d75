// Command grow finds costs that grow faster than their job. A kind is something of which a program may have many, such
// as quotas. For each kind, grow runs a workload with N of them and with 10 N. It prints the processor time, the
// elapsed time and the allocated bytes of both, and the ratio of the processor times. For the cost of all items, a
// ratio of 10 is linear and 100 quadratic; for the cost of each operation, 1 is flat. Servers and clients run in one
// process, and both count.
//
//	cd internal/bench
//	go run ./cmd/grow             # all kinds, about two minutes
//	go run ./cmd/grow -kind quotas -n 1000
package main

import (
	"cmp"
	"flag"
	"fmt"
	"log"
	"regexp"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/vivarium-go/vivarium/internal/bench"
)

// smallRuns is how many runs of the smaller number give a median. One alone is too short to be steady.
const smallRuns = 3

func main() {
	only := flag.String("kind", "", "regular expression: which kinds, by name; empty: all")
	size := flag.Int("n", 0, "the smaller number; 0: the kind's own")
	flag.Parse()
	which, err := regexp.Compile(*only)
	if err != nil {
		log.Fatal(err)
	}
	if *size < 0 {
		log.Fatalf("-n is %d, which is negative", *size)
	}
	kinds := slices.DeleteFunc(slices.Clone(bench.Kinds), func(kind bench.Kind) bool { return !which.MatchString(kind.Name) })
	if len(kinds) == 0 {
		log.Fatalf("there is no kind %q", *only)
	}

	// Virtual time needs a *testing.T.
	matchAll := func(_, _ string) (bool, error) { return true, nil }
	testing.Main(matchAll, []testing.InternalTest{{Name: "grow", F: func(t *testing.T) {
		for _, kind := range kinds {
			printRow(t, kind, cmp.Or(*size, kind.N))
		}
	}}}, nil, nil)
}

func printRow(t *testing.T, kind bench.Kind, n int) {
	small := medianCost(t, kind, n, smallRuns)
	large := medianCost(t, kind, 10*n, 1)
	of := "all"
	if kind.Each != "" {
		of = "each " + kind.Each
	}
	ratio := float64(large.Processor) / float64(small.Processor)
	fmt.Printf("%-26s %-13s %s  %s  %4.1f times\n", kind.Name, of, cell(n, small), cell(10*n, large), ratio)
}

func cell(n int, cost bench.Cost) string {
	millis := func(d time.Duration) float64 { return d.Seconds() * 1000 }
	return fmt.Sprintf("%7d: %8.3f ms in %8.3f ms, %6d KiB", n, millis(cost.Processor), millis(cost.Elapsed), cost.Bytes>>10)
}

// medianCost runs a kind's workload of size n some times, and returns the run with the median processor time.
func medianCost(t *testing.T, kind bench.Kind, n, runs int) bench.Cost {
	var costs []bench.Cost
	run := func(t *testing.T) {
		cost, err := kind.Measure(t.Context(), n)
		if err != nil {
			t.Fatalf("%d %s: %v", n, kind.Name, err)
		}
		costs = append(costs, cost)
	}
	for range runs {
		if kind.Virtual {
			synctest.Test(t, run)
		} else {
			run(t)
		}
	}
	slices.SortFunc(costs, func(a, b bench.Cost) int { return cmp.Compare(a.Processor, b.Processor) })
	return costs[runs/2]
}

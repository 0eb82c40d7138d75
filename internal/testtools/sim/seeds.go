package sim

import (
	"flag"
	"fmt"
	"strconv"
	"strings"
	"testing"
)

var seedsFlag = flag.String("seeds", "", "the seeds of randomized tests, first-last or one alone, instead of each test's few")

// Seeds returns the seeds that a randomized test runs: those of the flag -seeds, or else the range whole, or the range
// sample if sweeps are [Sampled]. A range is "first-last" or one seed.
func Seeds(t testing.TB, whole, sample string) []uint64 {
	t.Helper()
	spec := whole
	switch {
	case *seedsFlag != "":
		spec = *seedsFlag
	case Sampled():
		spec = sample
	}
	first, last, err := ParseSeeds(spec)
	if err != nil {
		t.Fatalf("-seeds: %v", err)
	}

	var seeds []uint64
	for i := range last - first + 1 {
		seeds = append(seeds, first+i)
	}
	return seeds
}

// ParseSeeds parses "first-last" or a single seed, in any base that Go writes.
func ParseSeeds(s string) (first, last uint64, err error) {
	a, z, isRange := strings.Cut(s, "-")
	if first, err = strconv.ParseUint(a, 0, 64); err != nil {
		return 0, 0, fmt.Errorf("seeds %q: %w", s, err)
	}
	if !isRange {
		return first, first, nil
	}
	if last, err = strconv.ParseUint(z, 0, 64); err != nil {
		return 0, 0, fmt.Errorf("seeds %q: %w", s, err)
	}
	if last < first {
		return 0, 0, fmt.Errorf("seeds %q: the last is below the first", s)
	}
	return first, last, nil
}

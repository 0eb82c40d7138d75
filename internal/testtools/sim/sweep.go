package sim

import (
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
)

// wholeSweeps is the environment variable that makes all sweeps whole. A flag would have to be known to every package.
const wholeSweeps = "VIVARIUM_WHOLE_SWEEPS"

// Sampled reports whether a sweep, which repeats one path for each seed, byte or crash, tries only a sample. It does
// under -short, and unless VIVARIUM_WHOLE_SWEEPS is set, as the scripts in .ci do.
func Sampled() bool { return testing.Short() || !Thorough() }

// Thorough reports whether VIVARIUM_WHOLE_SWEEPS is set. It is for sweeps that short runs on other systems need too.
func Thorough() bool { return os.Getenv(wholeSweeps) != "" }

// Sweeps make much garbage on small heaps, so collecting it less often takes up to a third off their time. Benchmarks
// keep the default.
func init() {
	benchmarks := slices.ContainsFunc(os.Args, func(arg string) bool { return strings.HasPrefix(arg, "-test.bench") })
	if os.Getenv("GOGC") == "" && os.Getenv("GOMEMLIMIT") == "" && !benchmarks {
		debug.SetGCPercent(400)
		debug.SetMemoryLimit(2 << 30)
	}
}

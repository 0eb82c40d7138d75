// Command grow finds costs that grow faster than linearly. A kind is something of which a broker may have many, such as
// quotas. For each kind, grow runs a workload with N of them and with 10 N, on one broker in memory. It prints both
// processor times and their ratio: about 10 is linear, and about 100 quadratic. The times include the client, which
// runs in the same process.
//
//	cd internal/bench
//	go run ./cmd/grow             # all kinds, under a minute
//	go run ./cmd/grow -kind quotas -n 1000
package main

import (
	"context"
	"flag"
	"fmt"
	"log"

	"github.com/vivarium-go/vivarium/internal/bench"
)

// smallRuns is how many runs of the smaller number are averaged. One alone is too short to be steady.
const smallRuns = 5

func main() {
	only := flag.String("kind", "", "measure only this kind")
	size := flag.Int("n", 0, "the smaller number; 0: the kind's own")
	flag.Parse()
	found := false
	for _, kind := range bench.Kinds {
		if *only != "" && *only != kind.Name {
			continue
		}
		found = true
		if *size > 0 {
			kind.N = *size
		}
		small := meanSeconds(kind, kind.N, smallRuns)
		large := meanSeconds(kind, 10*kind.N, 1)
		fmt.Printf("%-18s %8d: %.3f s  %9d: %.3f s  %.1f times\n", kind.Name, kind.N, small, 10*kind.N, large, large/small)
	}
	if !found {
		log.Fatalf("there is no kind %q", *only)
	}
}

// meanSeconds returns the processor time of a kind's workload of size n, averaged over some runs.
func meanSeconds(kind bench.Kind, n, runs int) (mean float64) {
	for range runs {
		seconds, err := kind.Seconds(context.Background(), n)
		if err != nil {
			log.Fatalf("%d %s: %v", n, kind.Name, err)
		}
		mean += seconds / float64(runs)
	}
	return mean
}

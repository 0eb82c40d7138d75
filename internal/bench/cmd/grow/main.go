// Command grow prints the processor time for some things of a kind and for ten times as many, on one broker in memory.
// The client runs in the same process, and is included.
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
		if found = true; *size > 0 {
			kind.N = *size
		}
		var seconds [2]float64
		for i, n := range []int{kind.N, 10 * kind.N} {
			runs := []int{smallRuns, 1}[i]
			for range runs {
				s, err := kind.Seconds(context.Background(), n)
				if err != nil {
					log.Fatalf("%d %s: %v", n, kind.Name, err)
				}
				seconds[i] += s / float64(runs)
			}
		}
		fmt.Printf("%-18s %8d: %.3f s  %9d: %.3f s  %.1f times\n", kind.Name, kind.N, seconds[0], 10*kind.N, seconds[1], seconds[1]/seconds[0])
	}
	if !found {
		log.Fatalf("there is no kind %q", *only)
	}
}

package sicknode

import (
	"fmt"
	"iter"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// victims are the values of the flag -victim. A role is resolved when its fault begins.
var victims = []string{"zk-leader", "controller", "1", "2", "3"}

// step is one fault of a schedule.
type step struct {
	fault  fault
	victim string
	seed   uint64 // for the fault's own choices
}

// selectFaults returns the families of the faults that a comma-separated list of names and patterns matches.
func selectFaults(list string) ([][]fault, error) {
	families := catalogue()
	if list == "" || list == "all" {
		return families, nil
	}
	var names []string
	for _, f := range slices.Concat(families...) {
		names = append(names, f.name)
	}
	wanted := map[string]bool{}
	for pattern := range strings.SplitSeq(list, ",") {
		found := false
		for _, name := range names {
			if ok, _ := path.Match(pattern, name); ok { // a malformed pattern matches nothing
				wanted[name], found = true, true
			}
		}
		if !found {
			return nil, fmt.Errorf("-faults: %q matches none of: %s", pattern, strings.Join(names, " "))
		}
	}
	return keepFaults(families, func(f fault) bool { return wanted[f.name] }), nil
}

// keepFaults returns the families with only the faults that keep accepts, and without the families that become empty.
func keepFaults(families [][]fault, keep func(fault) bool) (kept [][]fault) {
	for _, family := range families {
		if family = slices.DeleteFunc(slices.Clone(family), func(f fault) bool { return !keep(f) }); len(family) > 0 {
			kept = append(kept, family)
		}
	}
	return kept
}

// schedule yields each fault once in every round, without end. The families take turns, so that a short run has some
// of each. An empty victim lets the seed choose.
func schedule(seed uint64, families [][]fault, victim string) iter.Seq[step] {
	return func(yield func(step) bool) {
		random := rand.New(rand.NewPCG(seed, 0))
		for {
			for _, f := range interleave(random, families) {
				s := step{f, victims[random.IntN(len(victims))], random.Uint64()}
				if victim != "" {
					s.victim = victim
				}
				if !yield(s) {
					return
				}
			}
		}
	}
}

func interleave(random *rand.Rand, families [][]fault) (round []fault) {
	var left [][]fault
	for _, i := range random.Perm(len(families)) {
		family := slices.Clone(families[i])
		random.Shuffle(len(family), func(a, b int) { family[a], family[b] = family[b], family[a] })
		left = append(left, family)
	}
	for len(left) > 0 {
		for i, family := range left {
			round, left[i] = append(round, family[0]), family[1:]
		}
		left = slices.DeleteFunc(left, func(family []fault) bool { return len(family) == 0 })
	}
	return round
}

func TestSchedule(t *testing.T) {
	first := func(n int, seed uint64, list string) (names []string) {
		families, err := selectFaults(list)
		require.NoError(t, err)
		for s := range schedule(seed, families, "") {
			if names = append(names, s.fault.name); len(names) == n {
				break
			}
		}
		return names
	}
	all := len(slices.Concat(catalogue()...))
	require.Equal(t, first(2*all, 1, ""), first(2*all, 1, ""))
	require.NotEqual(t, first(all, 1, ""), first(all, 2, ""))
	require.Len(t, slices.Compact(slices.Sorted(slices.Values(first(all, 1, "all")))), all, "a round has each fault once")
	require.ElementsMatch(t, []string{"freeze", "drop-kafka", "drop-kafka-in", "drop-kafka-out"}, first(4, 1, "freeze,drop-kafka*"))
	require.Contains(t, first(2, 1, "freeze,drop*"), "freeze", "families take turns")

	_, err := selectFaults("kill,frieze")
	require.ErrorContains(t, err, `"frieze" matches none of: kill `)
}

//go:build integration

package model_test

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
)

var (
	stepsFlag = flag.String("steps", "", "the sequence that TestSteps runs, with semicolons between its steps")
	placeFlag = flag.String("place", inMemory.name, "where TestSteps runs")
)

func TestSequences(t *testing.T) {
	t.Parallel()
	var covered coverage
	t.Cleanup(func() { covered.check(t) })

	for _, p := range places {
		t.Run(p.name, func(t *testing.T) {
			t.Parallel()
			for _, seed := range sim.Seeds(t, p.wholeSeeds, p.sampleSeeds) {
				t.Run(fmt.Sprint(seed), func(t *testing.T) {
					steps := generate(seed, p)
					m := verify(t, p, steps)
					if seed <= fixedSeedMax {
						covered.add(steps, m)
					}
				})
			}
		})
	}
}

// verify fails the test if the product and the model disagree on a sequence. It returns the model's last state.
func verify(t *testing.T, p place, steps sequence) *model {
	m := replay(p, run(t, p, steps), "")
	if m.gaveUp {
		t.Logf("the model gave up at step %d of %d: %s", m.step, len(steps), m.gaveUpOn)
	}
	if m.disagreement != nil {
		shortest, d := shrink(t, p, steps, m.disagreement)
		t.Errorf("%s\ngo test -tags integration ./mq/internal/tests/model -run TestSteps -v -place %s -steps '%s'", d, p.name, shortest)
	}
	return m
}

// shrink drops steps, words and options for as long as the kind of disagreement stays.
func shrink(t *testing.T, p place, steps sequence, d *disagreement) (sequence, *disagreement) {
	steps = steps[:d.step+1]
	try := func(simpler sequence) {
		if next := check(p, run(t, p, simpler)); next != nil && next.kind == d.kind {
			steps = simpler[:next.step+1]
			d = next
		}
	}

	for _, size := range []int{4, 1} {
		for end := len(steps) - 1; end >= size; end = min(end-size, len(steps)-1) {
			try(slices.Delete(slices.Clone(steps), end-size, end))
		}
	}
	for _, part := range []string{
		" elsewhere", " named", " soon", " late", " urgent", " ttl", " again", " key1", " key2", " key3", " reject", " fail", " hold",
		" apart", " shared", " on", " off", " commit", " inorder", " unique", " plain", ",results", ",paced",
		",levels", ",ordered", ",limited", ",once", ",odd", ",even",
	} {
		if text := steps.String(); strings.Contains(text, part) {
			try(parseSequence(strings.ReplaceAll(text, part, "")))
		}
	}
	return steps, d
}

// TestSteps runs one sequence, and logs its facts and the warnings.
func TestSteps(t *testing.T) {
	text := *stepsFlag
	if text == "" {
		text = "send job:a/a; receive job:a/a reject; look"
	}
	i := slices.IndexFunc(places, func(p place) bool { return p.name == *placeFlag })
	require.GreaterOrEqual(t, i, 0, "no such place")

	events := run(t, places[i], parseSequence(text))
	for _, e := range events {
		for _, warning := range e.warnings {
			fmt.Fprint(t.Output(), "    ", warning)
		}
		if line := describe(e.fact); line != "" {
			fmt.Fprintf(t.Output(), "step %d at %s: %s\n", e.step, e.at.UTC().Format("Jan 2 15:04:05.0"), line)
		}
	}
	if d := check(places[i], events); d != nil {
		t.Error(d)
	}
}

// TestMutants plants a fault in each feature, which a scene or a seed must find. Without the flag it only checks that
// the faults still apply.
//
//	go test -tags integration ./mq/internal/tests/model -run TestMutants -v -mutants all
func TestMutants(t *testing.T) {
	sim.Mutants{Dir: "../../..", Tests: "TestStoppedConsumers|TestSinks|TestScenes|TestSequences", Args: []string{"-seeds=1-100", "-test.parallel=7"}}.Test(t)
}

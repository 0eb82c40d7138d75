//go:build integration

package model_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"text/tabwriter"
)

// An option is a feature of a message or a queue. Options that are each right alone can be wrong together, so every
// seed draws them independently, and the sequences must cover every pair. A new option joins the list, gets its word in
// generator.wordFor or its field in target, and is recognized by step.uses.
type option string

const (
	optionDelay       option = "delay"
	optionTTL         option = "TTL"
	optionPriority    option = "priority"
	optionOrder       option = "order"
	optionLimits      option = "limits"
	optionWindow      option = "window"
	optionCoalesce    option = "Coalesce"
	optionReplace     option = "Replace"
	optionRepeat      option = "Repeat"
	optionResults     option = "results"
	optionTransaction option = "transaction"
)

var options = []option{
	optionDelay, optionTTL, optionPriority, optionOrder, optionLimits, optionWindow, optionCoalesce, optionReplace, optionResults,
	optionTransaction, optionRepeat,
}

// uses reports whether an option applies to the messages of a send.
func (s step) uses(o option) bool {
	hasKey := s.oneOf(key1, key2, key3, on, off) != ""
	switch o {
	case optionDelay:
		return s.has(soon) || s.has(late)
	case optionTTL:
		return s.has(mortal)
	case optionPriority:
		return s.has(urgent)
	case optionOrder:
		return hasKey && (s.target.ordered || s.has(inOrder))
	case optionLimits:
		return hasKey && (s.target.limited || s.target.paced)
	case optionWindow:
		return s.target.once || s.has(unique)
	case optionCoalesce:
		return s.has(on) || s.has(off)
	case optionReplace:
		return s.has(named)
	case optionRepeat:
		return s.has(repeating)
	case optionResults:
		return s.target.results
	case optionTransaction:
		return s.has(commit)
	}
	panic("no such option: " + o)
}

const (
	// gaveUpPercentMax bounds the share of sequences on which the model gives up, and checks no further.
	gaveUpPercentMax = 2
	// sequencesForCoverage is the least number of sequences that coverage judges. A handful of seeds proves no rate.
	sequencesForCoverage = 50
	// fixedSeedMax is the last seed that coverage counts. Later ones differ from run to run, and could fail by chance.
	fixedSeedMax = 1_000_000
)

// coverage counts what the sequences of a test have checked. It is safe for concurrent use.
type coverage struct {
	mu        sync.Mutex
	sequences int
	gaveUp    map[string]int    // by what the model could not tell
	pairs     map[[2]option]int // the sends that have used both options, in sequences that were checked to their end
}

// add counts a sequence, of which m is the model's last state.
func (c *coverage) add(steps sequence, m *model) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.sequences == 0 {
		c.gaveUp = map[string]int{}
		c.pairs = map[[2]option]int{}
	}
	c.sequences++
	if m.gaveUp {
		c.gaveUp[m.gaveUpOn]++
		return
	}

	for _, s := range only(steps, func(s step) bool { return s.verb == send }) {
		used := only(options, s.uses)
		for i, a := range used {
			for _, b := range used[:i] {
				c.pairs[[2]option{a, b}]++
			}
		}
	}
}

// check prints the counts. It fails the test if a pair is missing, or if the model has given up too often.
func (c *coverage) check(t *testing.T) {
	c.mu.Lock()
	defer c.mu.Unlock()
	table, missing := c.pairTable()
	t.Logf("sends with each pair of options, in %d sequences:\n%s", c.sequences, table)
	gaveUp := 0
	for _, unknown := range slices.Sorted(maps.Keys(c.gaveUp)) {
		t.Logf("in %d, the model could not tell %s", c.gaveUp[unknown], unknown)
		gaveUp += c.gaveUp[unknown]
	}

	if c.sequences < sequencesForCoverage {
		return
	}
	if len(missing) > 0 {
		t.Errorf("no send has used these pairs of options: %v", missing)
	}
	if gaveUp*100 > c.sequences*gaveUpPercentMax {
		t.Errorf("the model gave up on %d of %d sequences, which is over %d %%", gaveUp, c.sequences, gaveUpPercentMax)
	}
}

// pairTable returns the counts as a triangle, and the pairs that have none.
func (c *coverage) pairTable() (table string, missing [][2]option) {
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', tabwriter.AlignRight)
	for _, column := range append([]option{""}, options[:len(options)-1]...) {
		fmt.Fprint(w, column, "\t")
	}
	for i, row := range options[1:] {
		fmt.Fprint(w, "\n", row, "\t")
		for _, column := range options[:i+1] {
			pair := [2]option{row, column}
			fmt.Fprint(w, c.pairs[pair], "\t")
			if c.pairs[pair] == 0 {
				missing = append(missing, pair)
			}
		}
		fmt.Fprint(w, strings.Repeat("\t", len(options)-i-2))
	}
	fmt.Fprintln(w)
	_ = w.Flush() // a strings.Builder does not fail
	return text.String(), missing
}

package sim

import (
	"math/rand/v2"
	"slices"
	"time"
)

// Fault is something that a Nemesis does now and then.
type Fault struct {
	Name string
	// Mean is the mean time between two injections while the fault is on; each seed
	// draws its own within a factor of three.
	Mean time.Duration
	// Do injects the fault, and reports whether it had an effect.
	Do func(r *rand.Rand) bool
	// Always enables the fault in every seed and period, regardless of the limit. It is for actions that end other
	// faults.
	Always bool
}

// Nemesis makes faults happen. Each seed has its own set of faults; the set in
// force rotates every quarter of a minute or so, and about a quarter of all periods
// have none, so that the system recovers and reaches new states.
type Nemesis struct {
	e       *Engine
	r       *rand.Rand
	faults  []Fault
	stop    time.Duration
	on      []bool // by index of faults: whether the fault is enabled in this period
	effects int
	limit   int
}

// NewNemesis draws a set of faults and lets them happen from now to virtual time
// until. It stops after limit injections that had an effect (0: no limit).
func NewNemesis(e *Engine, until time.Duration, limit int, faults []Fault) *Nemesis {
	n := &Nemesis{e: e, r: e.Rand("nemesis"), stop: until, limit: limit}
	n.draw(faults)
	n.on = make([]bool, len(n.faults))
	n.rotate(15 * time.Second)
	for i := range n.faults {
		n.schedule(i)
	}
	return n
}

// draw picks each fault with probability one half, and at least one that is not marked Always.
func (n *Nemesis) draw(faults []Fault) {
	var skipped []Fault
	add := func(f Fault) {
		f.Mean = time.Duration(float64(f.Mean) * LogUniform(n.r, 1.0/3, 3))
		n.faults = append(n.faults, f)
	}

	for _, f := range faults {
		if f.Always || Chance(n.r, 0.5) {
			add(f)
		} else {
			skipped = append(skipped, f)
		}
	}
	drewOne := slices.ContainsFunc(n.faults, func(f Fault) bool { return !f.Always })
	if !drewOne && len(skipped) > 0 {
		add(skipped[n.r.IntN(len(skipped))])
	}
}

// Stop ends the faults now.
func (n *Nemesis) Stop() { n.stop = n.e.now }

// Effects returns the number of injections that had an effect.
func (n *Nemesis) Effects() int { return n.effects }

// rotate begins a period, and draws the faults that are enabled in it. period is the mean length.
func (n *Nemesis) rotate(period time.Duration) {
	quiet := Chance(n.r, 0.25)
	for i := range n.on {
		n.on[i] = !quiet && Chance(n.r, 0.7)
	}
	n.e.After(Exp(n.r, period), func() {
		if n.e.now < n.stop {
			n.rotate(period)
		}
	})
}

// schedule tries fault i again and again, at random intervals.
func (n *Nemesis) schedule(i int) {
	f := &n.faults[i]
	n.e.After(Exp(n.r, f.Mean), func() {
		limitReached := !f.Always && n.limit > 0 && n.effects >= n.limit
		if n.e.now >= n.stop || limitReached {
			return
		}
		if (n.on[i] || f.Always) && f.Do(n.r) {
			n.effects++
			n.e.Mark("fault." + f.Name)
			n.e.Tracef("fault %s", f.Name)
		}
		n.schedule(i)
	})
}

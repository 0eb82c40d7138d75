//go:build integration

package model_test

import (
	"math/rand/v2"
	"slices"
)

// A generator makes one sequence. Each seed uses only a few of the queues, verbs and features, so that those meet each
// other often.
type generator struct {
	rng    *rand.Rand
	queues []target
	verbs  []verb // a frequent verb is listed several times

	options map[option]bool // those that this seed may use

	filters, kills bool
}

func generate(seed uint64, p place) (steps sequence) {
	g := &generator{rng: rand.New(rand.NewPCG(seed, 12))}
	g.filters = g.oneIn(3)
	g.kills = g.oneIn(3)
	g.options = map[option]bool{}
	for _, o := range options {
		g.options[o] = g.oneIn(2)
	}
	lifeCycles := g.oneIn(5) // queues come and go on one topic
	g.chooseQueues(lifeCycles)
	g.chooseVerbs(p, lifeCycles)

	for range 10 + g.rng.IntN(20) {
		steps = append(steps, g.step())
	}
	return append(steps, g.ending()...)
}

func (g *generator) oneIn(n int) bool { return g.rng.IntN(n) == 0 }

// draws decides whether a queue or a message has an option. No other option affects that.
func (g *generator) draws(o option) bool { return g.options[o] && g.oneIn(2) }

func pick[T any](g *generator, from ...T) T { return from[g.rng.IntN(len(from))] }

func (g *generator) chooseQueues(onOneTopic bool) {
	pool := []string{"job:a/a", "job:a/a", "event:x/a", "event:x/a", "event:y/a", "event:y/a", "event:z/b", "job:b/b"}
	if g.oneIn(3) { // what the manual advises against
		pool = append(pool, "event:x/b", "event:x/b", "job:w/a", "job:w/a", "job:v/a", "event:a/a", "job:a/b")
	}
	allHaveLevels := g.draws(optionPriority)

	for range 2 + g.rng.IntN(2) {
		q := parseTarget(pick(g, pool...))
		if onOneTopic {
			q.topic = "a"
		}
		q.levels = allHaveLevels || g.draws(optionPriority)
		q.ordered = g.draws(optionOrder)
		q.once = g.draws(optionWindow)
		q.results = g.draws(optionResults)
		if g.draws(optionLimits) {
			q.paced = g.oneIn(4)
			q.limited = !q.paced
		}
		if g.filters {
			q.filter = pick(g, everything, onlyOdd, onlyOdd, onlyEven)
		}
		for _, other := range g.queues {
			if other.name == q.name { // the model knows no receivers that differ in their guarantees
				q.ordered = other.ordered
				q.once = other.once
				q.limited = other.limited
				q.paced = other.paced
				q.results = other.results
			}
		}
		g.queues = append(g.queues, q)
	}
}

func (g *generator) chooseVerbs(p place, lifeCycles bool) {
	rare := []verb{
		redrive, redrive, resend, drop, purge, cancel, cancel, cancel, undelay, retry, pause, remove, remove, remove, listen, listen,
		consume, consume, retire, retention, create, trim, grow, wait, wait, month, month, look,
	}
	faults := []verb{crash, crash, bounce}
	if !p.inMemory {
		rare = append(rare, restart, kill, kill, days)
		faults = append(faults, kill, kill, restart)
	}
	if p.isCluster() {
		rare = append(rare, bounce, bounce, bounce)
		faults = append(faults, bounce)
	}

	if lifeCycles {
		g.verbs = []verb{send, send, send, produce, declare, receive, remove, remove, pick(g, month, wait), pick(g, rare...)}
	} else {
		g.verbs = []verb{send, send, send, produce, receive, receive, declare}
		for range 7 {
			g.verbs = append(g.verbs, pick(g, rare...))
		}
	}
	if g.kills {
		g.verbs = append(g.verbs, send, listen, listen, listen, pick(g, faults...), pick(g, faults...), pick(g, finish, look))
	}
}

func (g *generator) step() step {
	q := pick(g, g.queues...)
	topic := target{topic: q.topic}
	v := pick(g, g.verbs...)
	switch v {
	case wait, days, month, restart, kill, bounce, crash, look:
		return step{verb: v}
	case produce:
		return newStep(v, topic, g.key())
	case create:
		return newStep(v, topic, g.sometimes(2, wide))
	case retention:
		return newStep(v, topic, g.sometimes(3, forever))
	case trim, grow:
		return newStep(v, topic)
	case consume, retire:
		return newStep(v, target{name: "g" + q.topic, topic: q.topic})
	case send:
		return g.sendStep(q)
	case listen, receive:
		return g.receiverStep(v, q)
	case cancel:
		return newStep(v, q, g.sometimes(4, elsewhere), pick(g, "", key1, key1, g.key()))
	case pause:
		v = pick(g, pause, resume)
	}
	return newStep(v, q, g.sometimes(4, elsewhere))
}

func (g *generator) sendStep(q target) step {
	key := g.key()
	words := []word{g.sometimes(4, elsewhere), g.sometimes(4, apart)}
	for _, o := range options {
		if g.draws(o) {
			words = append(words, g.wordFor(o, q))
		}
	}
	if key == "" && (slices.Contains(words, on) || slices.Contains(words, off)) { // Coalesce needs one
		key = key1
	}
	if (q.ordered || q.once) && g.oneIn(4) {
		words = append(words, plain)
	}
	if g.options[optionWindow] || g.options[optionReplace] || g.options[optionResults] { // those go by IDs
		words = append(words, pick(g, "", again, shared))
	}
	return newStep(send, q, append(words, key)...)
}

// wordFor returns the word by which a send uses an option, or "" if only receivers have that option.
func (g *generator) wordFor(o option, q target) word {
	switch o {
	case optionDelay:
		return pick(g, soon, late)
	case optionTTL:
		return mortal
	case optionPriority:
		if q.levels {
			return urgent
		}
	case optionOrder:
		return inOrder
	case optionWindow:
		return unique
	case optionCoalesce:
		return pick(g, on, on, on, off)
	case optionReplace:
		return named
	case optionRepeat:
		return repeating
	case optionTransaction:
		return pick(g, commit, commit, commit, abort)
	}
	return ""
}

// keysMatter reports whether the seed has an option by which a message may wait for another.
func (g *generator) keysMatter() bool {
	return g.options[optionOrder] || g.options[optionLimits] || g.options[optionCoalesce] || g.options[optionReplace]
}

func (g *generator) receiverStep(v verb, q target) step {
	switch {
	case v == listen && g.oneIn(4):
		return newStep(stop, q)
	case g.kills && !g.oneIn(3):
		return newStep(v, q, hold, pick(g, elsewhere, elsewhere, ""))
	case g.keysMatter() && g.oneIn(3): // only a message that stays unfinished shows the order
		return newStep(v, q, pick(g, fail, hold))
	}
	return newStep(v, q, pick(g, "", "", reject, reject, fail), g.sometimes(4, elsewhere))
}

func (g *generator) key() word {
	if g.keysMatter() {
		return pick(g, "", key1, key1, key1, key2)
	}
	return pick(g, "", "", "", key1, key2, key3)
}

// sometimes returns a word once in n calls, and otherwise "".
func (g *generator) sometimes(n int, w word) word {
	if g.oneIn(n) {
		return w
	}
	return ""
}

// newStep leaves out the empty words.
func newStep(v verb, t target, words ...word) step {
	return step{verb: v, target: t, words: slices.DeleteFunc(words, func(w word) bool { return w == "" })}
}

// ending has every queue work off what is left, and sometimes deletes all queues.
func (g *generator) ending() sequence {
	steps := sequence{{verb: pick(g, wait, month)}, {verb: look}}
	queues := slices.Compact(g.queues)
	for _, q := range queues {
		if g.oneIn(2) {
			steps = append(steps, newStep(redrive, q))
		}
		if g.kills {
			steps = append(steps, newStep(stop, q))
		}
		steps = append(steps, newStep(receive, q))
	}
	if g.oneIn(3) {
		for _, q := range queues {
			steps = append(steps, newStep(stop, q), newStep(remove, q))
		}
	}
	return append(steps, step{verb: pick(g, wait, month)}, step{verb: look})
}

package modeltest_test

import (
	"math/rand/v2"
	"slices"
	"time"
)

// This file has the steps and the rule for Message.Replace.

// named is a word for send, beside soon or late. The messages have Replace, and the IDs of all such sends to the topic.
const named word = "named"

// withNames turns about half of the sends of every third seed into named ones.
func withNames(seed uint64, steps sequence) sequence {
	if seed%3 != 0 {
		return steps
	}
	rng := rand.New(rand.NewPCG(seed, 13))
	for i, s := range steps {
		if s.verb != send || rng.IntN(2) == 0 {
			continue
		}
		if !s.has(soon) && !s.has(late) {
			s.words = append(s.words, []word{soon, late}[rng.IntN(2)])
		}
		steps[i].words = append(s.words, named)
	}
	return steps
}

// replaceBy removes the delayed records that a message of a call replaces.
func (m *model) replaceBy(t *topic, msg message, c *call) {
	t.records = slices.DeleteFunc(t.records, func(r *record) bool {
		if !msg.named || !r.named || r.id != msg.id || r.arrives.Before(c.began.Add(-time.Second)) {
			return false
		}
		mayBeDue := r.arrives.Before(m.now.Add(time.Second))
		m.gaveUp = m.gaveUp || mayBeDue || c.refused
		return true
	})
}

package share

const (
	// PrioritiesMax bounds the levels of a queue.
	PrioritiesMax = 16
	// EarlierPrioritiesMax is that bound while a broker lacks the feature LargeQueues.
	EarlierPrioritiesMax = 8
	// turnsMax is how many messages of a level go first before one from below has its turn.
	turnsMax = 8
)

// Turns decides which priority a receiver serves next. It counts the turns that each level has taken since a lower one
// had one.
type Turns [PrioritiesMax]int

// Next takes a turn and returns its level. ready has a bit for each level with a fetched message, expected for each
// whose messages may be about to arrive. It returns false if there is no message, or a more urgent one is worth waiting
// for.
func (t *Turns) Next(ready, expected uint) (level int, ok bool) {
	for level := len(t) - 1; level >= 0; level-- {
		bit := uint(1) << level
		lowerIsReady := ready&(bit-1) != 0
		if lowerIsReady && t[level] >= turnsMax {
			continue
		}
		if ready&bit != 0 {
			t.take(level)
			return level, true
		}
		if !lowerIsReady || expected&bit != 0 {
			return 0, false
		}
	}
	return 0, false
}

// take counts a level's turn, and restarts the counts of the higher levels that have yielded to it. Restarting them
// when they yield would be too early: if Next then waited, the lower level would have lost its turn.
func (t *Turns) take(level int) {
	t[level]++
	for above := level + 1; above < len(t); above++ {
		if t[above] >= turnsMax {
			t[above] = 0
		}
	}
}

package share

// Retries and new messages compete for a receiver's handlers, and neither kind may starve the other.
//
// Taking turns is not fair enough: it would let one quick job through for each retry that fails slowly. So a receiver
// measures its handlers' time, over all partitions and brokers, and prefers the kind of message that has had less.
//
// Time that a kind has had long ago, or that a few long jobs keep taking, must not hold up the rest of that kind. So
// only the first ChargeMax of a delivery counts, and neither kind is ever further ahead than that.

// ChargeMax is for how long a delivery counts as running. The caller then takes it out of the Balance.
const ChargeMax = 10_000_000

// Balance divides the time of a receiver's handlers equally between retries and new messages. Times are in
// microseconds. It reads the clock only from the first retry until retries have run out.
type Balance struct {
	// Now returns the time.
	Now func() int64

	runningRetries, runningNew int
	measuring                  bool
	at                         int64 // lead is as of this time
	lead                       int64 // how much more time retries have had than new messages
}

// Running adds n to the running handlers of one kind.
func (b *Balance) Running(retry bool, n int) {
	b.advance(retry)
	if retry {
		b.runningRetries += n
	} else {
		b.runningNew += n
	}
}

// Waited adds time for which handlers have waited for a fetch of one kind. Retries that fail at once cost only that.
func (b *Balance) Waited(retry bool, micros int64) {
	b.advance(retry)
	if retry {
		b.addLead(micros)
	} else if b.measuring {
		b.addLead(-micros)
	}
}

func (b *Balance) addLead(micros int64) {
	b.lead = min(max(b.lead+micros, -ChargeMax), ChargeMax)
}

// advance brings lead up to date. With begin it starts to measure, if it has not yet.
func (b *Balance) advance(begin bool) {
	if !b.measuring && !begin {
		return
	}
	now := b.Now()
	if b.measuring {
		b.addLead(int64(b.runningRetries-b.runningNew) * (now - b.at))
	}
	b.at = now
	b.measuring = true
}

// Preference returns which kind the next fetch should prefer. It is never NewOnly.
func (b *Balance) Preference() Preference {
	b.advance(false)
	switch {
	case b.lead > 0:
		return NewFirst
	case b.lead < 0:
		return RetriesFirst
	}
	return InTurn
}

// Lacking records that no broker had a message of the kind that a fetch preferred. It resets the balance: otherwise a
// kind without messages would build up credit, and later hold up the other kind.
func (b *Balance) Lacking(preferred Preference) {
	if b.Preference() == preferred {
		b.lead = 0
		b.measuring = b.runningRetries > 0
	}
}

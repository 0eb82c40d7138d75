package receive

// Apache Kafka does not report which messages are locked, so the caller asks the receiver what it holds.

// Held counts a receiver's leases.
type Held struct {
	// Active leases are fetched or handed out. BackingOff leases wait for a retry, the first of them for RetryIn.
	Active, BackingOff int64
	RetryIn            int64
	// Repeated counts the leases outside the retry topics that are redelivered or back off.
	Repeated int64
	// LongestRun is for how long the program has had its oldest message.
	LongestRun int64
}

// CountHeld counts the leases of all sessions.
func (r *Receiver) CountHeld(now int64) (held Held) {
	for s := range r.Sessions() {
		for _, l := range s.leases {
			if !s.member.readsRetries() && (l.Redelivered || l.state == backingOff) {
				held.Repeated++
			}
			if l.HandedOut() {
				held.LongestRun = max(held.LongestRun, now-l.handedOutAt)
			}
			if l.state != backingOff || l.backoff.until <= now {
				held.Active++
				continue
			}
			if left := l.backoff.until - now; held.BackingOff == 0 || left < held.RetryIn {
				held.RetryIn = left
			}
			held.BackingOff++
		}
	}
	return held
}

// Hold is a message that stays unfinished for long.
type Hold struct {
	Lease      *Lease
	BackingOff bool
	// InPartition counts all the receiver's leases in the message's partition.
	InPartition int64
}

// LongHolds returns each partition's first lease, if its handling and its backoff take at least the given time. The
// holds of one member are adjacent.
func (r *Receiver) LongHolds(least int64) (holds []Hold) {
	for s := range r.Sessions() {
		leases := s.sortedLeases(func(*Lease) bool { return true })
		for len(leases) > 0 {
			first := leases[0]
			hold := Hold{Lease: first, BackingOff: first.state == backingOff}
			for ; len(leases) > 0 && leases[0].Part == first.Part; leases = leases[1:] {
				hold.InPartition++
			}

			until := r.now
			if hold.BackingOff {
				until = first.backoff.until
			}
			if first.state != fetched && until-first.handedOutAt >= least {
				holds = append(holds, hold)
			}
		}
	}
	return holds
}

package session

import "github.com/vivarium-go/vivarium/internal/base/slowclock"

// SlackMillis is by how much two clocks may differ and still count as agreeing.
const SlackMillis = 2000

// Time is one moment by three clocks, in milliseconds: a gateway's date, the ensemble's date, and the gateway's
// monotonic clock.
type Time struct{ Local, Ensemble, Steady int64 }

// Expiry is how long a message lives. Its age is measured on each clock separately, so a constant error cancels out.
type Expiry struct {
	Millis int64
	// Since has the dates of the publication, and the monotonic time at which this gateway has read the message.
	Since Time
}

// Left returns for how many more milliseconds the message lives.
func (e *Expiry) Left(now Time) int64 {
	local := now.Local - e.Since.Local
	ensemble := now.Ensemble - e.Since.Ensemble

	// The lower age counts, so that a clock which jumps ahead expires nothing. But a negative age shows that its clock
	// is behind, and then the other clock counts.
	age := min(local, ensemble)
	if age < -SlackMillis {
		age = max(local, ensemble)
	}

	if slowclock.LooksReset(max(e.Since.Local, e.Since.Ensemble), min(now.Local, now.Ensemble)) {
		age = 0
	}

	age = max(age, now.Steady-e.Since.Steady, 0)
	return max(e.Millis-age, 0)
}

// Expired reports whether the message must no longer be sent.
func (m *Message) Expired(now Time) bool { return m.Expiry != nil && m.Expiry.Left(now) == 0 }

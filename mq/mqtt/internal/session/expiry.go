package session

// SlackMillis is how much two dates may differ and still count as those of one clock.
const SlackMillis = 2000

// Time is one moment by three clocks, in milliseconds: a gateway's date, the ensemble's date, and the gateway's
// monotonic clock.
type Time struct{ Local, Ensemble, Steady int64 }

// Expiry is how long a message lives. Each clock measures that span by itself, so a clock that is steadily wrong
// measures it correctly.
type Expiry struct {
	Millis int64
	// Since has the dates of the publication, and the monotonic time at which this gateway has read the message.
	Since Time
}

// Left returns for how many more milliseconds the message lives.
func (e *Expiry) Left(now Time) int64 {
	local, ensemble := now.Local-e.Since.Local, now.Ensemble-e.Since.Ensemble

	// The lower age counts, so that a clock which is ahead ends nothing. But a clock by which the message has yet to
	// be published cannot tell its age.
	age := min(local, ensemble)
	if age < -SlackMillis {
		age = max(local, ensemble)
	}

	age = max(age, now.Steady-e.Since.Steady, 0)
	return max(e.Millis-age, 0)
}

// Expired reports whether the message must no longer be sent.
func (m *Message) Expired(now Time) bool { return m.Expiry != nil && m.Expiry.Left(now) == 0 }

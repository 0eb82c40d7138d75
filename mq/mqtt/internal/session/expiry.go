package session

import "github.com/vivarium-go/vivarium/internal/base/slowclock"

// An MQTT message may have an expiry interval. One gateway publishes the message and another may deliver it, so its age
// depends on the clocks of two machines. If the second were an hour fast, a message with a minute to live would be
// dropped at once. So gateways also measure the age by a clock that they share: that of the ZooKeeper ensemble.

// SlackMillis is by how much two clocks may differ and still count as agreeing.
const SlackMillis = 2000

// Time is one moment by three clocks, in milliseconds: a gateway's date, the ensemble's date, and the gateway's
// monotonic clock.
type Time struct{ Local, Ensemble, Steady int64 }

// Expiry says that a message lives for Millis after its publication.
type Expiry struct {
	Millis int64
	// Since has the dates of the publication, and the monotonic time at which this gateway has read the message.
	Since Time
}

// Left returns for how many more milliseconds the message lives.
func (e *Expiry) Left(now Time) int64 {
	local := now.Local - e.Since.Local
	ensemble := now.Ensemble - e.Since.Ensemble

	// The lower age counts, so that one clock which jumps ahead expires nothing. But a clearly negative age comes from
	// a clock that is behind, and would keep the message for too long. Then the other age counts.
	age := min(local, ensemble)
	if age < -SlackMillis {
		age = max(local, ensemble)
	}

	// If both dates of the publication are absurdly old, as from clocks that were reset to 1970, they tell no age.
	if slowclock.LooksReset(max(e.Since.Local, e.Since.Ensemble), min(now.Local, now.Ensemble)) {
		age = 0
	}

	// Whatever the dates say, the message has aged by the time since this gateway read it.
	age = max(age, now.Steady-e.Since.Steady, 0)
	return max(e.Millis-age, 0)
}

// Expired reports whether the message must no longer be sent.
func (m *Message) Expired(now Time) bool { return m.Expiry != nil && m.Expiry.Left(now) == 0 }

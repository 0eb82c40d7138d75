package crashtest

import (
	"math/rand/v2"
	"time"
)

// step is one fault of a plan. All of a plan is drawn before the first fault, so that scheduling cannot change it.
// Only its kind depends on the service: see kindsFor.
type step struct {
	position     int // in the sequence of kindAt
	serviceIndex int
	// skipCount is how many of the requests or calls that the fault aims at pass before it hits one.
	skipCount int
	// victimChoice picks the process or the broker, where no request does.
	victimChoice int
	// delayAfterBurst is the time from a burst of inputs to a fault that aims at no request.
	delayAfterBurst time.Duration
	// holdTime is how long a request is held, or a broker is down.
	holdTime time.Duration
	// pause is the time until the next step.
	pause time.Duration
}

// kindAt returns an element of an endless sequence that consists of shuffles of all kinds. Each seed takes the next
// part of it, so a few seeds try every kind, and equally often. Independent draws would leave some kinds rare.
func kindAt(position, kinds int) int {
	shuffle := rand.New(rand.NewPCG(uint64(position/kinds), 0)).Perm(kinds)
	return shuffle[position%kinds]
}

// drawPlan returns some steps, whose kinds begin at a position of kindAt.
func drawPlan(random *rand.Rand, t *timing, position, steps, services int) []step {
	plan := make([]step, steps)
	for i := range plan {
		plan[i] = step{
			position:     position + i,
			serviceIndex: random.IntN(services),
			skipCount:    random.IntN(4),
			victimChoice: random.IntN(1 << 16),
			// A handler may take a millisecond or a second, so each order of magnitude is as likely.
			delayAfterBurst: between(random, 0, 2*time.Millisecond<<random.IntN(10)),
			holdTime:        between(random, t.hold, t.hold*3/2),
			pause:           between(random, t.pause, 4*t.pause),
		}
	}
	return plan
}

func between(random *rand.Rand, least, most time.Duration) time.Duration {
	return least + time.Duration(random.Int64N(int64(most-least)))
}

package crashtest

import (
	"math/rand/v2"
	"time"
)

// step holds the random choices for one fault. A seed's plan is a list of steps, all drawn before the first fault, so
// that goroutine scheduling cannot change them. Only the kind of fault is looked up later, because the kinds that apply
// depend on what the service has done (see kindsFor).
type step struct {
	position     int // the argument of kindAt, which gives the kind of fault
	serviceIndex int
	// skipCount is how many matching requests or calls the fault lets pass before it hits one.
	skipCount int
	// victimChoice, modulo the number of candidates, picks the process or broker if no caught request determines it.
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

// drawPlan returns steps with consecutive positions, starting at position.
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

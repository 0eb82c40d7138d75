package crashtest

import (
	"math/rand/v2"
	"time"
)

// step is one fault of a plan. All of a plan is drawn before the first fault, so that scheduling cannot change it.
type step struct {
	kindIndex    int // in faultKinds
	serviceIndex int
	// skipCount is how many of the requests that the fault aims at pass before it hits one.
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
func kindAt(position int) int {
	shuffle := rand.New(rand.NewPCG(uint64(position/len(faultKinds)), 0)).Perm(len(faultKinds))
	return shuffle[position%len(faultKinds)]
}

// drawPlan returns some steps, whose kinds begin at a position of kindAt.
func drawPlan(random *rand.Rand, position, steps, services int) []step {
	plan := make([]step, steps)
	for i := range plan {
		plan[i] = step{
			kindIndex:    kindAt(position + i),
			serviceIndex: random.IntN(services),
			skipCount:    random.IntN(4),
			victimChoice: random.IntN(1 << 16),
			// A handler may take a millisecond or a second, so each order of magnitude is as likely.
			delayAfterBurst: between(random, 0, 2*time.Millisecond<<random.IntN(10)),
			// Clients commit automatically every 5 s, and give up on a request after 10 s.
			holdTime: between(random, 6*time.Second, 9*time.Second),
			pause:    between(random, 2*time.Second, 8*time.Second),
		}
	}
	return plan
}

func between(random *rand.Rand, least, most time.Duration) time.Duration {
	return least + time.Duration(random.Int64N(int64(most-least)))
}

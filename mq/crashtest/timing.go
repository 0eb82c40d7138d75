package crashtest

import "time"

// timing has the durations of a round, the run of a crash test for one seed. There is one set for the virtual time of
// testing/synctest, and a shorter one for real time.
type timing struct {
	real bool
	// settle lets a group form before the load begins, so that a member's arrival is no unplanned fault.
	settle time.Duration
	// warmUp is how long the load runs before the first fault, to show which requests and calls a service makes.
	warmUp time.Duration
	// recovery is how long a service may take to work again after a fault.
	recovery time.Duration
	// takeover is how long a process is cut off, so that its group goes on without it.
	takeover time.Duration
	// restart is the time from the end of a process to the start of its successor.
	restart time.Duration
	// gracePeriod is how long a deploy waits for a process before it kills it.
	gracePeriod time.Duration
	// A request is held, or a broker is down, for 1 to 1.5 times hold.
	hold time.Duration
	// pause scales the random gaps: 1 to 4 times pause between faults, and up to 3 times between bursts of the load.
	pause time.Duration
	// check is how often a check looks for outputs that are still missing, while the cluster is being written to.
	check time.Duration
	// patience is the cluster's initial Patience: how long each of its methods may wait.
	patience time.Duration
	// Config.Timeout defaults to roundMax, plus faultMax for each fault.
	roundMax, faultMax time.Duration
}

// virtualTime outlasts the usual timeouts of a member's session (45 s) and of a transaction (60 s).
var virtualTime = &timing{
	settle:      10 * time.Second,
	warmUp:      15 * time.Second,
	recovery:    75 * time.Second,
	takeover:    time.Minute,
	restart:     time.Second,
	gracePeriod: 30 * time.Second, // as in Kubernetes
	hold:        6 * time.Second,  // clients commit automatically every 5 s, and give up on a request after 10 s
	pause:       2 * time.Second,
	check:       10 * time.Second,
	patience:    3 * time.Minute,
	roundMax:    time.Hour,
	faultMax:    5 * time.Minute,
}

// realTime need not outlast session timeouts, because the test removes dead members from their groups. It must
// outlast the heartbeat interval, usually 3 s, within which the other members notice the rebalance.
var realTime = &timing{
	real:        true,
	settle:      time.Second,
	warmUp:      3 * time.Second,
	recovery:    8 * time.Second,
	takeover:    6 * time.Second,
	restart:     250 * time.Millisecond,
	gracePeriod: 5 * time.Second,
	hold:        1500 * time.Millisecond,
	pause:       400 * time.Millisecond,
	check:       time.Second,
	patience:    90 * time.Second,
	roundMax:    4 * time.Minute,
	faultMax:    30 * time.Second,
}

// String names the kind of time.
func (t *timing) String() string {
	if t.real {
		return "real time"
	}
	return "virtual time"
}

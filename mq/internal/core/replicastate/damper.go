package replicastate

// Damper delays the end of a fault that keeps coming back, so that a broker which recovers whenever it is idle does not
// get its work back every few seconds. The zero value is healthy. Times are in ticks.
type Damper struct {
	sick    bool
	changed int // while sick, when the fault was last seen; while healthy, when the broker became healthy
	hold    int // how long the fault must stay away before the broker is healthy; doubles with each relapse
}

// The bounds of Damper.hold, and how long a broker must stay healthy for its next fault to count as a first one.
const (
	holdTicksMin, holdTicksMax = 5, 600
	relapseTicks               = 300
)

// Observe records whether the fault is present now, and returns whether the broker is to report it.
func (d *Damper) Observe(now int, faulty bool) bool {
	recentlySick := d.hold > 0 && now-d.changed < max(relapseTicks, 2*d.hold)
	switch {
	case faulty && !d.sick && recentlySick:
		d.sick = true
		d.changed = now
		d.hold = min(2*d.hold, holdTicksMax)
	case faulty && !d.sick:
		d.sick = true
		d.changed = now
		d.hold = holdTicksMin
	case faulty:
		d.changed = now
	case d.sick && now-d.changed >= d.hold:
		d.sick = false
		d.changed = now
	}
	return d.sick
}

// graceTicks is how long a broker whose own disk was slow lets the others recover from a stall.
const graceTicks = 30

// SharedStallDetector decides whether other brokers' stalls are probably this broker's too, as on a shared disk. Such a
// stall ends for one broker after the other, and the first to recover must not take over all partitions. The grace
// period is limited, or a broker whose disk is always slow would never relieve one whose disk hangs.
type SharedStallDetector struct {
	left   int // ticks for which this broker's own disk still counts as recently slow
	waited int // ticks in which other brokers have reported a stall, and this one has had none
}

// Tick takes whether the broker's own disk is slow, whether it has stalled, and whether another broker reports a stall.
// It returns whether stalled brokers keep their partitions.
func (p *SharedStallDetector) Tick(slow, stalled, others bool) (shared bool) {
	p.left = max(p.left-1, 0)
	if slow || stalled {
		p.left = graceTicks
	}
	p.waited++
	if stalled || !others {
		p.waited = 0
	}
	return p.left > 0 && p.waited < graceTicks
}

package replicastate

// A broker whose disk hangs (stalls), or whose links to other brokers are cut, reports itself as sick, and healthy
// replicas take over its partitions. The two types here keep partitions from moving needlessly. The broker's watchdog
// (package health) calls them at its ticks, which are 100 ms apart.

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

// Observe records whether the fault is present at the tick now, and returns whether the broker is sick. The broker
// becomes sick at once, but healthy only when the fault has stayed away for d.hold ticks. That is 5 ticks after a first
// fault, and 10, 20 and so on up to 600 after each relapse. A fault is a relapse if it follows the recovery within
// relapseTicks, or within twice the hold if that is longer.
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

// SharedStallDetector decides whether other brokers' stalls are probably this broker's too. Say three brokers share a
// disk, which hangs for a while. They recover one after the other, and the first sees two stalled brokers. It must not
// take over all their partitions, since they are about to recover too.
//
// So a stall counts as shared while both of these hold:
//   - This broker's own disk was slow or stalled within the last graceTicks.
//   - The others have not outlasted this broker's own stall, if any, by graceTicks. Without this limit, a broker whose
//     disk is always slow would never take over from one whose disk hangs.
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

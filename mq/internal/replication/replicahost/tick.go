package replicahost

import (
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/replication/health"
)

// Replicas measure their timeouts in ticks, which h.ticks counts. Only the replicas in the set services.toTick need to
// be ticked, such as leaders whose followers lag. The watchdog looks for stalled disks and broken links.

// tick ticks the watchdog, and the replicas that wait for followers. It never waits for a disk: one stalled
// log must not keep other leaders from noticing that a follower lags.
//
// While no timeout is running, the broker is quiet: to save wake-ups, tick then runs only once in a beat.QuietPeriod,
// and adds the ticks that it has skipped to the clock. A signal on h.activity restores the normal pace.
func (h *Host) tick() {
	timer := h.pace.New(health.Tick) // fires once; Again sets it for the next tick, AgainQuiet for the quiet period
	defer timer.Stop()
	var quietSince time.Time // zero unless ticks are being skipped

	for {
		select {
		case <-h.ctx.Done():
			return
		case <-h.activity:
			if !quietSince.IsZero() {
				quietSince = time.Time{}
				timer.Again()
			}
			continue
		case <-timer.C:
		}

		if !quietSince.IsZero() && h.armIfQuiet() { // skipped ticks must not count towards a timeout that has just begun
			h.countSkippedTicks(time.Since(quietSince))
		}
		h.watchdog.Check(int(h.ticks.Add(1)))
		h.tickReplicas()

		if h.armIfQuiet() {
			quietSince = time.Now()
			timer.AgainQuiet()
		} else {
			quietSince = time.Time{}
			timer.Again()
		}
	}
}

// armIfQuiet reports whether no timeout is running. If so, it arranges that starting one signals h.activity.
func (h *Host) armIfQuiet() bool {
	if !h.watchdog.Quiet(h.activity) {
		return false
	}
	h.services.toTick.Added.Arm(h.activity) // before the check, so that no addition is missed
	return h.services.toTick.Empty()
}

// countSkippedTicks advances the clock by all but the last tick of a sleep. A pause of the process does not count.
func (h *Host) countSkippedTicks(slept time.Duration) {
	skipped := max(health.Ticks(min(slept, beat.QuietPeriod))-1, 0)
	h.ticks.Add(int64(skipped))
	for _, d := range h.dirs.All() {
		d.SkippedTicks(skipped)
	}
}

// tickReplicas advances the clock of each replica in services.toTick, and takes the replica out of that set.
func (h *Host) tickReplicas() {
	for p := range h.services.toTick.Take() {
		h.pace.WakeBriefly() // in tests, keeps the timers from slowing down for as long as a follower lags
		p.mu.Lock()
		p.mu.queuedForTick = false // drainLocked sets it again if a follower still lags
		p.mu.Unlock()
		p.withCore(func(*replicastate.Replica) {}) // withCore itself sets the core's clock
	}
}

package health

import (
	"fmt"
	"slices"
	"time"
)

// Every acknowledgement waits for the slowest in-sync disk. So a disk that stays slow is reported, in the log and in
// the broker's health details. The broker does not resign for that: if all disks are busy, that would make it worse
// (R34).

const (
	// slowPeriodTicks is the period over which the times of syncs are averaged.
	slowPeriodTicks = 100
	// slowPeriodsMin is the number of slow periods in a row from which a disk is reported.
	slowPeriodsMin = 6
	// stallToSlowRatio divides the time after which a call is overdue, and so gives the mean time of a slow period.
	stallToSlowRatio = 10
)

// checkSlowDisks judges the period that ends at this tick, if one does.
func (w *Watchdog) checkSlowDisks(now int) {
	if now-w.slowPeriodBegan < slowPeriodTicks {
		return
	}
	w.slowPeriodBegan = now

	log := w.cfg.Broker.Logger
	var details []string
	for i := range w.disks.all {
		d := &w.disks.all[i]
		mean := d.dir.TakeMeanSyncTime().Round(time.Millisecond)
		if mean == 0 || mean < w.cfg.Broker.LogDirStallTimeout/stallToSlowRatio {
			if d.slowPeriods >= slowPeriodsMin {
				w.logAsync(log.Info, "a disk is no longer slow, or no longer in use", "dir", d.dir.Label())
			}
			d.slowPeriods = 0
			continue
		}

		d.slowPeriods++
		d.dir.TestSoon() // so that the next period has a sync to judge by, even in a quiet service
		if d.slowPeriods == slowPeriodsMin {
			w.logAsync(log.Warn, "a disk has been slow for a minute, and writes to its partitions wait for it", "dir", d.dir.Label(),
				"sync", mean, "cure", "check the disk and its other users, write less, or move to a faster volume")
		}
		if d.slowPeriods >= slowPeriodsMin {
			details = append(details, fmt.Sprintf("its data directory %s is on a slow disk: a sync takes %v, and writes wait for it", d.dir.Label(), mean))
		}
	}
	w.slowDisks.Store(&details)
}

// anyDiskSlow reports whether the last period was slow on some disk.
func (w *Watchdog) anyDiskSlow() bool {
	return slices.ContainsFunc(w.disks.all, func(d disk) bool { return d.slowPeriods > 0 })
}

// SlowDisks describes each data directory whose syncs have been slow for a minute or more.
func (w *Watchdog) SlowDisks() []string {
	if details := w.slowDisks.Load(); details != nil {
		return *details
	}
	return nil
}

package health

import (
	"slices"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// A broker reports a bad disk to the cluster, so that other brokers take over its partitions. At each tick of the
// Watchdog, this file decides what to report. It knows these facts about each data directory:
//
//	Dir.Hung       a call to the disk has lasted for stallTicks, and the disk's load does not explain that
//	Dir.Condition  full, failing, stalled, or ""; a directory that has hung stays stalled until a test write is quick
//	disk.fault     what the broker reports: the condition, prolonged for a while after it has ended
//	Dir.Failure    the directory is offline, and its condition is ignored
//
// The fault is prolonged because an overloaded disk recovers as soon as its work has moved away, and would get that
// work back every few seconds. The damper doubles the wait with each relapse.
//
// A report normally affects only the partitions in the bad directory. But the broker applies each image, a new version
// of the cluster's metadata, to the replicas of all directories together. If a hung disk blocks that, the replicas on
// the healthy disks learn of no changes either, and the report must cover all partitions (blocksAll).

// diskWatch turns the conditions of the data directories into the fault that the broker reports.
type diskWatch struct {
	dirs       *logdir.Set
	stallTicks int          // after how long a call is overdue
	spawn      func(func()) // starts a goroutine
	resumed    func()       // called when one of several directories no longer hangs

	all []disk // in the order of dirs
	// applyingAt is the tick, plus one, at which the broker began to apply an image. It is 0 between images.
	applyingAt atomic.Int64
	// blocksAll is set when applying an image has taken stuckTicks while a directory hangs. It stays set until no stall
	// is reported any more.
	blocksAll bool
}

// disk is a data directory, and the fault that the broker reports of it.
type disk struct {
	dir    *logdir.Dir
	damper replicastate.Damper
	fault  zklayout.DiskFault // "" if there is none; outlasts the directory's condition for as long as damper says
	hung   bool               // Dir.Hung as of the last tick

	slowPeriods int // how many periods in a row were slow, see slow_disks.go
}

// check ticks the directories, and reports whether a fault has begun or ended.
func (w *diskWatch) check(now int) (changed bool) {
	anyHung := false
	for i := range w.all {
		d := &w.all[i]
		d.dir = w.dirs.All()[i] // a directory that returns from being offline is a new Dir
		testWriteDue := d.dir.Tick(w.stallTicks)
		if testWriteDue {
			w.spawn(d.dir.Test)
		}

		fault := d.dampedFault(now)
		changed = changed || fault != d.fault
		d.fault = fault

		wasHung := d.hung
		d.hung = d.dir.Hung()
		if wasHung && !d.hung && w.dirs.Several() {
			w.resumed()
		}
		anyHung = anyHung || d.hung
	}

	applyingSince := int(w.applyingAt.Load())
	applyStuck := anyHung && applyingSince > 0 && now-applyingSince >= stuckTicks
	if !w.stalled() {
		w.blocksAll = false
	} else if applyStuck {
		w.blocksAll = true
	}
	return changed
}

// dampedFault returns the fault to report at this tick. A fault that has ended only recently is still reported.
func (d *disk) dampedFault(now int) (fault zklayout.DiskFault) {
	if d.dir.Failure() == nil { // an offline directory needs no report: its replicas have left their ISRs
		fault = d.dir.Condition()
	}
	keepReporting := d.damper.Observe(now, fault != "")
	if keepReporting && fault == "" {
		return d.fault
	}
	return fault
}

// fault returns the fault of some directory, or "". A stall takes precedence over other faults.
func (w *diskWatch) fault() (fault zklayout.DiskFault) {
	for i := range w.all {
		if f := w.all[i].fault; f != "" && fault != zklayout.DiskStalled {
			fault = f
		}
	}
	return fault
}

func (w *diskWatch) stalled() bool { return w.fault() == zklayout.DiskStalled }

func (w *diskWatch) faultOf(dir *logdir.Dir) zklayout.DiskFault {
	return w.all[slices.IndexFunc(w.all, func(d disk) bool { return d.dir.Label() == dir.Label() })].fault
}

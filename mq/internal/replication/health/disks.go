package health

import (
	"slices"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// A data directory is hung while a call to its disk is overdue. Its condition says why it takes no records: it is full,
// failing or stalled. Its fault is that condition as reported to the cluster, prolonged if it keeps coming back. An
// image is a version of the cluster's metadata, which the broker applies to the replicas of all directories together.
// Times are in ticks.

// diskWatch turns the conditions of the data directories into the fault that the broker reports.
type diskWatch struct {
	dirs       *logdir.Set
	stallTicks int // after how long a call is overdue
	spawn      func(func())
	resumed    func() // called when one of several directories no longer hangs

	all []disk // in the order of dirs
	// applyingAt is the tick, plus one, at which the broker began to apply an image. It is 0 between images.
	applyingAt atomic.Int64
	// blocksAll says that a stalled directory has held up an image, and thereby the healthy directories too.
	blocksAll bool
}

// disk is a data directory, and the fault that the broker reports of it.
type disk struct {
	dir    *logdir.Dir
	damper replicastate.Damper
	fault  zklayout.DiskFault // "" if there is none; outlasts the directory's condition for as long as damper says
	hung   bool               // Dir.Hung as of the last tick
}

// check ticks the directories, and reports whether a fault has begun or ended.
func (w *diskWatch) check(now int) (changed bool) {
	anyHung := false
	for i := range w.all {
		d := &w.all[i]
		d.dir = w.dirs.All()[i]       // a directory that returns from being offline is a new Dir
		if d.dir.Tick(w.stallTicks) { // a test write is due, which may block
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

	since := int(w.applyingAt.Load())
	applyStuck := anyHung && since > 0 && now-since >= stuckTicks
	w.blocksAll = w.stalled() && (w.blocksAll || applyStuck)
	return changed
}

// dampedFault returns the fault to report at this tick. A fault that has ended only recently is still reported.
func (d *disk) dampedFault(now int) (fault zklayout.DiskFault) {
	if d.dir.Failure() == nil { // an offline directory needs no report: its replicas have left their ISRs
		fault = d.dir.Condition()
	}
	sick := d.damper.Observe(now, fault != "")
	if sick && fault == "" {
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

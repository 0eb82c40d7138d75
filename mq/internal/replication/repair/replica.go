package repair

import (
	"slices"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/mq/internal/storage/setaside"
)

// Condition is what a repair needs to know about a running replica.
type Condition struct {
	Failed   bool // the log takes no more appends
	Verified bool // the log has caught up with a leader, or has won a comparison
	Compacts bool // the topic is compacted
}

// Control is how a repair observes and changes a running replica.
type Control interface {
	Dir() *logdir.Dir
	Condition() Condition
	// SetDamaged tells the replica's state machine whether the log is damaged.
	SetDamaged(damaged bool)
	// Pause locks the log until resume is called.
	Pause() (resume func())
	// SetTailAside writes records to a file, and returns the offset at which the file ends. The log must be locked.
	SetTailAside(from setaside.Log, tail setaside.Tail) (end int64, err error)
}

// Replica is the repair state of one open replica.
type Replica struct {
	Control
	Topic string
	Key   logdir.Key
	Log   *partition.Partition

	copy     atomic.Pointer[newCopy] // nil unless the log is a new copy of a damaged one
	salvaged atomic.Bool             // vivarium repair has rewritten the log, and it lacks records
}

// isLastCopy reports whether this broker has the only replica in sync. Eligible replicas do not count, since a damaged
// leader keeps leading until one of them is back in the ISR.
func (r *Repairer) isLastCopy(mp *metadata.Partition) bool {
	return len(mp.Replicas) == 1 || slices.Equal(mp.State.ISR, []int32{r.self})
}

// assigned returns a partition and its topic, or nil if this broker has no replica of it.
func (r *Repairer) assigned(img *metadata.Image, key logdir.Key) (*metadata.Topic, *metadata.Partition) {
	return img.AssignedTo(r.self, key.Topic, key.Index)
}

package upkeep

import (
	"errors"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// The passes of thin.go free space. A daily walk through the log bounds how long the bytes of a finished job or a
// dropped dead letter stay, however few they are:
//
//  1. The leader removes all that it can, a few segments in each pass.
//  2. Each follower asks for the leader's gaps once a day, whatever the size of its log.
//
// No date is stored, so both also do that soon after a start. A walk that finds nothing to remove writes nothing.

const (
	// firstWalkWait gives the coordinators time to load, and the sweeper time to delete and to forget ids.
	firstWalkWait = 3 * time.Minute
	// firstGapCheckWait lets a leader that has started at the same time finish its walk.
	firstGapCheckWait = 7 * time.Minute
)

// walkBackoff spaces the attempts of a walk that fails.
var walkBackoff = retry.Backoff{First: time.Minute, Max: time.Hour}

// dailyWalk is a replica's progress in its walk through the log. The zero value belongs to a replica that has just
// been opened.
type dailyWalk struct {
	dueAt    time.Time
	from     int64 // where the walk continues
	failures int
}

// walkIsDue reports whether the replica leads, and is to begin or continue its walk. A follower's walk stays due, so
// that changes of leader put no walk off.
func (p *Replica) walkIsDue() bool {
	walk := &p.dailyWalk
	if walk.dueAt.IsZero() {
		walk.dueAt = time.Now().Add(firstWalkWait)
	}
	if time.Now().Before(walk.dueAt) || !p.UpkeepStatus().ThinsDaily {
		return false
	}
	if !p.Leads() {
		walk.from = 0
		return false
	}
	if p.Log.LEO() == p.Log.LogStart() {
		*walk = dailyWalk{dueAt: time.Now().Add(day)}
		return false
	}
	return true
}

// walkOn makes the next pass of a walk, and reports whether another is to follow. It returns only the log's errors.
func (p *Replica) walkOn(queues Queues, pass *partition.ThinPass) (more bool, _ error) {
	walk := &p.dailyWalk
	unneeded, err := queues.UnneededRecords(p.Key.Topic, p.Key.Index)
	if err != nil { // a coordinator without a leader is reported elsewhere
		walk.backOff()
		return false, nil
	}

	walk.from, err = pass.Thoroughly(walk.from, unneeded)
	switch {
	case errors.Is(err, partition.ErrThinningInterrupted):
		walk.backOff()
		return false, nil
	case err != nil:
		walk.backOff()
		return false, err
	case walk.from == partition.ThinnedAll:
		*walk = dailyWalk{dueAt: time.Now().Add(day)}
		return false, nil
	}
	return true, nil
}

func (w *dailyWalk) backOff() {
	w.failures++
	w.dueAt = time.Now().Add(walkBackoff.Delay(w.failures))
}

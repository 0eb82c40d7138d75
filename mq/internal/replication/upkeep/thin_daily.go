package upkeep

import (
	"errors"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// The passes of thin.go free space. A daily walk through the log bounds how long the bytes of a finished job or a
// dropped dead letter stay, however few they are:
//
//  1. The leader removes all that it can, a few segments in each pass.
//  2. After each pass it wakes its followers, which then ask for its gaps, whatever the size of their logs.
//
// No date is stored, so a walk also follows soon after a start. A walk that finds nothing to remove writes nothing.

// firstWalkWait gives the coordinators time to load, and the sweeper time to delete and to forget ids.
const firstWalkWait = 3 * time.Minute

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

// wakeFollowers makes a pass due on each follower in the ISR. The others make one when they join it. A follower must
// not keep a removed record for long: if it comes to lead, it hands that record to a new queue, and the next leader
// lacks it for a retry.
func (s *Scheduler) wakeFollowers(queues Queues, p *Replica, mp *metadata.Partition) {
	for _, broker := range mp.State.ISR {
		if broker != s.cfg.Broker.BrokerID {
			queues.AskForGaps(broker, p.Key.Topic, p.Key.Index)
		}
	}
}

func (w *dailyWalk) backOff() {
	w.failures++
	w.dueAt = time.Now().Add(walkBackoff.Delay(w.failures))
}

package replicahost

import (
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/replication/repair"
	"github.com/vivarium-go/vivarium/mq/internal/replication/upkeep"
)

// services is what the replicas of a broker share, and all that a Replica can reach outside itself.
type services struct {
	env
	hooks      *Hooks
	ticks      *atomic.Int64 // the clock of the replicas' cores
	upkeep     *upkeep.Scheduler
	repairs    *repair.Repairer
	watermarks *watermarkFiles

	assignFetcher func(*Replica, replicastate.Role) // gives a follower to its leader's fetcher, and other roles to none
	readState     func(*Replica)                    // queues a read of the partition's state from ZooKeeper
	reopenLater   func(*Replica)                    // queues a failed replica for the reopener
	reportOffline func()                            // wakes the goroutine that records failed replicas in their partitions' states
	wakeRequests  func()                            // wakes the requests that wait for a replica to lead

	behind         wake.Set[*Replica] // the replicas that need ticks, such as leaders whose followers lag
	backupPause    appendHold
	leaderThrottle *throttle
}

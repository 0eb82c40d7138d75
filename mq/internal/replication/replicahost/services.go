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
	env                          // the configuration, logger, data directories and metadata
	hooks      *Hooks            // calls into other parts of the broker, such as the coordinators
	ticks      *atomic.Int64     // the clock by which the replicas' state machines measure timeouts
	upkeep     *upkeep.Scheduler // runs flushes, retention and compaction
	repairs    *repair.Repairer  // has damaged replicas copied anew
	watermarks *watermarkFiles   // saves the high watermarks

	assignFetcher func(*Replica, replicastate.Role) // makes a follower fetch from its leader; any other role stops fetching
	readState     func(*Replica)                    // queues a read of the partition's state from ZooKeeper
	reopenLater   func(*Replica)                    // queues a failed replica to be opened again
	reportOffline func()                            // wakes the goroutine that records failed replicas in their partitions' states
	wakeRequests  func()                            // wakes the requests that wait for a replica to lead

	replicasOf func(topic string) []*Replica // returns the broker's replicas of a topic

	toTick         wake.Set[*Replica] // the replicas that need ticks, such as leaders whose followers lag
	backupPause    appendHold         // stops appends while a backup chooses its offsets
	leaderThrottle *throttle          // limits the bytes sent to followers outside the ISR (KIP-73)
}

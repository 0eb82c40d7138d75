package replicahost

import (
	"context"
	"maps"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/zk"
)

// confirmPause is the time between two checks of the followers' fetches.
const confirmPause = 20 * time.Millisecond

// Unconfirmed implements backend.Logs. It returns those of the leaders that cannot prove in time that they still lead.
//
// The ZooKeeper client gives up its connection before the session can expire. A leader is suspended only seconds later,
// once its followers have been silent for long enough, and a successor may acknowledge records in between. So while the
// client has no connection, a leader waits for the next fetch of each member of its ISR.
func (h *Host) Unconfirmed(ctx context.Context, leaders []backend.Partition) map[backend.Partition]bool {
	if h.sessionIsSure() {
		return nil
	}

	fetchCounts := map[*Replica]int64{}
	for _, leader := range leaders {
		p := leader.(*Replica)
		p.withCore(func(c *replicastate.Replica) { fetchCounts[p] = c.Fetches() })
	}
	h.watchdog.RepeatFetches()
	h.pace.Wake()

	ctx, cancel := context.WithTimeout(ctx, h.watchdog.QuietPeriod())
	defer cancel()
	for {
		maps.DeleteFunc(fetchCounts, (*Replica).confirmed)
		if len(fetchCounts) == 0 || retry.Sleep(ctx, confirmPause) != nil {
			break
		}
	}

	unconfirmed := map[backend.Partition]bool{}
	for p := range fetchCounts {
		unconfirmed[p] = true
	}
	return unconfirmed
}

// sessionIsSure reports whether the broker is registered in a session that cannot have expired.
func (h *Host) sessionIsSure() bool {
	session := h.view.Session()
	return session != nil && session.Incarnation() >= 0 && session.ZK.State() == zk.StateConnected
}

func (p *Replica) confirmed(fetchesBefore int64) (ok bool) {
	p.withCore(func(c *replicastate.Replica) { ok = c.Confirmed(fetchesBefore) })
	return ok
}

// ClientImage returns the image for responses that tell clients where to go. See health.Watchdog.ClientImage.
func (h *Host) ClientImage() (img *metadata.Image, dismiss bool) { return h.watchdog.ClientImage() }

// FollowerFetched is called for each request of a follower's fetch session. If the result differs from the last one,
// the session passes the fetches of its idle partitions to their replicas again, which shows that the follower is
// alive.
func (h *Host) FollowerFetched() (round int64) { return h.watchdog.FollowerFetched(h.ticks.Load()) }

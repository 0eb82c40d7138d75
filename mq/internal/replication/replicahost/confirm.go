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

// Unconfirmed implements backend.Logs. Of some replicas that believe they lead, it returns those that may have been
// replaced. ListOffsets calls it before it tells a client where a log ends, since a successor's log may be longer.
//
// While the broker is connected to ZooKeeper, the result is empty: the ZooKeeper client gives up its connection before
// the session can expire. Without a connection, the broker would not hear of an election. A replaced leader does stop
// serving once its followers have been silent for some seconds, but its successor may acknowledge records before that.
//
// So each leader then waits for one more fetch from every other member of its ISR, which shows that none of them has
// taken over. It is unconfirmed if a fetch is still missing after the time that a healthy link may be quiet.
func (h *Host) Unconfirmed(ctx context.Context, leaders []backend.Partition) map[backend.Partition]bool {
	if h.sessionIsSure() {
		return nil
	}

	fetchCounts := map[*Replica]int64{} // for each leader that is not confirmed yet, its fetches before this call
	for _, leader := range leaders {
		p := leader.(*Replica)
		p.withCore(func(c *replicastate.Replica) { fetchCounts[p] = c.Fetches() })
	}
	// In a fetch session, a follower names an idle partition only once. Have the sessions count their followers' next
	// requests as fetches of those partitions too.
	h.watchdog.RepeatFetches()
	h.pace.Wake() // in tests, an idle cluster has slowed its timers down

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

// ClientImage returns the metadata for responses that tell clients where to go. If the broker has lost ZooKeeper, the
// partitions that it has stopped serving have no leader there. dismiss says that other brokers probably know better, so
// the caller should close the client's connection.
func (h *Host) ClientImage() (img *metadata.Image, dismiss bool) { return h.watchdog.ClientImage() }

// FollowerFetched is called by a follower's fetch session for each request. round counts the calls of RepeatFetches. If
// it has changed since the session's last request, the session repeats the fetches of its idle partitions.
func (h *Host) FollowerFetched() (round int64) { return h.watchdog.FollowerFetched(h.ticks.Load()) }

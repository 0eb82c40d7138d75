package replicahost

import (
	"context"
	"maps"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/api/backend"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicastate"
	"github.com/vivarium-go/vivarium/zk"
)

// confirmPause is the time between two looks at the followers' fetches.
const confirmPause = 20 * time.Millisecond

// Unconfirmed implements backend.Logs.
//
// The client of ZooKeeper gives up its connection before the session can expire, but a leader is suspended only seconds
// after that, when its followers have been silent for long. A successor may acknowledge records meanwhile. So without a
// connection, a leader waits for the next fetch of each member of its ISR.
func (h *Host) Unconfirmed(ctx context.Context, leaders []backend.Partition) map[backend.Partition]bool {
	if h.sessionIsSure() {
		return nil
	}
	marks := map[*Replica]int64{}
	for _, leader := range leaders {
		p := leader.(*Replica)
		p.with(func(c *replicastate.Replica) { marks[p] = c.Fetches() })
	}
	h.vitals.round.Add(1)
	h.pace.Wake()

	ctx, cancel := context.WithTimeout(ctx, time.Duration(h.quietTicks())*replicaTick)
	defer cancel()
	for {
		maps.DeleteFunc(marks, (*Replica).confirmed)
		if len(marks) == 0 || retry.Sleep(ctx, confirmPause) != nil {
			break
		}
	}

	unconfirmed := map[backend.Partition]bool{}
	for p := range marks {
		unconfirmed[p] = true
	}
	return unconfirmed
}

// sessionIsSure reports whether the broker is registered in a session that cannot have expired.
func (h *Host) sessionIsSure() bool {
	session := h.view.Session()
	return session != nil && session.Incarnation() >= 0 && session.ZK.State() == zk.StateConnected
}

func (p *Replica) confirmed(mark int64) (ok bool) {
	p.with(func(c *replicastate.Replica) { ok = c.Confirmed(mark) })
	return ok
}

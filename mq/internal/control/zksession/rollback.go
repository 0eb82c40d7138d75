package zksession

import (
	"context"
	"errors"
	"maps"
	"path"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/zk"
)

// rollbackDetector notices that ZooKeeper was restored from an older copy while the broker ran. The replicas then know
// later leader epochs than ZooKeeper does, and only a start of the broker reconciles the two.
//
// The ensemble's zxid does not tell, because a restored ensemble begins a new epoch. But an older copy lacks the newest
// changes. So the detector remembers the znode of each kind that has changed last, and compares those after each loss
// of the connection. A single znode would not do, since a broker that has reconnected earlier may have overwritten it.
type rollbackDetector struct {
	newest map[zklayout.Ref]seenZnode // by Kind and Broker; only the current session's metadata reader uses it
	found  atomic.Bool
}

type seenZnode struct {
	path string
	stat zk.Stat
}

// RollbackCause and RollbackCure describe View.RolledBack to the operator.
const (
	RollbackCause = "ZooKeeper is behind what this broker has seen, as if it was restored from an older copy"
	RollbackCure  = "restart all brokers"
)

// RolledBack reports whether ZooKeeper has lost a change that this broker had read. It stays true.
func (v *View) RolledBack() bool { return v.rollback.found.Load() }

// note remembers a znode if it is the newest of its kind.
func (d *rollbackDetector) note(znode string, stat *zk.Stat) {
	ref := zklayout.ParsePath(znode)
	key := zklayout.Ref{Kind: ref.Kind, Broker: ref.Broker}
	if stat.Mzxid > d.newest[key].stat.Mzxid {
		d.newest[key] = seenZnode{znode, *stat}
	}
}

// detectRollback compares ZooKeeper with the remembered znodes. It changes nothing in ZooKeeper.
func (r *metadataLoop) detectRollback(ctx context.Context) error {
	if len(r.rollback.newest) == 0 || r.rollback.found.Load() {
		return nil
	}
	if err := r.zk.Sync(ctx, "/"); err != nil { // a new session's server may merely lag
		return err
	}

	seen := slices.Collect(maps.Values(r.rollback.newest))
	lost := make([]bool, len(seen))
	var reads errgroup.Group
	reads.SetLimit(ReadChunk)
	for i, z := range seen {
		reads.Go(func() (err error) {
			lost[i], err = z.isLost(ctx, r.zk)
			return err
		})
	}
	err := reads.Wait()
	if i := slices.Index(lost, true); i >= 0 {
		r.rollback.found.Store(true)
		r.log.Error(RollbackCause, "path", seen[i].path, "cure", RollbackCure)
	}
	return err
}

// isLost reports whether the znode's present state cannot have followed from the state that was seen.
func (z seenZnode) isLost(ctx context.Context, c *zk.Client) (bool, error) {
	nearest := z.path
	now, err := c.Exists(ctx, nearest)
	for errors.Is(err, zk.ErrNoNode) && nearest != "/" {
		nearest = path.Dir(nearest)
		now, err = c.Exists(ctx, nearest)
	}

	switch {
	case errors.Is(err, zk.ErrNoAuth), errors.Is(err, zk.ErrNoNode):
		return false, nil
	case err != nil:
		return false, err
	case nearest != z.path: // a deletion would have raised the ancestor's pzxid
		return now.Pzxid < z.stat.Mzxid, nil
	case now.Czxid == z.stat.Czxid && now.Mzxid > z.stat.Mzxid: // a later write would have raised the version
		return now.Version <= z.stat.Version, nil
	}
	return now.Mzxid < z.stat.Mzxid, nil
}

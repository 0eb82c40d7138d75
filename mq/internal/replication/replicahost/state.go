package replicahost

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/zk"
)

// A replica's core, the state machine replicastate.Replica, changes the ISR by writing the partition's state znode.
// This file does that I/O. Invariant: the core learns the outcome of each write and each read, even if it is "unknown".
//
//  1. writeState sends a write that is conditional on the znode's version.
//  2. If the write is refused or its response is lost, the core asks for a read.
//  3. The stateReader syncs with ZooKeeper's leader, reads the state, and passes it to the core.
//
// withCore calls the core under the replica's mutex. A new state may make the replica a leader or a follower, so it
// goes through withRoleApplied, which also locks the log and applies that role to it.

// writeState starts a conditional write of the partition's state.
func (p *Replica) writeState(w *replicastate.StateWrite) {
	session := p.shared.view.Session()
	if session == nil {
		p.withCore(func(c *replicastate.Replica) { c.WriteDone(w.ID, zklayout.Unknown) })
		return
	}

	id := w.ID
	p.shared.log.Debug("partition state", "topic", p.topic, "partition", p.key.Index, "reason", w.Reason, "isr", w.State.ISR, "version", w.Version)
	ops := replicastate.StateOps(p.topic, p.key.Topic, p.key.Index, w.State, w.Version, w.Joins)
	// Some writes choose the ISR by comparing the replicas' logs. A broker that is no longer assigned may have deleted
	// its log since the comparison, so such a write must check the assignment too.
	if w.Reason.ChoosesISR() {
		check, assigned := p.assignmentCheck(w.State.ISR)
		if !assigned {
			p.withCore(func(c *replicastate.Replica) { c.WriteDone(id, zklayout.Refused) })
			return
		}
		ops = append(ops, check)
	}

	session.ZK.GoMulti(session.Context(), func(_ []zk.OpResult, err error) {
		if zksession.OutcomeOf(err) != zklayout.Refused {
			p.logComparison(w) // does nothing unless the write results from such a comparison
		}
		p.withCore(func(c *replicastate.Replica) { c.WriteDone(id, zksession.OutcomeOf(err)) })
	}, zksession.Ops(p.shared.cfg, ops)...)
}

// stateReader reads partitions' states for the replicas. After an election thousands of them ask at once, and share one
// sync with ZooKeeper.
type stateReader struct {
	env
	stale wake.Set[*Replica]
	wake  chan struct{}
}

// add asks for a partition's state to be read, and passed to the replica's core.
func (r *stateReader) add(p *Replica) {
	r.stale.Add(p)
	wake.Up(r.wake)
}

func (r *stateReader) run() {
	for wake.Wait(r.ctx, r.wake) {
		unread := r.read(slices.Collect(maps.Keys(r.stale.Take())))
		for _, p := range unread {
			r.wg.Go(p.readLater)
		}
	}
}

// read reads the states of the replicas' partitions. After an error, it returns the replicas that are left.
func (r *stateReader) read(stale []*Replica) (unread []*Replica) {
	session := r.view.Session()
	if session == nil || len(stale) == 0 {
		return stale
	}
	ctx, cancel := context.WithTimeout(session.Context(), zksession.CallTimeout)
	defer cancel()
	if err := session.ZK.Sync(ctx, zklayout.TopicsPath); err != nil {
		return stale
	}

	unread = stale
	for chunk := range slices.Chunk(stale, zksession.ReadChunk) {
		ops := make([]zk.Op, len(chunk))
		for i, p := range chunk {
			ops[i] = zk.GetOp(zklayout.StatePath(p.topic, p.key.Index))
		}
		results, err := session.ZK.MultiRead(ctx, ops...)
		if err != nil {
			return unread
		}
		for i, p := range chunk {
			r.wg.Go(func() { p.finishRead(results[i].Data, results[i].Stat.Version, results[i].Err) }) // its log may be locked for a long time
		}
		unread = unread[len(chunk):]
	}
	return nil
}

// The outcomes that the core's ReadDone takes.
const readSucceeded, readFailed = true, false

// finishRead passes the result of reading the state to the core.
func (p *Replica) finishRead(data []byte, version int32, err error) {
	if errors.Is(err, zk.ErrNoNode) {
		p.withRoleApplied(func(c *replicastate.Replica) {
			c.StateGone()
			c.ReadDone(readSucceeded)
		})
		return
	}
	if err != nil {
		p.readLater()
		return
	}

	state, err := zklayout.DecodeState(data)
	if err != nil {
		p.readLater()
		return
	}
	p.withRoleApplied(func(c *replicastate.Replica) {
		c.SetState(state, version)
		c.ReadDone(readSucceeded)
	})
}

// readLater reports a failed read after a pause, which makes the core ask again.
func (p *Replica) readLater() {
	if retry.Sleep(p.shared.ctx, zksession.RetryPause) == nil {
		p.withCore(func(c *replicastate.Replica) { c.ReadDone(readFailed) })
	}
}

// applyState passes the partition's state in the image to the core.
func (p *Replica) applyState(mp *metadata.Partition) {
	if !mp.HasState() {
		return
	}
	p.withRoleApplied(func(c *replicastate.Replica) { c.SetState(mp.State, mp.Version) })
}

// rereadIfStale asks the session to read the partition's state again, if a request has named a newer leader epoch than
// this replica knows.
func (p *Replica) rereadIfStale(code kerr.Code) {
	if code != kerr.UnknownLeaderEpoch {
		return
	}
	if session := p.shared.view.Session(); session != nil {
		session.Reread(zklayout.StatePath(p.topic, p.key.Index))
	}
}

// assignmentCheck returns a ZooKeeper check that holds while all these brokers are assigned. It returns false if one of
// them is not.
func (p *Replica) assignmentCheck(brokers []int32) (zklayout.Op, bool) {
	t := p.shared.view.Image().TopicByID(p.key.Topic)
	if t == nil || int(p.key.Index) >= len(t.Partitions) {
		return zklayout.Op{}, false
	}
	return replicastate.AssignmentCheck(t.Name, t.Partitions[p.key.Index].Replicas, t.Version, brokers)
}

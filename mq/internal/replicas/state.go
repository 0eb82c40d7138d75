package replicas

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/mq/internal/replica"
	"github.com/vivarium-go/vivarium/mq/internal/zksession"
	"github.com/vivarium-go/vivarium/zk"
)

// writeState starts a conditional write of the partition's state.
func (p *Replica) writeState(w *replica.StateWrite) {
	session := p.host.view.Session()
	if session == nil {
		p.with(func(c *replica.Replica) { c.WriteDone(w.ID, layout.Unknown) })
		return
	}
	id := w.ID
	p.host.log.Debug("partition state", "topic", p.topic, "partition", p.key.Index, "reason", w.Reason, "isr", w.State.ISR, "version", w.Version)
	ops := replica.StateOps(p.topic, p.key.Topic, p.key.Index, w.State, w.Version, w.Joins)
	if w.Reason.ChoosesISR() {
		check, assigned := p.assignmentCheck(w.State.ISR)
		if !assigned {
			p.with(func(c *replica.Replica) { c.WriteDone(id, layout.Refused) })
			return
		}
		ops = append(ops, check)
	}
	session.ZK.GoMulti(session.Context(), func(_ []zk.OpResult, err error) {
		if zksession.OutcomeOf(err) != layout.Refused {
			p.logComparison(w)
		}
		p.with(func(c *replica.Replica) { c.WriteDone(id, zksession.OutcomeOf(err)) })
	}, zksession.Ops(p.host.cfg, ops)...)
}

// readState has the partition's state read after a ZooKeeper sync, and passed to the core.
func (p *Replica) readState() {
	p.host.stale.add(p)
	wake.Up(p.host.wakeStale)
}

// readStates serves readState until the host ends. After an election thousands of replicas ask at once, and share one
// sync.
func (h *Host) readStates() {
	for woken(h, h.wakeStale) {
		h.readStatesOf(slices.Collect(maps.Keys(h.stale.take())))
	}
}

func (h *Host) readStatesOf(stale []*Replica) {
	defer func() {
		for _, unread := range stale {
			h.wg.Go(unread.readLater)
		}
	}()
	session := h.view.Session()
	if session == nil || len(stale) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(session.Context(), zksession.CallTimeout)
	defer cancel()
	if session.ZK.Sync(ctx, layout.TopicsPath) != nil {
		return
	}
	for chunk := range slices.Chunk(stale, zksession.ReadChunk) {
		ops := make([]zk.Op, len(chunk))
		for i, p := range chunk {
			ops[i] = zk.GetOp(layout.StatePath(p.topic, p.key.Index))
		}
		results, err := session.ZK.MultiRead(ctx, ops...)
		if err != nil {
			return
		}
		for i, p := range chunk {
			h.wg.Go(func() { p.stateRead(results[i].Data, results[i].Stat.Version, results[i].Err) }) // its log may be locked for a long time
		}
		stale = stale[len(chunk):]
	}
}

// stateRead passes the result of reading the state to the core.
func (p *Replica) stateRead(data []byte, version int32, err error) {
	var state layout.PartitionState
	if err == nil {
		state, err = layout.DecodeState(data)
	}
	switch {
	case err == nil:
		p.withRoleApplied(func(c *replica.Replica) {
			c.SetState(state, version)
			c.ReadDone(true)
		})
	case errors.Is(err, zk.ErrNoNode):
		p.withRoleApplied(func(c *replica.Replica) {
			c.StateGone()
			c.ReadDone(true)
		})
	default:
		p.readLater()
	}
}

// readLater reports a failed read after a pause, which makes the core ask again.
func (p *Replica) readLater() {
	if retry.Sleep(p.host.ctx, zksession.RetryPause) == nil {
		p.with(func(c *replica.Replica) { c.ReadDone(false) })
	}
}

// show passes the partition's state in the image to the core.
func (p *Replica) show(mp *meta.Partition) {
	if mp.Version < 0 {
		return
	}
	p.withRoleApplied(func(c *replica.Replica) { c.SetState(mp.State, mp.Version) })
}

// staleEpoch has the partition's state read again if a request named a newer leader epoch than this replica knows (R8).
func (p *Replica) staleEpoch(code kerr.Code) {
	if code != kerr.UnknownLeaderEpoch {
		return
	}
	if session := p.host.view.Session(); session != nil {
		session.Reread(layout.StatePath(p.topic, p.key.Index))
	}
}

// markSoon wakes markOffline.
func (h *Host) markSoon() { wake.Up(h.wakeMarks) }

// progressed wakes the requests that wait for a replica to lead.
func (h *Host) progressed() {
	h.mu.Lock()
	defer h.mu.Unlock()
	close(h.mu.progress)
	h.mu.progress = make(chan struct{})
}

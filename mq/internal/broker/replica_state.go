package broker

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
	"github.com/vivarium-go/vivarium/zk"
)

// writeState starts a conditional write of the partition's state.
func (p *localReplica) writeState(w *replica.StateWrite) {
	session := p.host.session()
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
	session.zk.GoMulti(session.ctx, func(_ []zk.OpResult, err error) {
		if outcomeOf(err) != layout.Refused {
			p.logComparison(w)
		}
		p.with(func(c *replica.Replica) { c.WriteDone(id, outcomeOf(err)) })
	}, zkOps(p.host.cfg, ops)...)
}

// readState has the partition's state read behind a sync, and shown to the core.
func (p *localReplica) readState() {
	p.host.stale.add(p)
	wake.Up(p.host.wakeStale)
}

// readStates serves readState until the host ends. Thousands of replicas ask at once after an election, and share one sync.
func (h *localReplicas) readStates() {
	for {
		select {
		case <-h.wakeStale:
			h.readStatesOf(slices.Collect(maps.Keys(h.stale.take())))
		case <-h.ctx.Done():
			return
		}
	}
}

func (h *localReplicas) readStatesOf(stale []*localReplica) {
	defer func() {
		for _, unread := range stale {
			h.wg.Go(unread.readLater)
		}
	}()
	session := h.session()
	if session == nil || len(stale) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(session.ctx, ensembleTimeout)
	defer cancel()
	if session.zk.Sync(ctx, layout.TopicsPath) != nil {
		return
	}
	for chunk := range slices.Chunk(stale, readChunk) {
		ops := make([]zk.Op, len(chunk))
		for i, p := range chunk {
			ops[i] = zk.GetOp(layout.StatePath(p.topic, p.key.Index))
		}
		results, err := session.zk.MultiRead(ctx, ops...)
		if err != nil {
			return
		}
		for i, p := range chunk {
			h.wg.Go(func() { p.stateRead(results[i].Data, results[i].Stat.Version, results[i].Err) }) // its log may be locked for long
		}
		stale = stale[len(chunk):]
	}
}

// stateRead shows the core what reading the state gave.
func (p *localReplica) stateRead(data []byte, version int32, err error) {
	var state layout.PartitionState
	if err == nil {
		state, err = layout.DecodeState(data)
	}
	switch {
	case err == nil:
		p.lockLog()
		p.withLogLocked(func(c *replica.Replica) {
			c.SetState(state, version)
			c.ReadDone(true)
		})
		p.unlockLog()
	case errors.Is(err, zk.ErrNoNode):
		p.lockLog()
		p.withLogLocked(func(c *replica.Replica) {
			c.StateGone()
			c.ReadDone(true)
		})
		p.unlockLog()
	default:
		p.readLater()
	}
}

// readLater has the core ask again, after a pause.
func (p *localReplica) readLater() {
	if retry.Sleep(p.host.ctx, zkRetryPause) == nil {
		p.with(func(c *replica.Replica) { c.ReadDone(false) })
	}
}

// show shows the core the partition's state as the image has it.
func (p *localReplica) show(mp *meta.Partition) {
	if mp.Version < 0 {
		return
	}
	p.lockLog()
	p.withLogLocked(func(c *replica.Replica) { c.SetState(mp.State, mp.Version) })
	p.unlockLog()
}

// staleEpoch has the partition's state read again: somebody knows another leader epoch than this replica (R8).
func (p *localReplica) staleEpoch(code kerr.Code) {
	if code != kerr.UnknownLeaderEpoch {
		return
	}
	if session := p.host.session(); session != nil {
		session.reader.mark(layout.StatePath(p.topic, p.key.Index))
	}
}

// markSoon has markOffline look at the replicas.
func (h *localReplicas) markSoon() { wake.Up(h.wakeMarks) }

// progressed wakes the requests that wait for a replica to lead.
func (h *localReplicas) progressed() {
	h.mu.Lock()
	defer h.mu.Unlock()
	close(h.mu.progress)
	h.mu.progress = make(chan struct{})
}

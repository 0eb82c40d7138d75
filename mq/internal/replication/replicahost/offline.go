package replicahost

import (
	"context"
	"errors"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/storage/bulkio"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// watchDisk looks after a directory until it fails, and then takes its replicas offline.
func (h *Host) watchDisk(d *logdir.Dir) {
	ctx, cancel := context.WithCancel(h.ctx)
	defer cancel()
	if h.cfg.LogScrubBytesPerSecond > 0 {
		h.wg.Go(func() { h.scrub(ctx, d) })
	}
	h.wg.Go(func() { d.WatchSpace(ctx, h.shrink) })
	watch := d.AwaitFailure
	if h.dirs.Several() {
		watch = d.Watch
	}
	err := watch(h.ctx)
	if err == nil {
		return
	}
	lost := h.replicasIn(d)
	h.log.Error(logdir.OfflineMessage, "dir", d.Path(), "replicas", len(lost), "err", err)
	for _, p := range lost {
		p.failWithDisk()
	}
	h.markSoon()
	h.wakeUp()       // a topic's deletion may have failed in this directory
	_ = d.Distrust() // if this fails too, markOffline has marked the affected replicas as suspect
}

// failWithDisk fails the replica if its directory is offline.
func (p *Replica) failWithDisk() {
	if p.dir.Load().Failure() != nil {
		p.with(func(c *replicastate.Replica) { c.Fail() })
	}
}

// markOffline records in the partitions' states which of this broker's replicas are offline. The controller elects none
// of those, and clients see them in the metadata.
func (h *Host) markOffline() {
	for woken(h, h.wakeMarks) {
		session, img := h.view.Session(), h.view.Image()
		var writing bulkio.Group
		for _, t := range img.Topics.All() {
			for i := range int32(len(t.Partitions)) {
				if amend := h.markDue(img, t, i); amend != nil {
					writing.Go(func() {
						if session == nil {
							h.markSoon()
						} else if _, err := session.AmendState(session.Context(), t, i, amend); err != nil {
							h.markSoon()
						}
					})
				}
			}
		}
		writing.Wait()
		_ = retry.Sleep(h.ctx, zksession.RetryPause)
	}
}

// markDue returns the change that makes a partition's state true of this broker's replica, or nil if none is needed.
func (h *Host) markDue(img *metadata.Image, t *metadata.Topic, index int32) zksession.Amendment {
	mp, key := &t.Partitions[index], logdir.Key{Topic: t.ID, Index: index}
	if mp.Version < 0 || !slices.Contains(mp.Replicas, h.self) {
		return nil
	}
	if amend := h.repairDue(mp, key); amend != nil {
		return amend
	}
	suspect := false
	switch p := h.ByKey(key); {
	case p != nil && p.dir.Load().Failure() != nil:
		d := p.dir.Load()
		suspect = d.Relaxes(t.ID) || errors.Is(d.Failure(), logdir.ErrVanished)
	case p != nil && p.log.Err() != nil && p.dir.Load().Relaxes(t.ID):
		suspect = true
	case p != nil && slices.Contains(mp.State.Offline, h.self):
		return func(s zklayout.PartitionState) (zklayout.PartitionState, bool) { return replicastate.Online(s, h.self) }
	case p != nil || !h.isBroken(key):
		return nil
	default:
		if _, err := h.dirs.Home(key); err == nil && len(mp.Replicas) == 1 { // with more replicas, an unclean election may choose another one
			return nil
		}
	}
	// A controller of an earlier release would drop the mark and elect the replica, again and again.
	marks := !slices.ContainsFunc(img.BrokerIDs(), func(id int32) bool { return id != h.self && !img.Features[id].OfflineReplicas })
	amend := func(s zklayout.PartitionState) (zklayout.PartitionState, bool) {
		if !marks && !suspect && len(s.ISR) < 2 {
			return s, false
		}
		return replicastate.Offline(s, h.self, suspect)
	}
	if _, due := amend(mp.State); !due {
		return nil
	}
	return amend
}

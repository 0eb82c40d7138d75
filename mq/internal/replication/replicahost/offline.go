package replicahost

import (
	"errors"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/replication/repair"
	"github.com/vivarium-go/vivarium/mq/internal/storage/bulkio"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// The controller must not elect a replica that has failed, and the failed disk cannot be relied on to record that. So
// the broker writes it into the partition's state. Invariant: neededAmendment compares the state with the replica's
// present condition, so a lost write is simply repeated.
//
//  1. A failure, a repair or a new state calls updateSoon.
//  2. run writes an amendment for each partition whose state is out of date.

// failIfDirOffline fails the replica if its directory is offline.
func (p *Replica) failIfDirOffline() {
	if p.dir.Load().Failure() != nil {
		p.withCore(func(c *replicastate.Replica) { c.Fail() })
	}
}

// offlineReporter records in the partitions' states which of this broker's replicas are offline or damaged. The
// controller elects none of those, and clients see them in the metadata.
type offlineReporter struct {
	env
	replicas *registry
	repairs  *repair.Repairer
	wake     chan struct{}
}

// updateSoon makes run check all partitions.
func (m *offlineReporter) updateSoon() { wake.Up(m.wake) }

// run writes the amendments that are due, until the host ends.
func (m *offlineReporter) run() {
	for wake.Wait(m.ctx, m.wake) {
		session := m.view.Session()
		img := m.view.Image()
		var writing bulkio.Group
		for _, t := range img.Topics.All() {
			for i := range int32(len(t.Partitions)) {
				if amend := m.neededAmendment(img, t, i); amend != nil {
					writing.Go(func() {
						if session == nil {
							m.updateSoon()
						} else if _, err := session.AmendState(session.Context(), t, i, amend); err != nil {
							m.updateSoon()
						}
					})
				}
			}
		}
		writing.Wait()
		_ = retry.Sleep(m.ctx, zksession.RetryPause)
	}
}

// neededAmendment returns the amendment that brings a partition's state in line with the condition of this broker's
// replica. It returns nil if none is needed.
func (m *offlineReporter) neededAmendment(img *metadata.Image, t *metadata.Topic, index int32) zksession.Amendment {
	mp := &t.Partitions[index]
	key := logdir.Key{Topic: t.ID, Index: index}
	if mp.Version < 0 || !slices.Contains(mp.Replicas, m.self) {
		return nil
	}
	if amend := m.repairs.Due(mp, key); amend != nil {
		return amend
	}

	// A failed replica is also untrusted if it may have lost acknowledged records: its topic acknowledges them before
	// they are synced, or its directory was unmounted or replaced.
	untrusted := false
	switch p := m.replicas.byKey(key); {
	case p != nil && p.dir.Load().Failure() != nil:
		d := p.dir.Load()
		untrusted = d.Relaxes(t.ID) || errors.Is(d.Failure(), logdir.ErrVanished)
	case p != nil && p.log.Err() != nil && p.dir.Load().Relaxes(t.ID):
		untrusted = true
	case p != nil && slices.Contains(mp.State.Offline, m.self):
		return func(s zklayout.PartitionState) (zklayout.PartitionState, bool) { return replicastate.Online(s, m.self) }
	case p != nil || !m.replicas.cannotOpen(key):
		return nil
	default:
		if _, err := m.dirs.Home(key); err == nil && len(mp.Replicas) == 1 { // with more replicas, an unclean election may choose another one
			return nil
		}
	}

	// A controller of an earlier release would drop the list of offline replicas and elect the replica, again and
	// again.
	allKnowOffline := !slices.ContainsFunc(img.BrokerIDs(), func(id int32) bool { return id != m.self && !img.Features[id].OfflineReplicas })
	amend := func(s zklayout.PartitionState) (zklayout.PartitionState, bool) {
		if !allKnowOffline && !untrusted && len(s.ISR) < 2 {
			return s, false
		}
		return replicastate.Offline(s, m.self, untrusted)
	}
	if _, due := amend(mp.State); !due {
		return nil
	}
	return amend
}

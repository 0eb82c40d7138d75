package replicahost

import (
	"context"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// A salvaged log reads without an error, and lacks records. If the partition has other replicas it counts as damaged,
// and is copied anew. If it has none, the operator who salvaged it has accepted the loss.

// acceptSalvaged lets the salvaged logs of partitions without another replica serve, also if an earlier start has
// given them up. The mark goes last, so that a kill in between leaves the work to the next start.
func (h *Host) acceptSalvaged(ctx context.Context, s *zksession.Session, img *metadata.Image) error {
	for _, p := range h.All() {
		t, mp := h.assigned(img, p.key)
		if !p.salvaged.Load() || mp == nil || len(mp.Replicas) > 1 {
			continue
		}
		_, err := s.AmendState(ctx, t, p.key.Index, h.endSuspicion)
		if err == nil {
			err = p.log.ClearDamage()
		}
		if err != nil {
			return fmt.Errorf("accepting the salvaged log of %s-%d: %w", p.topic, p.key.Index, err)
		}
		p.salvaged.Store(false)
		h.log.Warn("a salvaged partition goes on without the records that it has lost", "topic", p.topic, "partition", p.key.Index)
	}
	return nil
}

// endSuspicion is the amendment that lets this broker be elected again, if it is alone in the ISR.
func (h *Host) endSuspicion(state zklayout.PartitionState) (zklayout.PartitionState, bool) {
	next := state.Clone()
	next.Suspect = nil
	return next, len(state.Suspect) > 0 && slices.Equal(state.ISR, []int32{h.self})
}

// holdsReadsBack reports whether consumers must wait for another replica: this one is salvaged, and would let them pass
// over records that a running broker may have. That one takes over as soon as it is in sync.
func (p *Replica) holdsReadsBack() bool {
	if !p.salvaged.Load() {
		return false
	}
	h := p.host
	_, mp := h.assigned(h.view.Image(), p.key)
	return mp != nil && slices.ContainsFunc(mp.Replicas, func(b int32) bool {
		return b != h.self && h.live(b) && !slices.Contains(mp.State.Damaged, b) && !slices.Contains(mp.State.Offline, b)
	})
}

// saveTopicNames writes the names of the topics that have replicas here into a data directory.
func (h *Host) saveTopicNames(d *logdir.Dir) {
	if d.InMemory() {
		return
	}
	names := map[zklayout.ID]string{}
	for _, f := range h.Forgotten() {
		names[f.ID] = f.Name
	}
	for name, t := range h.view.Image().Topics.All() {
		if slices.ContainsFunc(t.Partitions, func(mp metadata.Partition) bool { return slices.Contains(mp.Replicas, h.self) }) {
			names[t.ID] = name
		}
	}
	d.SaveTopicNames(names)
}

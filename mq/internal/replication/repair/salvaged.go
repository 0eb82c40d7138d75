package repair

import (
	"context"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
)

// The command vivarium repair salvages a damaged log by rewriting it without the unreadable batches. A salvaged log
// can be read without an error, but lacks records. If the partition has other replicas, the log counts as damaged and
// is copied anew. Otherwise the operator who salvaged it has accepted the loss.

// AcceptSalvaged lets the salvaged logs of partitions without another replica serve. Two marks stand in the way, and it
// removes them in this order:
//
//  1. An earlier start may have listed the replica as Untrusted in the partition's state znode, which bars its
//     election.
//  2. partition.DamagedFile, beside the log, says that the log was salvaged. It goes last, so that after a kill the
//     next start repeats the work.
func (r *Repairer) AcceptSalvaged(ctx context.Context, s Session, img *metadata.Image, all []*Replica) error {
	for _, p := range all {
		t, mp := r.assigned(img, p.Key)
		if !p.salvaged.Load() || mp == nil || len(mp.Replicas) > 1 {
			continue
		}

		if err := r.acceptSalvagedLog(ctx, s, t, p); err != nil {
			return fmt.Errorf("accepting the salvaged log of %s-%d: %w", p.Topic, p.Key.Index, err)
		}
	}
	return nil
}

func (r *Repairer) acceptSalvagedLog(ctx context.Context, s Session, t *metadata.Topic, p *Replica) error {
	if _, err := s.AmendState(ctx, t, p.Key.Index, ClearUntrusted(r.self)); err != nil {
		return err
	}
	if err := p.Log.Integrity.ClearDamage(); err != nil {
		return err
	}
	p.salvaged.Store(false)
	r.log.Warn("a salvaged partition continues without the records that it has lost", "topic", p.Topic, "partition", p.Key.Index)
	return nil
}

// ClearUntrusted returns the change of a partition's state that lets a broker be elected again. The change applies only
// if some replica is listed as Untrusted, and the broker is alone in the ISR.
func ClearUntrusted(broker int32) zksession.Amendment {
	return func(state zklayout.PartitionState) (zklayout.PartitionState, bool) {
		next := state.Clone()
		next.Untrusted = nil
		return next, len(state.Untrusted) > 0 && slices.Equal(state.ISR, []int32{broker})
	}
}

// BlocksReads reports whether consumers must wait for another replica. They would skip the records that a salvaged log
// lacks, although a running broker may have them. That broker takes over as soon as it is in sync.
func (r *Repairer) BlocksReads(p *Replica) bool {
	if !p.salvaged.Load() {
		return false
	}

	img := r.cfg.Image()
	_, mp := r.assigned(img, p.Key)
	return mp != nil && slices.ContainsFunc(mp.Replicas, func(b int32) bool {
		live := img.Brokers[b] != nil && !img.Suspected(b)
		intact := !slices.Contains(mp.State.Damaged, b) && !slices.Contains(mp.State.Offline, b)
		return b != r.self && live && intact
	})
}

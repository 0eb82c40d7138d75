package replicahost

import (
	"context"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// A starting broker may have lost records that its place in an ISR promises. Invariant: it has left all such ISRs
// before it registers, and so before it can be elected (R9).
//
//  1. It compares its directories with those of its last registration, and leaves the ISRs of untrusted data.
//  2. It opens its replicas, and leaves the ISRs of those that are damaged or cannot be opened.
//  3. It records the current boot in each directory. After a crash before that, the next start repeats the steps.

// Recover opens the replicas of a starting broker before it registers, and takes it out of the ISRs in which its data
// cannot be trusted. former are the directories of its last registration, and incarnation is the one that it is about
// to register with.
func (h *Host) Recover(ctx context.Context, s *zksession.Session, former []zklayout.Directory, incarnation int64) error {
	if err := h.dirs.MendIdentities(former, h.trust.lastCopy); err != nil {
		return err
	}
	h.forgotten.set(h.FindForgotten()) // topics that are on the disk, but unknown to ZooKeeper
	if err := h.trust.leaveUntrusted(ctx, s, h.dirs.Scan(former, incarnation).Judge); err != nil {
		return err
	}
	if err := h.dirs.ClearLostRelaxed(); err != nil {
		return err
	}

	err := h.openReplicas(ctx, s)
	h.logRecovered()
	for _, d := range h.dirs.Online() {
		h.watermarks.saveTopicNames(d)
	}

	if err == nil {
		err = h.dirs.Each((*logdir.Dir).NoteBoot)
	}
	if err == nil && h.dirs.Several() { // no directory may keep naming a replica that now lives in another
		err = h.dirs.Each(h.watermarks.save)
	}
	return err
}

// openReplicas opens the broker's replicas, and leaves the ISRs of those that cannot be opened. Otherwise such a
// replica could be elected, and the healthy ones would drop out of the ISR. A replica that is alone in its ISR stays
// electable, since the cause may pass. It becomes untrusted if its topic relaxes flush, because it may have lost
// records.
func (h *Host) openReplicas(ctx context.Context, s *zksession.Session) error {
	img := h.view.Image()
	h.relaxed.note(img, img.TopicNames())
	h.openAll(img, s.Incarnation())
	for _, name := range img.TopicNames() {
		h.applyTopic(img, name, s.Incarnation())
	}

	if err := h.raiseEpochs(ctx, s, img); err != nil {
		return err
	}
	if err := h.repairs.LeaveISRs(ctx, s, img); err != nil {
		return err
	}
	if err := h.repairs.AcceptSalvaged(ctx, s, img, h.replicas.forRepair()); err != nil {
		return err
	}

	for _, name := range img.TopicNames() {
		t := img.Topics.Get(name)
		if len(h.OfTopic(name)) < len(t.Partitions) {
			h.deleter.mayHaveStrays(name)
		}
		for i := range t.Partitions {
			state := t.Partitions[i].State
			alone := slices.Equal(state.ISR, []int32{h.self})
			key := logdir.Key{Topic: t.ID, Index: int32(i)}
			untrusted := slices.Contains(state.Untrusted, h.self) && !h.dirs.HasConsent(key)
			if untrusted || (alone && state.Pending == zklayout.PendingRecords) {
				h.trust.logOffline(name, int32(i), "as an earlier start has said")
			}
			if !h.replicas.cannotOpen(key) {
				continue
			}
			const missing = "unknown: the log cannot be opened"
			if len(state.ISR) < 2 && h.cfg.TopicSettings(img, t).Durable {
				if alone && len(t.Partitions[i].Replicas) > 1 { // an unclean election can choose another replica
					h.trust.logOffline(name, int32(i), missing)
				}
			} else if err := h.trust.leaveISR(ctx, s, t, int32(i), missing); err != nil {
				return fmt.Errorf("leaving the in-sync set of %s-%d: %w", name, i, err)
			}
		}
	}
	return nil
}

// logRecovered logs, by topic, what the broker found in logs that were not closed cleanly. It must run before the
// broker registers, since the logs change afterwards.
func (h *Host) logRecovered() {
	for _, name := range slices.Sorted(slices.Values(h.replicas.topicNames())) {
		partitions := h.OfTopic(name)
		offsets := int64(0)
		unclean := false
		for _, p := range partitions {
			offsets = offsets + p.log.LEO() - p.log.LogStart()
			unclean = unclean || p.log.Unclean()
		}
		if unclean {
			h.log.Info("recovered after an abrupt end", "topic", name, "partitions", len(partitions), "offsets", offsets)
		}
	}
}

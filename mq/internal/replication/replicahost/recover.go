package replicahost

import (
	"context"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/replication/repair"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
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
	if err := h.dirs.MendIdentities(former, h.lastCopy); err != nil {
		return err
	}
	h.forgotten.set(h.FindForgotten())
	if err := h.leaveUntrusted(ctx, s, h.dirs.Scan(former, incarnation).Judge); err != nil {
		return err
	}
	if err := h.dirs.ForgetLostRelaxed(); err != nil {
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

// lastCopy names a partition that no other broker has in sync; "" if there is none.
func (h *Host) lastCopy() string {
	img := h.view.Image()
	for _, name := range img.TopicNames() {
		for i, mp := range img.Topics.Get(name).Partitions {
			if mp.Version >= 0 && slices.Contains(mp.Replicas, h.self) && mp.LastCopyOn(h.self) {
				return fmt.Sprintf("%s-%d", name, i)
			}
		}
	}
	return ""
}

// leaveUntrusted takes the broker out of every ISR for which its data may have changed since it joined (R9): the
// directory is a different one, or the machine went down while the topic relaxed flush. If the broker has the last copy
// and an operator has accepted it with vivarium repair, the broker stays, and is no longer suspect.
func (h *Host) leaveUntrusted(ctx context.Context, s *zksession.Session, judge func(logdir.Key) (*logdir.Dir, string)) error {
	img := h.view.Image()
	for _, name := range img.TopicNames() {
		t := img.Topics.Get(name)
		if t.ID.IsZero() {
			continue
		}
		settings := h.cfg.TopicSettings(img, t)
		for i := range t.Partitions {
			p, key := &t.Partitions[i], logdir.Key{Topic: t.ID, Index: int32(i)}
			if !slices.Contains(p.Replicas, h.self) || p.Version < 0 {
				continue
			}

			d, missing := judge(key)
			lostPageCache := d != nil && !d.Survived()
			if lostPageCache && (!settings.Durable || d.Relaxes(t.ID)) {
				missing = h.unclean(d, key, &settings)
			}
			if p.LastCopyOn(h.self) && h.dirs.Trusts(key) {
				if _, err := s.AmendState(ctx, t, key.Index, repair.EndSuspicion(h.self)); err != nil {
					return fmt.Errorf("accepting %s-%d as it is: %w", name, i, err)
				}
				continue
			}
			if missing == "" {
				continue
			}
			if err := h.leave(ctx, s, t, int32(i), missing); err != nil {
				return fmt.Errorf("leaving the in-sync set of %s-%d: %w", name, i, err)
			}
		}
	}
	return nil
}

// openReplicas opens the broker's replicas, and leaves the ISRs of those that cannot be opened. Otherwise such a
// replica could be elected, and the healthy ones would drop out of the ISR. A replica that is alone in its ISR stays
// electable, since the cause may pass. It becomes suspect if its topic relaxes flush, because it may have lost records.
func (h *Host) openReplicas(ctx context.Context, s *zksession.Session) error {
	img := h.view.Image()
	h.noteRelaxed(img, img.TopicNames())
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
			h.mayHaveStrays(name)
		}
		for i := range t.Partitions {
			state := t.Partitions[i].State
			alone := slices.Equal(state.ISR, []int32{h.self})
			key := logdir.Key{Topic: t.ID, Index: int32(i)}
			suspect := slices.Contains(state.Suspect, h.self) && !h.dirs.Trusts(key)
			if suspect || (alone && state.Pending == zklayout.PendingRecords) {
				h.logOffline(name, int32(i), "as an earlier start has said")
			}
			if !h.replicas.isBroken(key) {
				continue
			}
			const missing = "unknown: the log cannot be opened"
			if len(state.ISR) < 2 && h.cfg.TopicSettings(img, t).Durable {
				if alone && len(t.Partitions[i].Replicas) > 1 { // an unclean election can choose another replica
					h.logOffline(name, int32(i), missing)
				}
			} else if err := h.leave(ctx, s, t, int32(i), missing); err != nil {
				return fmt.Errorf("leaving the in-sync set of %s-%d: %w", name, i, err)
			}
		}
	}
	return nil
}

// logOffline logs what an operator has to know to decide about a partition that no other broker has in sync.
func (h *Host) logOffline(topic string, index int32, missing string) {
	h.log.Error("a partition is offline: its last in-sync replica is this one, which may have lost records", "topic", topic, "partition", index,
		"missing", missing, "to accept it as it is", electAdvice(topic, index))
}

// unclean describes the unsynced records that a log may have lost with the page cache. It returns "" if it lost none.
func (h *Host) unclean(d *logdir.Dir, key logdir.Key, s *brokercfg.TopicSettings) (missing string) {
	log, err := (*partition.Partition)(nil), error(nil)
	if p := h.ByKey(key); p != nil { // opened by an earlier attempt to start, which lost its session
		log = p.log
	} else if log, err = h.openLog(d, key, s, nil); err != nil {
		return "unknown: the log cannot be opened"
	} else {
		defer log.Abort()
	}
	if !log.Unclean() {
		return ""
	}
	return fmt.Sprintf("what was written from offset %d on and not synced when the machine went down, or the disk failed or went away", log.LEO())
}

// leave takes the broker out of one ISR, or marks it suspect if it is the only member. missing describes what its data
// may lack.
func (h *Host) leave(ctx context.Context, s *zksession.Session, t *metadata.Topic, index int32, missing string) error {
	next, err := s.AmendState(ctx, t, index, func(state zklayout.PartitionState) (zklayout.PartitionState, bool) {
		return replicastate.Leave(state, h.self)
	})
	switch {
	case next == nil:
	case slices.Contains(next.Suspect, h.self):
		h.logOffline(t.Name, index, missing)
	default:
		h.log.Info("this replica copies what it lacks from the others", "topic", t.Name, "partition", index, "isr", next.ISR, "missing", missing)
	}
	return err
}

// logRecovered logs, by topic, what the broker found in logs that were not closed cleanly. It must run before the
// broker registers, since the logs change afterwards.
func (h *Host) logRecovered() {
	for _, name := range slices.Sorted(slices.Values(h.replicas.topicNames())) {
		partitions, offsets, unclean := h.OfTopic(name), int64(0), false
		for _, p := range partitions {
			offsets, unclean = offsets+p.log.LEO()-p.log.LogStart(), unclean || p.log.Unclean()
		}
		if unclean {
			h.log.Info("recovered after an abrupt end", "topic", name, "partitions", len(partitions), "offsets", offsets)
		}
	}
}

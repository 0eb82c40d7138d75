package replicas

import (
	"context"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/mq/internal/partition"
	"github.com/vivarium-go/vivarium/mq/internal/replica"
	"github.com/vivarium-go/vivarium/mq/internal/zksession"
)

// Recover opens the replicas of a starting broker before it registers, and takes it out of the ISRs in which its data
// cannot be trusted. former are the directories of its last registration, and incarnation is the one that it is about
// to register with.
func (h *Host) Recover(ctx context.Context, s *zksession.Session, former []layout.Directory, incarnation int64) error {
	if err := h.leaveUntrusted(ctx, s, h.disks.Scan(former, incarnation)); err != nil {
		return err
	}
	err := h.openReplicas(ctx, s)
	h.logRecovered()
	if err == nil {
		err = h.disks.Each((*logdir.Dir).NoteBoot)
	}
	if err == nil && h.disks.Several() { // no directory may go on naming a replica that now lives in another
		err = h.disks.Each(h.saveWatermarksOf)
	}
	return err
}

// leaveUntrusted takes the broker out of every in-sync set in which its data is not what it was when it joined (R9): the directory is
// another, or the machine went down and the topic relaxes flush, or did then.
func (h *Host) leaveUntrusted(ctx context.Context, s *zksession.Session, found *logdir.Scan) error {
	img := h.view.Image()
	for _, name := range img.TopicNames() {
		t := img.Topics[name]
		if t.ID.IsZero() {
			continue
		}
		settings := h.cfg.TopicSettings(img, t)
		for i := range t.Partitions {
			p, key := &t.Partitions[i], logdir.Key{Topic: t.ID, Index: int32(i)}
			if !slices.Contains(p.Replicas, h.self) || p.Version < 0 {
				continue
			}
			d, missing := found.Judge(key)
			if d != nil && !d.Survived() && (!settings.Durable || d.Relaxes(t.ID)) {
				missing = h.unclean(d, key, &settings)
			}
			if missing == "" {
				continue
			}
			if err := h.leave(ctx, s, t, int32(i), missing); err != nil {
				return fmt.Errorf("leaving the in-sync set of %s-%d: %w", name, i, err)
			}
		}
	}
	return h.disks.ForgetLostRelaxed()
}

// openReplicas opens the broker's replicas before anybody can elect it, and leaves the in-sync sets of those that cannot be opened:
// it would be elected, and the others would leave them. Alone in one it stays, since the reason may pass, but for topics that relax flush:
// what cannot be opened now may have lost records.
func (h *Host) openReplicas(ctx context.Context, s *zksession.Session) error {
	img := h.view.Image()
	h.noteRelaxed(img, img.TopicNames())
	h.openAll(img, s.Incarnation())
	for _, name := range img.TopicNames() {
		t := img.Topics[name]
		h.follow(img, name, s.Incarnation())
		if len(h.OfTopic(name)) < len(t.Partitions) {
			h.mayHaveStrays(name)
		}
		for i := range t.Partitions {
			state := t.Partitions[i].State
			alone := slices.Equal(state.ISR, []int32{h.self})
			if slices.Contains(state.Suspect, h.self) || alone && state.Pending == layout.PendingRecords {
				h.logOffline(name, int32(i), "as an earlier start has said")
			}
			if !h.isBroken(logdir.Key{Topic: t.ID, Index: int32(i)}) {
				continue
			}
			const missing = "unknown: the log cannot be opened"
			if len(state.ISR) < 2 && h.cfg.TopicSettings(img, t).Durable {
				if alone && len(t.Partitions[i].Replicas) > 1 { // an unclean election takes another replica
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

// unclean says which records a partition's log may have lost that were only in the page cache; empty if it has lost none.
func (h *Host) unclean(d *logdir.Dir, key logdir.Key, s *brokercfg.TopicSettings) (missing string) {
	log, err := (*partition.Partition)(nil), error(nil)
	if p := h.ByKey(key); p != nil { // opened by an attempt to start that lost its session
		log = p.log
	} else if log, err = h.openLog(d, key, s, nil, nil); err != nil {
		return "unknown: the log cannot be opened"
	} else {
		defer log.Abort()
	}
	if !log.Unclean() {
		return ""
	}
	return fmt.Sprintf("what was written from offset %d on and not synced when the machine went down, or the disk failed or went away", log.LEO())
}

// leave takes the broker out of one in-sync set, or marks it suspect if it is alone there. missing says what its data may lack.
func (h *Host) leave(ctx context.Context, s *zksession.Session, t *meta.Topic, index int32, missing string) error {
	next, err := s.AmendState(ctx, t, index, func(state layout.PartitionState) (layout.PartitionState, bool) {
		return replica.Leave(state, h.self)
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

// logRecovered says of each topic what the broker has found in the logs that it had not closed. Call it before the broker registers, when they change.
func (h *Host) logRecovered() {
	for _, name := range slices.Sorted(slices.Values(h.hostedTopics())) {
		partitions, offsets, unclean := h.OfTopic(name), int64(0), false
		for _, p := range partitions {
			offsets, unclean = offsets+p.log.LEO()-p.log.LogStart(), unclean || p.log.Unclean()
		}
		if unclean {
			h.log.Info("recovered after an abrupt end", "topic", name, "partitions", len(partitions), "offsets", offsets)
		}
	}
}

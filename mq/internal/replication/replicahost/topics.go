package replicahost

import (
	"context"
	"errors"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/storage/bulkio"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// This file makes the broker's replicas match the image, its copy of the metadata. The goroutine Host.run applies each
// change. A topic gets no replicas while it has no id, which the controller will assign, or once it has a tombstone,
// which marks its deletion.
//
// A topic's settings come through h.relaxed, because a topic may acknowledge writes before it syncs them only after the
// data directories have recorded that.

// AwaitSettings implements backend.Logs. It waits until a topic's replicas have the settings in the current image. With
// an empty topic it waits for all topics, after a change of the brokers' configuration.
func (h *Host) AwaitSettings(ctx context.Context, topic string) {
	if topic != "" {
		h.awaitSettingsOf(ctx, []string{topic})
		return
	}

	// Gateways describe the brokers every few seconds, which must not cost a look at every topic.
	version := h.view.Image().BrokersRevision()
	if h.appliedBrokers.Load() != version && h.awaitSettingsOf(ctx, h.replicas.topicNames()) {
		h.appliedBrokers.Store(version)
	}
}

// awaitSettingsOf waits until the replicas of some topics have their settings. It returns false if ctx ends first.
func (h *Host) awaitSettingsOf(ctx context.Context, names []string) bool {
	for {
		next := h.replicas.nextProgress()
		if names = slices.DeleteFunc(names, h.hasCurrentSettings); len(names) == 0 {
			return true
		}
		select {
		case <-next:
		case <-ctx.Done():
			return false
		}
	}
}

// hasCurrentSettings reports whether run has no change of a topic's settings left to apply. The first replicas of a new
// topic serve while run still opens the others.
func (h *Host) hasCurrentSettings(name string) bool {
	img := h.view.Image()
	t := img.Topics.Get(name)
	if t == nil {
		return true
	}
	return h.replicas.hasSettings(name, h.relaxed.settingsOf(img, t))
}

// partitionUnchanged reports whether a partition is unchanged between two images of its topic. Images share the slices
// that have not changed.
func partitionUnchanged(a, b *metadata.Topic, i int) bool {
	if i >= len(a.Partitions) {
		return false
	}
	p, q := &a.Partitions[i], &b.Partitions[i]
	sameAssignment := len(p.Replicas) == len(q.Replicas) && (len(p.Replicas) == 0 || &p.Replicas[0] == &q.Replicas[0])
	return p.Version == q.Version && sameAssignment
}

// openAll opens the broker's replicas concurrently. For those that fail, applyTopic tries again and logs the reason.
func (h *Host) openAll(img *metadata.Image, incarnation int64) {
	var opening bulkio.Group
	defer opening.Wait()
	for _, t := range img.Topics.All() {
		if t.ID.IsZero() || img.Tombstones[t.ID] != nil {
			continue
		}
		s := h.relaxed.settingsOf(img, t)
		for i := range t.Partitions {
			key := logdir.Key{Topic: t.ID, Index: int32(i)}
			replicas := t.Partitions[i].Replicas
			if slices.Contains(replicas, h.self) && h.ByKey(key) == nil {
				opening.Go(func() { _, _ = h.open(t.Name, key, &s, replicas, incarnation) })
			}
		}
	}
}

// applyTopic opens, configures and closes the replicas of one topic as the image says. A topic may have thousands of
// partitions, so it visits only those that differ from applied, the version of the topic that was last applied in full.
// If applied is nil, it visits all.
func (h *Host) applyTopic(img *metadata.Image, name string, incarnation int64) {
	t := img.Topics.Get(name)
	if t != nil && img.Tombstones[t.ID] != nil {
		t = nil // its deletion has begun, which takes several steps for a large topic
	}

	applied, settings := h.replicas.appliedTopic(name)
	sameTopic := t != nil && applied != nil && applied.ID == t.ID
	if !sameTopic || len(applied.Partitions) > len(t.Partitions) {
		applied = nil
		for _, p := range h.OfTopic(name) {
			if t == nil || t.ID != p.key.Topic || int(p.key.Index) >= len(t.Partitions) {
				h.release(p, img.Tombstones[p.key.Topic] == nil) // files that are about to be deleted need no checkpoint
			}
		}
	}
	if t == nil || t.ID.IsZero() {
		return
	}

	s := h.relaxed.settingsOf(img, t)
	if settings != s {
		applied = nil
	}

	allApplied := true
	for i := range t.Partitions {
		// s has the min.insync.replicas for the first partition's replication factor. A partition with another factor
		// may need new settings although s is unchanged.
		unchanged := applied != nil && partitionUnchanged(applied, t, i) && t.Factor(int32(i)) == t.Factor(0)
		if unchanged {
			continue
		}
		if !h.applyPartition(img, t, int32(i), &s, incarnation) {
			allApplied = false
		}
		// The partition's state must show whether this broker's replica is offline.
		if h.offline.neededAmendment(img, t, int32(i)) != nil {
			h.offline.updateSoon()
		}
	}

	if allApplied {
		applied = t
	} else if applied != nil {
		return // the next call compares with the same applied topic, and the settings have not changed
	}
	h.replicas.setApplied(name, applied, &s)
}

// applyPartition opens, configures or closes one replica as the image says. It returns false if the replica cannot be
// opened, or has to wait.
func (h *Host) applyPartition(img *metadata.Image, t *metadata.Topic, i int32, s *brokercfg.TopicSettings, incarnation int64) bool {
	mp := &t.Partitions[i]
	key := logdir.Key{Topic: t.ID, Index: i}
	p := h.ByKey(key)
	if p != nil && p.skipsHungDisk() { // waiting for it would hold up the replicas on the other disks
		return false
	}
	if !slices.Contains(mp.Replicas, h.self) {
		if p != nil {
			const writeCheckpoint = true
			h.release(p, writeCheckpoint)
		}
		if p != nil || h.replicas.cannotOpen(key) {
			h.deleter.mayHaveStrays(t.Name) // the files of the replica that has moved away may still be here
		}
		return true
	}

	if t.Factor(i) != t.Factor(0) {
		own := *s
		own.MinInsync = h.cfg.PartitionSettings(img, t, t.Factor(i)).MinInsync
		s = &own
	}

	if p == nil {
		var err error
		p, err = h.open(t.Name, key, s, mp.Replicas, incarnation)
		h.replicas.recordOpenResult(key, err)
		if err != nil {
			// An offline directory is logged once, not for each replica.
			expected := errors.Is(err, logdir.ErrOffline) || errors.Is(err, kerr.ErrClosed)
			if !h.repairs.OpenFailed(t.Name, key, err) && !expected {
				h.log.Error("a partition cannot be opened", "topic", t.Name, "partition", i, "err", err,
					"cure", logdir.DiskCure)
				wake.Up(h.reopener.openFailed)
			}
			return false
		}
	} else {
		p.configure(s, mp.Replicas, h.lagTicks())
	}
	p.applyState(mp)
	return true
}

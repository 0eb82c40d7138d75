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
	if h.appliedBrokers.Load() == version {
		return
	}
	if applied := h.awaitSettingsOf(ctx, h.replicas.topicNames()); applied {
		h.appliedBrokers.Store(version)
	}
}

// awaitSettingsOf waits until the replicas of some topics have their settings. It returns false if ctx ends first.
func (h *Host) awaitSettingsOf(ctx context.Context, names []string) bool {
	for {
		next := h.replicas.nextWakeUp()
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
// partitions, so it skips those that are the same as in the version of the topic that was last applied in full.
func (h *Host) applyTopic(img *metadata.Image, name string, incarnation int64) {
	t := img.Topics.Get(name)
	if t != nil && img.Tombstones[t.ID] != nil {
		t = nil // its deletion has begun, which takes several steps for a large topic
	}

	last, lastSettings := h.replicas.appliedTopic(name)
	sameTopic := t != nil && last != nil && last.ID == t.ID
	noneRemoved := sameTopic && len(last.Partitions) <= len(t.Partitions)
	if !noneRemoved {
		h.releaseRemoved(img, name, t)
	}
	if t == nil || t.ID.IsZero() {
		return
	}

	s := h.relaxed.settingsOf(img, t)
	incremental := noneRemoved && s == lastSettings
	allApplied := true
	for i := range t.Partitions {
		// s has the min.insync.replicas for the first partition's replication factor. A partition with another factor
		// may need new settings although s is unchanged.
		unchanged := incremental && partitionUnchanged(last, t, i) && t.Factor(int32(i)) == t.Factor(0)
		if unchanged {
			continue
		}
		applied := h.applyPartition(img, t, int32(i), &s, incarnation)
		allApplied = allApplied && applied
		// The partition's state must show whether this broker's replica is offline.
		if h.offline.neededAmendment(img, t, int32(i)) != nil {
			h.offline.updateSoon()
		}
	}

	// After a failure, an incremental pass is repeated against the same last version, and a full pass in full.
	if allApplied {
		h.replicas.setApplied(name, t, &s)
	} else if !incremental {
		h.replicas.setApplied(name, nil, &s)
	}
}

// releaseRemoved closes the replicas under a topic's name that are not partitions of t, which is nil after a deletion.
func (h *Host) releaseRemoved(img *metadata.Image, name string, t *metadata.Topic) {
	for _, p := range h.OfTopic(name) {
		if t == nil || t.ID != p.key.Topic || int(p.key.Index) >= len(t.Partitions) {
			checkpoint := img.Tombstones[p.key.Topic] == nil // files that are about to be deleted need none
			h.release(p, checkpoint)
		}
	}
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
			h.release(p, withCheckpoint)
		}
		if p != nil || h.replicas.cannotOpen(key) {
			h.deleter.queueStrayCheck(t.Name) // the files of the replica that has moved away may still be here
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
			isDamage := h.repairs.OpenFailed(t.Name, key, err) // if so, a repair begins
			if !isDamage && !expected {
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

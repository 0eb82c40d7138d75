package replicahost

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/storage/bulkio"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// hostedTopic is a topic of which the broker has replicas.
type hostedTopic struct {
	replicas map[*Replica]struct{}
	// applied is the topic as it was last applied to all its replicas; nil if that failed for some. Partitions that
	// have not changed since are skipped.
	applied *metadata.Topic
	// settings are those of the replicas that serve; zero until run has been through all of them once.
	settings brokercfg.TopicSettings
	released Traffic // the counts of replicas that have been closed
}

// topicLocked returns a topic, and adds it if it is new.
func (h *Host) topicLocked(name string) *hostedTopic {
	t := h.mu.topics[name]
	if t == nil {
		t = &hostedTopic{replicas: map[*Replica]struct{}{}}
		h.mu.topics[name] = t
	}
	return t
}

// hostedTopics returns the names of the topics that the broker has replicas of.
func (h *Host) hostedTopics() []string {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return slices.Collect(maps.Keys(h.mu.topics))
}

// OfTopic returns the replicas of a topic's partitions.
func (h *Host) OfTopic(name string) []*Replica {
	h.mu.RLock()
	defer h.mu.RUnlock()
	t := h.mu.topics[name]
	if t == nil {
		return nil
	}
	return slices.Collect(maps.Keys(t.replicas))
}

// appliedTopic returns the topic and the settings that were last applied to its replicas.
func (h *Host) appliedTopic(name string) (*metadata.Topic, brokercfg.TopicSettings) {
	h.mu.RLock()
	defer h.mu.RUnlock()
	if t := h.mu.topics[name]; t != nil {
		return t.applied, t.settings
	}
	return nil, brokercfg.TopicSettings{}
}

// AwaitSettings implements backend.Logs.
func (h *Host) AwaitSettings(ctx context.Context, topic string) {
	names := []string{topic}
	if topic == "" {
		names = h.hostedTopics()
	}
	for {
		h.mu.RLock()
		next := h.mu.progress
		h.mu.RUnlock()
		if names = slices.DeleteFunc(names, h.hasCurrentSettings); len(names) == 0 {
			return
		}
		select {
		case <-next:
		case <-ctx.Done():
			return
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
	current := h.settingsOf(img, t)
	h.mu.RLock()
	defer h.mu.RUnlock()
	hosted := h.mu.topics[name]
	return hosted == nil || hosted.settings == current
}

// setApplied records what follow has applied to a topic's replicas.
func (h *Host) setApplied(name string, applied *metadata.Topic, s *brokercfg.TopicSettings) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if t := h.mu.topics[name]; t != nil {
		t.applied, t.settings = applied, *s
	}
}

// same reports whether a partition is unchanged between two images of its topic. Images share the slices that have not
// changed.
func same(a, b *metadata.Topic, i int) bool {
	if i >= len(a.Partitions) {
		return false
	}
	p, q := &a.Partitions[i], &b.Partitions[i]
	return p.Version == q.Version && len(p.Replicas) == len(q.Replicas) && (len(p.Replicas) == 0 || &p.Replicas[0] == &q.Replicas[0])
}

// openAll opens the broker's replicas concurrently. For those that fail, follow tries again and logs the reason.
func (h *Host) openAll(img *metadata.Image, incarnation int64) {
	var opening bulkio.Group
	defer opening.Wait()
	for _, t := range img.Topics.All() {
		if t.ID.IsZero() || img.Tombstones[t.ID] != nil {
			continue
		}
		s := h.settingsOf(img, t)
		for i := range t.Partitions {
			key, replicas := logdir.Key{Topic: t.ID, Index: int32(i)}, t.Partitions[i].Replicas
			if slices.Contains(replicas, h.self) && h.ByKey(key) == nil {
				opening.Go(func() { _, _ = h.open(t.Name, key, &s, replicas, incarnation) })
			}
		}
	}
}

// follow opens, configures and closes the replicas of one topic as the image says.
func (h *Host) follow(img *metadata.Image, name string, incarnation int64) {
	t := img.Topics.Get(name)
	if t != nil && img.Tombstones[t.ID] != nil {
		t = nil // its deletion has begun, which takes several steps for a large topic
	}
	applied, settings := h.appliedTopic(name)
	if t == nil || applied == nil || applied.ID != t.ID || len(applied.Partitions) > len(t.Partitions) {
		applied = nil
		for _, p := range h.OfTopic(name) {
			if t == nil || t.ID != p.key.Topic || int(p.key.Index) >= len(t.Partitions) {
				h.release(p, true)
			}
		}
	}
	if t == nil || t.ID.IsZero() {
		return
	}
	s := h.settingsOf(img, t)
	if settings != s {
		applied = nil
	}
	done := true
	for i := range t.Partitions {
		if applied == nil || !same(applied, t, i) || t.Factor(int32(i)) != t.Factor(0) {
			done = h.followPartition(img, t, int32(i), &s, incarnation) && done
			if h.markDue(img, t, int32(i)) != nil {
				h.markSoon()
			}
		}
	}
	if done {
		applied = t
	} else if applied != nil {
		return // the next call goes by the same image, and the settings have not changed
	}
	h.setApplied(name, applied, &s)
}

// followPartition is follow for one partition. It returns false if the replica cannot be opened, or has to wait.
func (h *Host) followPartition(img *metadata.Image, t *metadata.Topic, i int32, s *brokercfg.TopicSettings, incarnation int64) bool {
	mp, key := &t.Partitions[i], logdir.Key{Topic: t.ID, Index: i}
	p := h.ByKey(key)
	if p != nil && p.bypassed() {
		return false
	}
	if !slices.Contains(mp.Replicas, h.self) {
		if p != nil {
			h.release(p, true)
		}
		if p != nil || h.isBroken(key) {
			h.mayHaveStrays(t.Name)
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
		h.opened(key, err)
		if err != nil {
			if !h.openFailed(t.Name, key, err) && !errors.Is(err, logdir.ErrOffline) { // an offline directory is logged once, not for each replica
				h.log.Error("a partition cannot be opened", "topic", t.Name, "partition", i, "err", err)
				wake.Up(h.wakeOpens)
			}
			return false
		}
	} else {
		p.configure(s, mp.Replicas, h.lagTicks())
	}
	p.show(mp)
	return true
}

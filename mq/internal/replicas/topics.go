package replicas

import (
	"errors"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/burst"
	"github.com/vivarium-go/vivarium/mq/internal/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
)

// hostedTopic is a topic of which the broker has replicas.
type hostedTopic struct {
	replicas map[*Replica]struct{}
	// shown is the topic as the replicas were last made to be, with these settings; nil: not all of them were. Partitions that have not changed
	// since need not be looked at.
	shown    *meta.Topic
	settings brokercfg.TopicSettings
	released Traffic // of the replicas that are gone
}

// topicLocked returns a topic, which it adds if it is not there.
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
	names := make([]string, 0, len(h.mu.topics))
	for name := range h.mu.topics {
		names = append(names, name)
	}
	return names
}

// OfTopic returns the replicas of a topic's partitions.
func (h *Host) OfTopic(name string) []*Replica {
	h.mu.RLock()
	defer h.mu.RUnlock()
	t := h.mu.topics[name]
	if t == nil {
		return nil
	}
	out := make([]*Replica, 0, len(t.replicas))
	for p := range t.replicas {
		out = append(out, p)
	}
	return out
}

// shownTopic returns how the replicas of a topic were last made to be.
func (h *Host) shownTopic(name string) (*meta.Topic, brokercfg.TopicSettings) {
	h.mu.RLock()
	defer h.mu.RUnlock()
	if t := h.mu.topics[name]; t != nil {
		return t.shown, t.settings
	}
	return nil, brokercfg.TopicSettings{}
}

// setShown notes how they are now.
func (h *Host) setShown(name string, shown *meta.Topic, s *brokercfg.TopicSettings) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if t := h.mu.topics[name]; t != nil {
		t.shown, t.settings = shown, *s
	}
}

// same reports whether two images of a topic say the same of a partition. What has not changed, they share.
func same(a, b *meta.Topic, i int) bool {
	if i >= len(a.Partitions) {
		return false
	}
	p, q := &a.Partitions[i], &b.Partitions[i]
	return p.Version == q.Version && len(p.Replicas) == len(q.Replicas) && (len(p.Replicas) == 0 || &p.Replicas[0] == &q.Replicas[0])
}

// openAll opens the broker's replicas side by side. Those that fail are left to follow, which tries again and says why.
func (h *Host) openAll(img *meta.Image, incarnation int64) {
	var opening burst.Group
	defer opening.Wait()
	for _, t := range img.Topics {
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

// follow makes the replicas of one topic what the image says.
func (h *Host) follow(img *meta.Image, name string, incarnation int64) {
	t := img.Topics[name]
	if t != nil && img.Tombstones[t.ID] != nil {
		t = nil // its deletion has begun, and takes several steps if it is large
	}
	shown, settings := h.shownTopic(name)
	if t == nil || shown == nil || shown.ID != t.ID || len(shown.Partitions) > len(t.Partitions) {
		shown = nil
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
		shown = nil
	}
	done := true
	for i := range t.Partitions {
		if shown == nil || !same(shown, t, i) || t.Factor(int32(i)) != t.Factor(0) {
			done = h.followPartition(img, t, int32(i), &s, incarnation) && done
			if h.markDue(img, t, int32(i)) != nil {
				h.markSoon()
			}
		}
	}
	if done {
		h.setShown(name, t, &s)
	}
}

// followPartition makes the replica of one partition what the image says; false: it cannot be opened.
func (h *Host) followPartition(img *meta.Image, t *meta.Topic, i int32, s *brokercfg.TopicSettings, incarnation int64) bool {
	mp, key := &t.Partitions[i], logdir.Key{Topic: t.ID, Index: i}
	p := h.ByKey(key)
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
		if h.opened(key, err); err != nil {
			if !errors.Is(err, logdir.ErrOffline) { // which is logged once for all
				h.log.Error("a partition cannot be opened", "topic", t.Name, "partition", i, "err", err)
			}
			return false
		}
	} else {
		p.configure(s, mp.Replicas, h.lagTicks())
	}
	p.show(mp)
	return true
}

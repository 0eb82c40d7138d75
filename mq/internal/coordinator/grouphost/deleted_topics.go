package grouphost

import (
	"maps"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/consumergroup"
)

// A topic's committed offsets must go with the topic, or a new topic of that name would inherit them. Loaded shards
// remove the offsets at once. The host also remembers each deletion for a while, for the shards that it loads later.
// A coordinator may still miss a deletion. The offsets then stay until they expire, but their topic id hides them.
//
// A shard holds the groups of one partition of __consumer_offsets. An image is a version of the cluster's metadata, and
// a tombstone is its record of a deleted topic.

// topicIsGone reports whether an offset belongs to a deleted topic, and must be hidden. Usually the topic's id decides.
// But if a client commits by name (ByName), stale metadata may give the offset the id of a deleted predecessor. Then
// the dates decide: the offset is gone unless it was committed after the current topic's creation.
func (g *Host) topicIsGone(topic string, o classicgroup.Offset) bool {
	current := g.cfg.Image().Topics.Get(topic)
	if current == nil {
		return true
	}
	if current.ID == o.TopicID {
		return false
	}

	clock := g.cfg.Broker.Clock.Read()
	if !o.ByName {
		return true
	}
	// If the clock has been set back, a commit from before that step would seem newer than a topic created since. Such
	// a commit is recognized by its date, which lies in the future.
	if mayBeSetBack := clock.History.Suspect(); mayBeSetBack && o.CommitTime > clock.Now {
		return true
	}
	// Correct moves a date forward if a slow clock wrote it.
	return clock.Correct(o.CommitTime) <= clock.Correct(current.Created)
}

// ImageChanged removes the offsets of topics that a new image has deleted. In the first image, those are the topics
// with tombstones: the cluster may have been killed before its coordinators heard of them.
func (g *Host) ImageChanged(before, after *metadata.Image, changed []string) {
	g.shards.TickSoon() // the groups get the topics at a tick
	for _, name := range changed {
		if old := before.Topics.Get(name); old != nil && !old.ID.IsZero() {
			g.forgetIfDeleted(after, name, old.ID)
		}
	}
	if before.ClusterID == "" { // after is the broker's first image
		for id, t := range after.Tombstones {
			g.forgetIfDeleted(after, t.Topic, id)
		}
	}
}

// forgetIfDeleted removes the offsets of a topic, unless the image has it.
func (g *Host) forgetIfDeleted(img *metadata.Image, name string, id zklayout.ID) {
	deletedAt := g.cfg.Broker.Clock.Now()
	oldestKept := deletedAt - deletedKept.Milliseconds()
	if current := img.Topics.Get(name); current != nil {
		if current.ID == id {
			return
		}
		// This broker may learn of the deletion late. Commits since the new topic's creation belong to the new topic.
		deletedAt = min(deletedAt, current.Created-1)
	}

	g.mu.Lock()
	if len(g.mu.topicDeletedAt) > 2*g.mu.sizeAfterPruning { // pruning only after a doubling amortizes its cost
		maps.DeleteFunc(g.mu.topicDeletedAt, func(_ string, t int64) bool { return t < oldestKept })
		g.mu.sizeAfterPruning = len(g.mu.topicDeletedAt)
	}
	g.mu.topicDeletedAt[name] = deletedAt
	g.mu.Unlock()

	g.offsetRemovers.Go(func() {
		for _, s := range g.Shards() {
			s.Do(func(groups *consumergroup.Groups, now int64) { groups.ForgetTopic(now, name, deletedAt) })
		}
	})
}

// deletedKept is how long deleted topics are remembered. It is longer than any group stays without a coordinator.
const deletedKept = time.Hour

// deletedTopics returns when topics were deleted.
func (g *Host) deletedTopics() map[string]int64 {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return maps.Clone(g.mu.topicDeletedAt)
}

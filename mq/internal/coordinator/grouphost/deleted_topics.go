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

// topicIsGone implements classicgroup.Config.TopicIsGone. A coordinator whose metadata is behind gives a commit by name
// the id of the deleted topic. Such an offset belongs to the new topic if it was committed after that one's creation.
func (g *Host) topicIsGone(topic string, o classicgroup.Offset) bool {
	current := g.cfg.Image().Topics.Get(topic)
	if current == nil {
		return true
	}
	if current.ID == o.TopicID {
		return false
	}

	// A slow clock may have dated the topic. While that clock runs, older commits lie in the future.
	now := g.cfg.Broker.Clock.Read()
	precedesSlowClock := now.History.Suspect() && o.CommitTime > now.Now
	meantForCurrent := o.ByName && !precedesSlowClock && now.Correct(o.CommitTime) > now.Correct(current.Created)
	return !meantForCurrent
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
	if before.ClusterID == "" {
		for id, t := range after.Tombstones {
			g.forgetIfDeleted(after, t.Topic, id)
		}
	}
}

// forgetIfDeleted removes the offsets of a topic, unless the image has it.
func (g *Host) forgetIfDeleted(img *metadata.Image, name string, id zklayout.ID) {
	at := g.cfg.Broker.Clock.Now()
	oldest := at - deletedKept.Milliseconds()
	if current := img.Topics.Get(name); current != nil {
		if current.ID == id {
			return
		}
		at = min(at, current.Created-1) // this broker may learn late, and later commits belong to the new topic
	}
	g.mu.Lock()
	if len(g.mu.topicDeletedAt) > 2*g.mu.sizeAfterPruning {
		maps.DeleteFunc(g.mu.topicDeletedAt, func(_ string, t int64) bool { return t < oldest })
		g.mu.sizeAfterPruning = len(g.mu.topicDeletedAt)
	}
	g.mu.topicDeletedAt[name] = at
	g.mu.Unlock()
	g.offsetRemovers.Go(func() {
		for _, s := range g.Shards() {
			s.Do(func(groups *consumergroup.Groups, now int64) { groups.ForgetTopic(now, name, at) })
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

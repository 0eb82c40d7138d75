package queuehost

import (
	"context"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// Holders names the queues and groups that keep a topic's oldest records from being deleted. deletesFinished says that
// the topic deletes finished records, at once or when they expire. Holders then asks other brokers for the slowest.
func (s *Service) Holders(ctx context.Context, topic string, deletesFinished bool) []string {
	img := s.cfg.Cluster.Image()
	t := img.Topics.Get(topic)
	if t == nil {
		return nil
	}
	if awaited := s.awaitedJobQueues(img, t); len(awaited) > 0 {
		return awaited
	}
	declared := s.declared(img).of(topic)
	createdForJobs := share.Owned(t.Config) && !share.HoldsLetters(topic, func(key string) string { return t.Config[key] })
	if createdForJobs && len(declared) == 0 { // its queue has only sent, and by default has the topic's name
		return []string{share.BaseTopic(topic)}
	}
	if !deletesFinished {
		return nil
	}

	needs := s.queryCluster(ctx, img, &share.NeedsQuery{Positions: []string{topic}})
	if slowest := needs.Slowest[topic]; len(slowest) > 0 {
		return slices.Compact(slices.Sorted(maps.Values(slowest)))
	}
	return declared // none of them has received yet
}

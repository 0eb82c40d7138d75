package queuehost

import (
	"context"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/core/relay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A sender creates its queue's topic, but has no right to create the group. Until a receiver has run, that topic is all
// that the cluster knows of the queue.

// UnreadTopics returns those of some names that belong to a topic which a queue has created for its messages, and which
// no group is known to read. It asks the coordinators until ctx ends, unless declared queues read all such topics.
func (s *Service) UnreadTopics(ctx context.Context, img *metadata.Image, names []string) []string {
	readers := s.configuredUsers(img).readers
	topics := slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		return !holdsSentMessages(img.Topics.Get(name)) || len(readers.of(name)) > 0
	})
	if len(topics) == 0 {
		return nil
	}

	needs := s.queryCluster(ctx, img, &share.NeedsQuery{Positions: topics})
	return slices.DeleteFunc(topics, func(topic string) bool { return len(needs.Offsets[topic]) > 0 })
}

// holdsSentMessages reports whether a program's queue has created a topic for its messages of priority 0. t may be nil.
func holdsSentMessages(t *metadata.Topic) bool {
	if t == nil || !share.Owned(t.Config) || share.BaseTopic(t.Name) != t.Name {
		return false
	}
	_, private := acl.GatewayOf(acl.Topic, t.Name)
	ofGateway := private || t.Config[acl.KeyQueue] != ""
	return !ofGateway && t.Config[share.KeyTakesLetters] == "" && !strings.HasSuffix(t.Name, relay.RepliesSuffix)
}

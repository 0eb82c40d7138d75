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

// A program that only sends to a queue creates the queue's topic, but not its share group. Until a receiver has run, a
// list of groups would miss that queue, although its messages pile up. This file finds such topics, so that they can be
// listed as queues.

// UnreadTopics returns the topics among names that a queue has created for its messages, and that no group is known to
// read. It first drops those that a group's configuration names. If any are left, it asks the coordinators, until ctx
// ends, and drops those in which a group has a position.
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

// holdsSentMessages reports whether t, which may be nil, is the main topic of a program's queue. Queues mark all topics
// that they create as Owned, so it rules out the others: those of higher priorities, of gateways, of dead letters and
// of replies.
func holdsSentMessages(t *metadata.Topic) bool {
	if t == nil || !share.Owned(t.Config) || share.BaseTopic(t.Name) != t.Name {
		return false
	}
	_, private := acl.GatewayOf(acl.Topic, t.Name)
	ofGateway := private || t.Config[acl.KeyQueue] != ""
	return !ofGateway && t.Config[share.KeyTakesLetters] == "" && !strings.HasSuffix(t.Name, relay.RepliesSuffix)
}

package queuehost

import (
	"cmp"
	"iter"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/hashtrie"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// Deleting a queue also deletes its topics and their delayed messages, unless another group uses them. A group uses a
// topic if it has an offset there, or if its configuration names the topic.

// findUsers asks the cluster which of a queue's topics other groups use. A topic without share.KeyOwned counts as used:
// whoever created it may read it without a group.
func (s *Service) findUsers(img *metadata.Image, q *managedQueue) {
	query := &share.NeedsQuery{Positions: q.Topics, Except: []byte(q.name)}
	needs := s.queryCluster(s.ctx, img, query)
	s.addConfigNeeds(img, query, needs)
	if len(q.Topics) > 0 && !allResponded(img, needs, topicname.Offsets, topicname.ShareState) {
		q.result.Error = queueadmin.Refusal(kerr.CoordinatorNotAvailable, "some coordinator has not said which topics its groups use")
		return
	}
	for _, topic := range q.Topics {
		t := img.Topics.Get(topic)
		foreign := t != nil && !share.Owned(t.Config)
		if len(needs.Offsets[topic]) > 0 || topicname.Internal(topic) || foreign {
			q.result.Used = append(q.result.Used, topic)
		} else {
			q.result.Unused = append(q.result.Unused, topic)
		}
	}
}

// addConfigNeeds adds the topics that other groups are configured to read, or to put dead letters in.
func (s *Service) addConfigNeeds(img *metadata.Image, q *share.NeedsQuery, n *share.Needs) {
	users := s.configuredUsers(img)
	isOther := func(group string) bool { return group != string(q.Except) }
	for _, topic := range q.Positions {
		if slices.ContainsFunc(users.readers.of(topic), isOther) || slices.ContainsFunc(hashtrie.Get(users.writers.queues, topic), isOther) {
			n.Keep(topic, 0, 0)
		}
	}
}

// topicUsers has the groups that are configured to read each topic, and those that put dead letters in it. Unlike
// Service.declared it includes the groups that were copied from another cluster.
type topicUsers struct{ readers, writers *declarations }

// configuredUsers returns the topicUsers of an image. It derives them from the last ones.
func (s *Service) configuredUsers(img *metadata.Image) *topicUsers {
	last := cmp.Or(s.users.Load(), &topicUsers{})
	next := &topicUsers{
		readers: last.readers.advance(img, func(img *metadata.Image, group string) iter.Seq[string] {
			return share.Sources(img.GroupConfig(group)[share.KeyTopics])
		}),
		writers: last.writers.advance(img, func(img *metadata.Image, group string) iter.Seq[string] {
			return slices.Values(share.LetterTopics(func(key string) string { return img.GroupConfig(group)[key] }))
		}),
	}
	s.users.Store(next)
	return next
}

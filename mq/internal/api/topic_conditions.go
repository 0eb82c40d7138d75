package api

import (
	"bytes"
	"context"
	"encoding/json"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// This file serves wire.ConditionTag, by which a queue changes a topic only if no other queue has begun to use it.

// detachCondition copies a condition out of the connection's buffer, which the next request overwrites. The reader
// calls it before the request goes on in the background.
func detachCondition(tags *kmsg.Tags) {
	if value := wire.Tagged(tags, wire.ConditionTag); value != nil {
		tags.Set(wire.ConditionTag, bytes.Clone(value))
	}
}

// conditionOf returns the condition in a request's tags, or nil.
func conditionOf(tags *kmsg.Tags) (condition *share.TopicCondition, _ backend.Outcome) {
	value := wire.Tagged(tags, wire.ConditionTag)
	if value == nil {
		return nil, backend.Outcome{}
	}
	if err := json.Unmarshal(value, &condition); err != nil {
		return nil, backend.Outcome{Code: kerr.InvalidRequest, Text: "the condition is malformed: " + err.Error()}
	}
	return condition, backend.Outcome{}
}

// deleteOnCondition deletes a topic. The condition may be nil, and applies only to a topic that is given by name.
func (s *Server) deleteOnCondition(ctx context.Context, topic string, id zklayout.ID, condition *share.TopicCondition) backend.Outcome {
	// A gateway's topic belongs to one queue. Those come and go so often that they would keep outdating the condition.
	t := s.backend.Metadata.Image().Topics.Get(topic)
	isGateways := t != nil && t.Config[acl.KeyQueue] != ""
	if condition == nil || !id.IsZero() || isGateways {
		return s.backend.Admin.DeleteTopic(ctx, topic, id)
	}

	return s.backend.Admin.DeleteTopicIf(ctx, topic, func(img *metadata.Image) bool {
		return condition.FitsSettings(img.Topics.Get(topic).Config) && !s.backend.Queues.HasOtherUser(img, topic, string(condition.OnlyUser))
	})
}

package share

import (
	"slices"
	"strings"
)

// Each receiver of a queue sends a receiver config: a filter for the messages that it wants, and guarantees such as the
// removal of duplicates. The group's Registry stores these configs, and the partitions' leaders read the log by them.
//
// A purge, a cancellation or a sender of jobs must set up a queue even if that has had no receiver yet. But the
// caller's config is often not that of the receivers to come. Say they will want the subjects "a" and "b". Storing
// the caller's config could lose their messages:
//
//   - If its filter is only "a", the leaders pass over the messages for "b" for good.
//   - If its filter also takes "c", a message for "c" can make a wanted one with the same id a duplicate.
//   - If only the caller asks for the removal of duplicates, the leaders discard messages that the receivers would
//     take.
//
// So the caller registers a placeholder: a config that takes every message and asks for no guarantee. Unlike a real
// config, whose filter outlasts its receivers for a while, it ends as soon as the topic gets a receiver or a
// declaration.

// dropPlaceholders drops the placeholders of the topics that have a real receiver config by now.
//
// Members that send no config, such as other Kafka clients, go by the group's own settings, which are given as plain.
// Those apply to every topic. So all placeholders are dropped if there is such a member (members.Plain), or if those
// settings count as a receiver config (r.Plain) and have a filter or a guarantee.
func (r *Registry) dropPlaceholders(plain *ReceiverConfig, members Membership) {
	plainInUse := members.Plain || (r.Plain && !plain.SameSelection(&ReceiverConfig{}))
	hasReceiver := map[string]bool{}
	for _, l := range r.ReceiverConfigs {
		if !l.Placeholder {
			hasReceiver[l.Topic] = true
		}
	}
	r.ReceiverConfigs = slices.DeleteFunc(r.ReceiverConfigs, func(l Listed) bool {
		return l.Placeholder && (plainInUse || hasReceiver[l.Topic])
	})
}

// HasPlaceholder reports whether the registry in a group's configuration lists a placeholder.
func HasPlaceholder(config map[string]string) bool {
	return strings.Contains(config[KeyReceivers], `"placeholder":true`) // parsing 100,000 registries is slow
}

// HasReceiver reports whether the registry lists a config for a topic that is no placeholder. r may be nil.
func (r *Registry) HasReceiver(topic string) bool {
	return r != nil && slices.ContainsFunc(r.ReceiverConfigs, func(l Listed) bool { return !l.Placeholder && l.reads(topic) })
}

// HoldsNothing reports whether a group's configuration has only event queues' placeholders for a topic. No subscriber
// may ever come, so the topic's retention does not wait for the group.
func HoldsNothing(config map[string]string, topic string) bool {
	if !strings.Contains(config[KeyReceivers], `"events":true`) { // as in HasPlaceholder
		return false
	}
	r, err := ParseRegistry(config[KeyReceivers])
	return err == nil && r.HoldsNothing(topic)
}

// HoldsNothing reports whether the registry lists only event queues' placeholders for a topic. r may be nil.
func (r *Registry) HoldsNothing(topic string) bool {
	if r == nil || r.Plain || r.overflow() != nil {
		return false
	}
	listed := slices.DeleteFunc(slices.Clone(r.ReceiverConfigs), func(l Listed) bool { return !l.reads(topic) })
	return len(listed) > 0 && !slices.ContainsFunc(listed, func(l Listed) bool { return !l.Placeholder || !l.Events })
}

// Assuming returns a copy of the registry whose placeholders have a caller's filter, so that the caller counts and
// finds only its own messages. It returns nil for a nil registry.
func (r *Registry) Assuming(filter Filter) *Registry {
	if r == nil {
		return nil
	}
	out := *r
	out.ReceiverConfigs = slices.Clone(r.ReceiverConfigs)
	for i := range out.ReceiverConfigs {
		if l := &out.ReceiverConfigs[i]; l.Placeholder {
			l.Filter = filter
		}
	}
	return &out
}

// AwaitsLetterTopic reports whether only senders have declared the queue, so that an expiry would leave no dead letter.
func (s *Settings) AwaitsLetterTopic() bool {
	return s.DeadLetters == "" && s.HasOnlyPlaceholders()
}

// HasOnlyPlaceholders reports whether all receiver configs are placeholders. s must be a result of For.
func (s *Settings) HasOnlyPlaceholders() bool {
	isReceiver := func(l Listed) bool { return !l.Placeholder }
	return len(s.ReceiverConfigs) > 0 && !slices.ContainsFunc(s.ReceiverConfigs, isReceiver)
}

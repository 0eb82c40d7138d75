package share

import (
	"slices"
	"strings"
)

// A purge or a cancellation must set up a queue that has had no receiver yet. Its caller is often a sender or a tool,
// whose configuration is not that of the receivers to come, and storing it could lose their messages:
//
//   - Under a narrower filter, the leaders pass over wanted messages for good.
//   - Under a wider filter, another queue's message with the same id makes a wanted message a duplicate.
//   - A duplicate window discards messages that the receivers would take.
//
// So the caller registers a placeholder: a receiver config that takes every message, asks for no guarantee, and ends
// without a grace period when the topic gets its first receiver or declaration.

// dropPlaceholders drops the placeholders of the topics that have another receiver config, or all placeholders if the
// plain config is in use.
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

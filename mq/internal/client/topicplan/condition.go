package topicplan

import "github.com/vivarium-go/vivarium/mq/internal/core/share"

// Condition is what must still be true of a topic when a step changes it. The brokers check it atomically with the
// change, and otherwise refuse the step: its Outcome is Outdated.
type Condition struct {
	// OnlyUser is the only group that may be configured to read the topic, or to put dead letters in it. It is a []byte
	// because a name need not be UTF-8, and applies only to DeleteTopic.
	OnlyUser []byte `json:"onlyUser,omitzero"`
	// Seen is how the plan has found the topic.
	Seen *Stamp `json:"seen,omitzero"`
}

// Stamp has the settings that change when a sender whose queue is not listed begins to rely on a topic.
type Stamp struct {
	KeepsAll bool `json:"keepsAll"`
	Mark     Mark `json:"mark"`
}

func (s Settings) stamp() Stamp { return Stamp{KeepsAll: s.keepsAll(), Mark: s.Mark} }

// FitsSettings reports whether a topic's own configuration is as the plan has seen it.
func (c Condition) FitsSettings(own map[string]string) bool {
	value := func(key string) string { return own[key] }
	return c.Seen == nil || *c.Seen == Stamp{KeepsAll: share.KeepsAll(value), Mark: Mark(own[share.KeyRole])}
}

package share

// TopicCondition is what must still be true of a topic when a client changes or deletes it. The brokers check it
// atomically with the change, and otherwise refuse the request. It is sent as JSON, in wire.ConditionTag.
type TopicCondition struct {
	// OnlyUser is the only group that may be configured to read the topic, or to put dead letters in it. It is a []byte
	// because a name need not be UTF-8, and applies only to a deletion.
	OnlyUser []byte `json:"onlyUser,omitzero"`
	// Seen is how the client has found the topic.
	Seen *TopicStamp `json:"seen,omitzero"`
}

// TopicStamp has the settings that change when a sender whose queue is not listed begins to rely on a topic.
type TopicStamp struct {
	KeepsAll bool   `json:"keepsAll"`
	Mark     string `json:"mark"` // the value of KeyRole
}

// FitsSettings reports whether a topic's own configuration is as the client has seen it.
func (c TopicCondition) FitsSettings(own map[string]string) bool {
	value := func(key string) string { return own[key] }
	return c.Seen == nil || *c.Seen == TopicStamp{KeepsAll: KeepsAll(value), Mark: own[KeyRole]}
}

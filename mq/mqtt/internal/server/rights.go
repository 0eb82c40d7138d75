package server

import (
	"strings"
)

// allows reports whether a client may do something with a topic.
func (c *Config) allows(client *ClientInfo, action Action, topic string) bool {
	if action == Publish && isSystemTopic(topic) {
		return false
	}
	return c.Authorize == nil || c.Authorize(client, action, topic)
}

// isSystemTopic reports whether a topic is under $SYS. Subscribers trust such messages to come from the server.
func isSystemTopic(topic string) bool { return topic == "$SYS" || strings.HasPrefix(topic, "$SYS/") }

// isBridgeState reports whether a topic is one on which Mosquitto's bridges announce themselves by default. The gateway
// discards these publications and wills, because a refusal would disconnect the bridge each time.
func isBridgeState(topic string) bool {
	return strings.HasPrefix(topic, "$SYS/broker/connection/") && strings.HasSuffix(topic, "/state")
}

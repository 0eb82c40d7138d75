package mqtest

import (
	"slices"
	"strings"
	"sync"
	"testing"
)

// creationAdvice is for a test that counts on topics being created at their first use.
const creationAdvice = "unlike on Apache Kafka, auto.create.topics.enable is off: call CreateTopic, or pass mqtest.KafkaDefaults() to Start"

// missingTopics remembers the last few topics that clients expected the brokers to auto-create while that was off. This
// is a common reason why a test that was written for Apache Kafka fails here.
type missingTopics struct {
	mu    sync.Mutex
	names []string
}

// add reports whether the name is new.
func (m *missingTopics) add(name string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if slices.Contains(m.names, name) {
		return false
	}

	if len(m.names) == shownMax {
		m.names = m.names[1:]
	}
	m.names = append(m.names, strings.Clone(name))
	return true
}

func (m *missingTopics) all() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.names)
}

// NotCreated implements intercept.Hook. Its line in the log is for a test that hangs or panics.
func (h hook) NotCreated(topic string) {
	if h.c.missing.add(topic) && h.c.log != nil {
		h.c.log.Info("a client has asked for a topic that does not exist", "topic", topic, "cure", creationAdvice)
	}
}

// explainMissingTopics tells a failed test which of the remembered topics still do not exist.
func (c *Cluster) explainMissingTopics(t testing.TB) {
	if !t.Failed() {
		return
	}
	names := slices.DeleteFunc(c.missing.all(), c.hasTopic)
	if len(names) > 0 {
		t.Logf("mqtest: clients have asked for the missing topics %q; %s", names, creationAdvice)
	}
}

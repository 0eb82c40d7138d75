package controller

import (
	"fmt"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// topicCounts holds the totals and names against which a new topic is checked. It is maintained incrementally, as
// recounting would be quadratic.
type topicCounts struct {
	partitions   int                 // of all topics
	byMetricName map[string][]string // the topics' names, by metricName
}

// metricName is a topic's name in metrics. As in Kafka, no two topics may have the same one.
func metricName(name string) string { return strings.ReplaceAll(name, ".", "_") }

// countTopic adds a topic, if its znode exists.
func (c *topicCounts) countTopic(t *topic) {
	flat := metricName(t.name)
	if t.exists {
		c.partitions += len(t.value.Replicas)
		c.byMetricName[flat] = append(c.byMetricName[flat], t.name)
	}
}

// uncountTopic undoes countTopic.
func (c *topicCounts) uncountTopic(t *topic) {
	if !t.exists {
		return
	}
	c.partitions -= len(t.value.Replicas)
	flat := metricName(t.name)
	c.byMetricName[flat] = slices.DeleteFunc(c.byMetricName[flat], func(name string) bool { return name == t.name })
	if len(c.byMetricName[flat]) == 0 {
		delete(c.byMetricName, flat)
	}
}

// collides returns another topic, existing or being created, whose name differs in '.' and '_' only, or "" if there is
// none.
func (c *Controller) collides(name string) string {
	flat := metricName(name)
	others := slices.Clone(c.byMetricName[flat])
	for other, r := range c.creations {
		if r.metricName == flat {
			others = append(others, other)
		}
	}
	others = slices.DeleteFunc(others, func(other string) bool { return other == name })
	if len(others) == 0 {
		return ""
	}
	return slices.Min(others)
}

// checkPartitionLimit checks that more partitions fit beside the existing ones and those being created.
func (c *Controller) checkPartitionLimit(name string, more int) (kerr.Code, string) {
	total := c.partitions
	// addPending takes the size that a topic will have, and adds the partitions that are not counted yet.
	addPending := func(name string, partitions int) {
		if t := c.topics[name]; t != nil && t.exists {
			partitions -= len(t.value.Replicas)
		}
		total += max(partitions, 0)
	}
	for name, r := range c.creations {
		addPending(name, len(r.topic.Replicas))
	}
	for name, g := range c.growths { // the topics that are getting more partitions
		addPending(name, g.total)
	}
	if limit := c.cfg.ClusterPartitionsMax; limit > 0 && total+more > limit {
		return kerr.PolicyViolation, fmt.Sprintf("no space for %d partitions of topic %q: the cluster has %d, and max.partitions (ClusterPartitionsMax) is %d", more, name, total, limit)
	}
	return kerr.None, ""
}

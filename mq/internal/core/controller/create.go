package controller

import (
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/placement"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file creates topics and adds partitions to them. CreateTopic and CreatePartitions only validate a request and
// store it, with the token by which the caller matches the reply. Ready then plans the writes, again after each
// failure, and replies once the znodes show the result (respond.go).

// PartitionsMax is the most partitions that a topic can have: its assignment is one znode.
const PartitionsMax = 20000

// CreateTopic creates a topic. The reply comes when its znodes and the states of its partitions are written.
func (c *Controller) CreateTopic(token uint64, spec TopicSpec) {
	if !c.role.Active {
		c.notController(token)
		return
	}
	if r := c.creations[spec.Name]; r != nil {
		r.duplicateTokens = append(r.duplicateTokens, token) // the topic does not exist yet, and may never
		return
	}

	replicas, code, text := c.checkTopic(spec)
	if code == kerr.None && !spec.Internal {
		code, text = c.checkPartitionLimit(spec.Name, len(replicas))
	}
	if code != kerr.None {
		c.refuse(token, code, "%s", text)
		return
	}

	topic := Created{ID: zklayout.NewID(c.cfg.Rand), Replicas: replicas}
	if spec.ValidateOnly {
		topic.ID = zklayout.ID{}
		c.reply(Reply{Token: token, Topic: topic})
		return
	}
	c.creations[spec.Name] = &creation{token: token, spec: spec, metricName: metricName(spec.Name), topic: topic}
	c.recheck(spec.Name)
}

// completeCreation replies to the request that has created a topic. Later requests hear that the topic exists.
func (c *Controller) completeCreation(name string) {
	r := c.creations[name]
	delete(c.creations, name)
	c.reply(Reply{Token: r.token, Topic: r.topic})
	for _, token := range r.duplicateTokens {
		c.refuse(token, kerr.TopicAlreadyExists, "topic %q already exists", name)
	}
}

// failCreation fails all requests to create a topic.
func (c *Controller) failCreation(name string, code kerr.Code, format string, args ...any) {
	r := c.creations[name]
	delete(c.creations, name)
	c.refuse(r.token, code, format, args...)
	for _, token := range r.duplicateTokens {
		c.refuse(token, code, format, args...)
	}
}

// checkTopic validates a new topic. It returns the topic's assignment, or an error code and message.
func (c *Controller) checkTopic(spec TopicSpec) ([][]int32, kerr.Code, string) {
	if text := checkName(spec.Name); text != "" {
		return nil, kerr.InvalidTopicException, text
	}
	t := c.topics[spec.Name]
	present := t != nil && (t.exists || c.znodeExists(zklayout.TopicPath(t.name))) // t.exists needs a readable znode
	if present && !t.deleting {
		return nil, kerr.TopicAlreadyExists, fmt.Sprintf("topic %q already exists", spec.Name)
	}
	if other := c.collides(spec.Name); other != "" {
		return nil, kerr.InvalidTopicException, fmt.Sprintf("topic %q collides with %q: in metrics both look the same", spec.Name, other)
	}

	if spec.Assignment != nil {
		if len(spec.Assignment) == 0 || len(spec.Assignment) > PartitionsMax {
			return nil, kerr.InvalidPartitions, fmt.Sprintf("topic %q with %d partitions; 1 to %d are possible", spec.Name, len(spec.Assignment), PartitionsMax)
		}
		code, text := checkAssignment(spec.Assignment, len(spec.Assignment[0]), c.takesReplicas, c.isAvailable)
		return spec.Assignment, code, text
	}

	badFactorText := fmt.Sprintf("topic %q with replication factor %d; %d brokers are available", spec.Name, spec.Replicas, len(c.availableBrokers()))
	if spec.Replicas < 1 {
		return nil, kerr.InvalidReplicationFactor, badFactorText
	}
	if spec.Partitions < 1 || spec.Partitions > PartitionsMax {
		return nil, kerr.InvalidPartitions, fmt.Sprintf("topic %q with %d partitions; 1 to %d are possible", spec.Name, spec.Partitions, PartitionsMax)
	}
	// A negative Start begins the round robin at a random broker.
	replicas := c.placeReplicas(placement.Spec{Partitions: spec.Partitions, Replicas: spec.Replicas, Start: -1})
	if replicas == nil {
		return nil, kerr.InvalidReplicationFactor, badFactorText
	}
	return replicas, kerr.None, ""
}

// planCreations plans the requested creations among the named topics. A creation waits until the deletion of an earlier
// topic of that name has finished.
func (c *Controller) planCreations(names []string) {
	for _, name := range names {
		if c.creations[name] == nil {
			continue
		}
		t := c.topic(name)
		absent := !t.deleting && !c.znodeExists(zklayout.TopicPath(name))
		if t.isIdle() && absent && !c.deletionPending(name) {
			c.writeCreation(t, c.creations[name])
		}
	}
}

// deletionPending reports whether a live broker may still have replicas of a deleted topic of this name, into which it
// would put the new topic's records. A dead broker checks again before it rejoins, and one whose disk has stalled stops
// serving a topic when it sees the tombstone.
// The tombstone is the znode that lists a deleted topic's brokers. Each confirms when it has removed its replicas.
func (c *Controller) deletionPending(name string) bool {
	for _, tombstone := range c.tombstonesOf[name] {
		if slices.ContainsFunc(tombstone.value.Brokers(), func(b int32) bool {
			return c.isLive(b) && !tombstone.confirmed[b] && c.diagnosis.Disk(b) != zklayout.DiskStalled
		}) {
			return true
		}
	}
	return false
}

// writeCreation creates a topic's znodes, with up to Config.ChunkMax partitions. planFirstStates adds the rest.
func (c *Controller) writeCreation(t *topic, r *creation) {
	r.tries++
	if r.tries > refusalsMax {
		c.failCreation(t.name, kerr.RequestTimedOut, "topic %q could not be written", t.name)
		return
	}
	config := zklayout.EncodeConfig(r.spec.Config)
	ops := []zklayout.Op{zklayout.Create(zklayout.TopicConfigPath(t.name), config)}
	if m, ok := c.znodeVersions[zklayout.TopicConfigPath(t.name)]; ok {
		ops[0] = zklayout.Set(zklayout.TopicConfigPath(t.name), config, m.version)
	}
	value := zklayout.Topic{ID: r.topic.ID, Replicas: r.topic.Replicas, FactorOrigin: r.spec.FactorOrigin}
	ops = append(ops,
		zklayout.Create(zklayout.TopicPath(t.name), zklayout.EncodeTopic(value)),
		zklayout.Create(zklayout.TopicIDPath(t.name, r.topic.ID), nil),
		zklayout.Create(zklayout.PartitionsPath(t.name), nil))
	for p, replicas := range r.topic.Replicas[:min(len(r.topic.Replicas), c.cfg.ChunkMax)] {
		if first, ok := c.firstState(replicas); ok {
			ops = c.createState(ops, t.name, int32(p), first)
		}
	}
	c.writeTopic(t, "create topic "+t.name, ops...)
}

// CreatePartitions adds partitions until there are total; assignment, if not nil, places the new ones. The reply comes
// when their states are written.
func (c *Controller) CreatePartitions(token uint64, topic string, total int, assignment [][]int32, validateOnly bool) {
	t := c.topics[topic]
	switch {
	case !c.role.Active:
		c.notController(token)
	case t == nil || !t.exists || t.deleting:
		c.refuse(token, kerr.UnknownTopicOrPartition, "topic %q does not exist", topic)
	case c.growths[topic] != nil || c.creations[topic] != nil:
		c.refuse(token, kerr.InvalidRequest, "partitions of topic %q are being created", topic)
	default:
		_, code, text := c.grownAssignment(t, total, assignment)
		if code == kerr.None {
			code, text = c.checkPartitionLimit(topic, total-len(t.value.Replicas))
		}
		if code != kerr.None || validateOnly {
			c.reply(Reply{Token: token, Code: code, Text: text})
			return
		}
		c.growths[topic] = &growth{token: token, total: total, assignment: assignment}
		c.recheck(topic)
		c.enqueue(topic, wholeTopic)
	}
}

// grownAssignment returns the replicas of a topic with total partitions.
func (c *Controller) grownAssignment(t *topic, total int, assignment [][]int32) ([][]int32, kerr.Code, string) {
	have := t.value.Replicas
	if total > PartitionsMax {
		return nil, kerr.InvalidPartitions, fmt.Sprintf("topic %q with %d partitions; 1 to %d are possible", t.name, total, PartitionsMax)
	}
	if total <= len(have) || len(have) == 0 {
		return nil, kerr.InvalidPartitions, fmt.Sprintf("topic %q has %d partitions; that cannot be raised to %d", t.name, len(have), total)
	}
	rf := len(t.assignment(0).target())
	if assignment != nil {
		if len(assignment) != total-len(have) {
			return nil, kerr.InvalidReplicaAssignment, fmt.Sprintf("topic %q: %d assignments for %d new partitions", t.name, len(assignment), total-len(have))
		}
		code, text := checkAssignment(assignment, rf, c.takesReplicas, c.isAvailable)
		return slices.Concat(have, assignment), code, text
	}

	var more [][]int32
	if rf > 0 { // a tool may have written a partition without replicas
		// As in Kafka, the round robin continues from the broker with which partition 0 began.
		start := max(0, slices.IndexFunc(c.availableBrokers(), func(b int32) bool { return b >= have[0][0] }))
		more = c.placeReplicas(placement.Spec{Partitions: total - len(have), Replicas: rf, Start: start, First: len(have)})
	}
	if more == nil {
		return nil, kerr.InvalidReplicationFactor, fmt.Sprintf("topic %q has replication factor %d; %d brokers are available", t.name, rf, len(c.availableBrokers()))
	}
	return slices.Concat(have, more), kerr.None, ""
}

// planGrowth writes the longer assignment that CreatePartitions has asked for. It returns false if there is no such
// request, if the topic already has the partitions, or if the request has failed.
func (c *Controller) planGrowth(t *topic) bool {
	g := c.growths[t.name]
	if g == nil || len(t.value.Replicas) >= g.total {
		return false
	}
	replicas, code, text := c.grownAssignment(t, g.total, g.assignment)
	g.tries++
	if code == kerr.None && g.tries > refusalsMax {
		code = kerr.RequestTimedOut
		text = fmt.Sprintf("partitions of topic %q could not be written", t.name)
	}
	if code != kerr.None {
		delete(c.growths, t.name)
		c.refuse(g.token, code, "%s", text)
		return false
	}
	v := t.value
	v.Replicas = replicas
	c.writeTopic(t, "partitions of topic "+t.name, zklayout.Set(zklayout.TopicPath(t.name), zklayout.EncodeTopic(v), t.version))
	return true
}

// checkName checks a topic's name as Kafka's Topic.validate does.
func checkName(name string) string {
	switch {
	case name == "":
		return "topic name is empty"
	case name == "." || name == "..":
		return fmt.Sprintf("topic name %q is reserved for directories", name)
	case len(name) > 249:
		return fmt.Sprintf("topic name %.40q… has %d characters, more than 249", name, len(name))
	}
	for i := range len(name) {
		switch b := name[i]; {
		case 'a' <= b && b <= 'z', 'A' <= b && b <= 'Z', '0' <= b && b <= '9', b == '.', b == '_', b == '-':
			continue
		default:
			return fmt.Sprintf("topic name %.80q has a character outside [a-zA-Z0-9._-]", name)
		}
	}
	return ""
}

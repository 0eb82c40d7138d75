package kafkacli

import (
	"cmp"
	"errors"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
)

// parseAssignment reads the brokers of each partition: 1:2,2:3.
func parseAssignment(text string) (all [][]int32, _ error) {
	for i, item := range commaList(text) {
		ids, err := parseIDs(item, ":")
		if err != nil {
			return nil, usagef("--replica-assignment: %v", err)
		}
		for j, id := range ids {
			if slices.Contains(ids[:j], id) {
				return nil, scriptErrorf("Partition replica lists may not contain duplicate entries: %d", id)
			}
		}
		if all = append(all, ids); len(ids) != len(all[0]) {
			return nil, scriptErrorf("Partition %d has different replication factor: [%s]", i, strings.ReplaceAll(joinIDs(ids), ",", ", "))
		}
	}
	return all, nil
}

// topicFlags reads --config and --replica-assignment.
func topicFlags(c *call) (configs map[string]string, assignment [][]int32, err error) {
	configs = make(map[string]string)
	for _, pair := range c.all("config") {
		key, value, ok := strings.Cut(pair, "=")
		if !ok {
			c.printError(usagef("--config %q has no =", pair))
			return nil, nil, scriptError(`requirement failed: Invalid topic config: all configs to be added must be in the format "key=val".`)
		}
		configs[strings.TrimSpace(key)] = strings.TrimSpace(value)
	}
	assignment, err = parseAssignment(c.text("replica-assignment"))
	return configs, assignment, err
}

// brokerMillis is how long a broker may work on a request.
func (c *call) brokerMillis() int32 { return int32(c.timeout.Milliseconds() / 2) }

func createTopic(c *call) error {
	configs, assignment, err := topicFlags(c)
	if err != nil {
		return err
	}
	name := c.text("topic")
	if strings.ContainsAny(name, "._") {
		c.printf("WARNING: Due to limitations in metric names, topics with a period ('.') or underscore ('_') could collide. To avoid issues it is best to use either, but not both.\n")
	}
	if n := c.number("replication-factor", 1); n < 1 || n > math.MaxInt16 {
		return scriptError("The replication factor must be between 1 and 32767 inclusive")
	}
	if c.number("partitions", 1) < 1 {
		return scriptError("The partitions must be greater than 0")
	}
	t := kmsg.CreateTopicsRequestTopic{Topic: name, NumPartitions: int32(c.number("partitions", -1)), ReplicationFactor: int16(c.number("replication-factor", -1))}
	for i, ids := range assignment {
		t.ReplicaAssignment = append(t.ReplicaAssignment, kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: int32(i), Replicas: ids})
	}
	for _, key := range slices.Sorted(maps.Keys(configs)) {
		t.Configs = append(t.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: key, Value: new(configs[key])})
	}
	c.doing("creating topic %s", name)
	req := &kmsg.CreateTopicsRequest{Version: 6, Topics: []kmsg.CreateTopicsRequestTopic{t}, TimeoutMillis: c.brokerMillis()}
	err = request(c, c.toController, req, func(r *kmsg.CreateTopicsResponse) (err error) {
		for _, t := range r.Topics {
			err = cmp.Or(err, responseError(name, t.ErrorCode, t.ErrorMessage))
		}
		return err
	})
	if errors.Is(err, mq.ErrTopicAlreadyExists) && c.has("if-not-exists") {
		return nil
	}
	if err == nil {
		settleTopic(c, name, func(led int) bool { return led >= max(int(t.NumPartitions), len(assignment), 1) })
		c.printf("Created topic %s.\n", name)
	}
	return err
}

func metadataRequest(name string) *kmsg.MetadataRequest {
	return &kmsg.MetadataRequest{Version: 9, Topics: []kmsg.MetadataRequestTopic{{Topic: &name}}}
}

// settleTopic waits until right accepts each broker's count of the topic's partitions that have a leader.
func settleTopic(c *call, name string, right func(led int) bool) {
	settle(c, metadataRequest(name), func(r *kmsg.MetadataResponse) bool {
		led := 0
		for _, t := range r.Topics {
			led += len(slices.DeleteFunc(t.Partitions, func(p kmsg.MetadataResponseTopicPartition) bool { return p.Leader < 0 }))
		}
		return right(led)
	})
}

func alterTopics(c *call, chosen []*topic) error {
	configs, assignment, err := topicFlags(c)
	if err != nil {
		return err
	}
	var failed error // the first topic that failed; the others are still changed
	for i, t := range chosen {
		c.doing("changing topic %d of %d", i+1, len(chosen))
		if c.has("config", "delete-config") {
			c.printf("WARNING: Altering topic configuration from this script has been deprecated and may be removed in future releases.\n" +
				"         Going forward, please use kafka-configs.sh for this functionality\n")
			if err := alterResource(c, resource{kmsg.ConfigResourceTypeTopic, t.Name}, configChange{configs, c.all("delete-config")}); err != nil {
				return err
			}
			c.printf("Updated config for topic %s.\n", t.Name)
		}
		if c.has("partitions") {
			failed = cmp.Or(failed, addPartitions(c, t, assignment))
		}
	}
	return failed
}

func addPartitions(c *call, t *topic, assignment [][]int32) error {
	if c.zookeeper != nil {
		if t.Internal {
			return scriptErrorf("The number of partitions for the internal topic %s cannot be changed.", t.Name)
		}
		c.printf("WARNING: If partitions are increased for a topic that has a key, the partition logic or ordering of the messages will be affected\n")
	}
	more := kmsg.CreatePartitionsRequestTopic{Topic: t.Name, Count: int32(c.number("partitions", 0))}
	if len(assignment) > 0 && len(assignment) != int(more.Count) {
		return usagef("--replica-assignment names %d partitions, and has to name all %d", len(assignment), more.Count)
	}
	for _, ids := range assignment[min(len(t.Partitions), len(assignment)):] {
		more.Assignment = append(more.Assignment, kmsg.CreatePartitionsRequestTopicAssignment{Replicas: ids})
	}
	req := &kmsg.CreatePartitionsRequest{Version: 3, Topics: []kmsg.CreatePartitionsRequestTopic{more}, TimeoutMillis: c.brokerMillis()}
	err := request(c, c.toController, req, func(r *kmsg.CreatePartitionsResponse) (err error) {
		for _, t := range r.Topics {
			err = cmp.Or(err, responseError(t.Topic, t.ErrorCode, t.ErrorMessage))
		}
		return err
	})
	if err != nil {
		return err
	}
	settleTopic(c, t.Name, func(led int) bool { return led >= int(more.Count) })
	if c.zookeeper != nil {
		c.printf("Adding partitions succeeded!\n")
	}
	return nil
}

func deleteTopics(c *call, chosen []*topic) (failed error) {
	for i, t := range chosen {
		if t.Internal && c.zookeeper != nil {
			return scriptErrorf("Topic %s is a kafka internal topic and is not allowed to be marked for deletion.", t.Name)
		}
		c.doing("deleting topic %d of %d", i+1, len(chosen))
		if err := c.client.DeleteTopics(c.step(), t.Name); err != nil {
			if _, refused := errors.AsType[mq.Error](err); !refused {
				return err
			}
			failed = cmp.Or(failed, err)
			continue
		}
		settleTopic(c, t.Name, func(led int) bool { return led == 0 })
		if c.zookeeper != nil {
			c.printf("Topic %s is marked for deletion.\nNote: This will have no impact if delete.topic.enable is not set to true.\n", t.Name)
		}
	}
	return failed
}

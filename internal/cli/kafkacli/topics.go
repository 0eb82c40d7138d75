package kafkacli

import (
	"cmp"
	"encoding/base64"
	"errors"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
)

// This file has the command "topics". Its output and its scriptErrors match those of kafka-topics.sh, in the Kafka
// release that call.outputRelease names. With --zookeeper that is Kafka 2, the last to have the flag, which is why some
// messages and checks depend on c.zookeeper.

var topicsTool = &tool{
	name: "topics", script: "kafka-topics", about: "creates, lists, describes, extends and deletes topics", run: topics,
	flags: []flag{
		bootstrapFlag, secretFlag, zookeeperFlag, configFileFlag, jsonFlag,
		{"create", "", "create a topic"},
		{"list", "", "print the names of topics"},
		{"describe", "", "print partitions, leaders, replicas and configurations"},
		{"alter", "", "add partitions; with --zookeeper also change configurations"},
		{"delete", "", "delete topics"},
		{"topic", "NAME", "the topic; a regular expression, except with --create"},
		{"topic-id", "ID", "the topic to describe, by its id"},
		{"partitions", "INT", "how many partitions the topic is to have"},
		{"replication-factor", "INT", "how many replicas each partition has"},
		{"replica-assignment", "1:2,2:3", "the brokers of each partition"},
		{"config", "KEY=VALUE…", "a configuration of the topic"},
		{"delete-config", "KEY…", "a configuration to remove, with --zookeeper --alter"},
		{"if-exists", "", "do not fail if the topic is missing"},
		{"if-not-exists", "", "do not fail if the topic exists"},
		{"exclude-internal", "", "leave out internal topics"},
		{"under-replicated-partitions", "", "only partitions with replicas that are not in sync"},
		{"unavailable-partitions", "", "only partitions without a leader"},
		{"under-min-isr-partitions", "", "only partitions with fewer in-sync replicas than min.insync.replicas"},
		{"at-min-isr-partitions", "", "only partitions with exactly min.insync.replicas in sync"},
		{"topics-with-overrides", "", "only topics with configurations, without their partitions"},
		{"partition-size-limit-per-response", "INT", "how many partitions to ask about at a time"},
		{"disable-rack-aware", "", noEffect},
		{"force", "", noEffect},
	},
	reportFailure: func(c *call, err error) int {
		c.printf("Error while executing topic command : %s\n", errorMessage(err))
		return 1
	},
}

// healthFilterFlags choose the partitions that --describe prints.
var healthFilterFlags = []string{"under-replicated-partitions", "unavailable-partitions", "under-min-isr-partitions", "at-min-isr-partitions"}

func checkTopicsFlags(f *flags) error {
	err := cmp.Or(
		f.exactlyOneOf("create", "list", "describe", "alter", "delete"),
		f.exactlyOneOf("bootstrap-server", "zookeeper"),
		f.ifGiven("create", "alter", "delete").require("topic"),
		f.ifGiven("config", "partitions", "replica-assignment").requireAnyOf("create", "alter"),
		f.ifGiven("replication-factor", "if-not-exists").require("create"),
		f.ifGiven("topic-id", "topics-with-overrides").require("describe"),
		f.ifGiven(healthFilterFlags...).require("describe"),
		f.ifGiven("if-exists").requireAnyOf("alter", "delete", "describe"),
		f.ifGiven("if-exists").requireAnyOf("topic", "topic-id"),
		f.ifGiven("exclude-internal", "json").requireAnyOf("list", "describe"),
		f.ifGiven("delete-config").require("alter"),
		f.excludes("topics-with-overrides", healthFilterFlags...),
		f.excludes("zookeeper", "topic-id", "under-min-isr-partitions", "at-min-isr-partitions"),
		f.atLeast(1, "partition-size-limit-per-response"),
	)
	switch {
	case f.hasFlag("create"):
		return cmp.Or(err, f.excludes("replica-assignment", "partitions", "replication-factor"))
	case f.hasFlag("zookeeper"):
		return cmp.Or(err, f.ifGiven("alter").requireAnyOf("partitions", "config", "delete-config"))
	}
	return cmp.Or(err, f.ifGiven("config", "delete-config").require("zookeeper"), f.ifGiven("alter").require("partitions"))
}

// topics runs the command. With --zookeeper it lists and describes topics from the znodes, which works while brokers
// are down. Changes always go to the brokers, which validate them.
func topics(c *call) error {
	if err := checkTopicsFlags(c.flags); err != nil {
		return err
	}
	if c.hasFlag("zookeeper") {
		c.outputRelease = kafka2
		if err := c.connectZookeeper(c.flagText("zookeeper")); err != nil {
			return err
		}
	}
	needsBrokers := c.zookeeper == nil || !c.hasFlag("list", "describe")
	if needsBrokers {
		if err := c.connect(adminClientID); err != nil {
			return err
		}
	}
	if c.hasFlag("create") {
		return createTopic(c)
	}

	chosen, err := chooseTopics(c)
	switch {
	case err != nil:
		return err
	case c.hasFlag("list"):
		listTopics(c, chosen)
		return nil
	case len(chosen) == 0:
		return missingTopicError(c)
	case c.hasFlag("describe"):
		return describeTopics(c, chosen)
	case c.hasFlag("alter"):
		return alterTopics(c, chosen)
	}
	return deleteTopics(c, chosen)
}

// missingTopicError returns the error for flags that match no topic, or nil if the flags allow that.
func missingTopicError(c *call) error {
	switch {
	case c.hasFlag("if-exists"):
		return nil
	case byTopicID(c):
		return scriptErrorf("TopicId '%s' does not exist as expected", c.flagText("topic-id"))
	case c.flagText("topic") == "":
		return nil
	case c.outputRelease == kafka3:
		return scriptErrorf("Topic 'Optional[%s]' does not exist as expected", c.flagText("topic"))
	}
	return scriptErrorf("Topic '%s' does not exist as expected", c.flagText("topic"))
}

// topic is what is printed of a topic.
type topic struct {
	mq.TopicInfo
	markedForDeletion bool              // marked for deletion in ZooKeeper
	configs           map[string]string // only those that differ from the defaults
	minISR            int
}

func uuidText(id [16]byte) string { return base64.RawURLEncoding.EncodeToString(id[:]) }

// byTopicID reports whether --topic-id chooses the topic. The id of all zeros means none.
func byTopicID(c *call) bool {
	return c.hasFlag("topic-id") && c.flagText("topic-id") != uuidText([16]byte{})
}

// chooseTopics returns the topics that the flags mean, in the order of their names.
func chooseTopics(c *call) ([]*topic, error) {
	pattern, err := topicPattern(c.flagText("topic"))
	if err != nil {
		return nil, err
	}
	all, err := allTopics(c)
	return slices.DeleteFunc(all, func(t *topic) bool {
		switch {
		case t.Internal && c.hasFlag("exclude-internal"):
			return true
		case byTopicID(c):
			return uuidText(t.ID) != c.flagText("topic-id")
		}
		return c.hasFlag("topic") && !pattern.MatchString(t.Name)
	}), err
}

func allTopics(c *call) (all []*topic, _ error) {
	if c.client != nil {
		infos, err := c.client.Topics(c.stepContext())
		for _, info := range infos {
			all = append(all, &topic{TopicInfo: info})
		}
		return all, err
	}

	marked, err := c.znodeChildren("/admin/delete_topics")
	if err != nil {
		return nil, err
	}
	names, err := c.znodeChildren("/brokers/topics")
	for _, name := range names {
		internal := name == "__consumer_offsets" || name == "__transaction_state" || name == "__share_group_state"
		all = append(all, &topic{Name: name, Internal: internal, markedForDeletion: slices.Contains(marked, name)})
	}
	return all, err
}

func listTopics(c *call, chosen []*topic) {
	for _, t := range chosen {
		addJSONRow(c, topicRow{Topic: t.Name, Internal: t.Internal})
		if t.markedForDeletion {
			c.printf("%s - marked for deletion\n", t.Name)
		} else {
			c.printf("%s\n", t.Name)
		}
	}
	if len(chosen) == 0 && c.zookeeper == nil {
		c.printf("\n")
	}
}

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
		all = append(all, ids)
		if len(ids) != len(all[0]) {
			return nil, scriptErrorf("Partition %d has different replication factor: [%s]", i, strings.ReplaceAll(joinIDs(ids), ",", ", "))
		}
	}
	return all, nil
}

// topicFlags reads --config and --replica-assignment.
func topicFlags(c *call) (configs map[string]string, assignment [][]int32, err error) {
	configs = make(map[string]string)
	for _, pair := range c.flagValues("config") {
		key, value, ok := strings.Cut(pair, "=")
		if !ok {
			c.printError(usagef("--config %q has no =", pair))
			return nil, nil, scriptError(`requirement failed: Invalid topic config: all configs to be added must be in the format "key=val".`)
		}
		configs[strings.TrimSpace(key)] = strings.TrimSpace(value)
	}
	assignment, err = parseAssignment(c.flagText("replica-assignment"))
	return configs, assignment, err
}

// brokerTimeoutMillis is how long a broker may work on a request: half of the command's timeout, which leaves time for
// the response to arrive.
func (c *call) brokerTimeoutMillis() int32 { return int32(c.timeout.Milliseconds() / 2) }

func createTopic(c *call) error {
	configs, assignment, err := topicFlags(c)
	if err != nil {
		return err
	}

	name := c.flagText("topic")
	if strings.ContainsAny(name, "._") {
		c.printf("WARNING: Due to limitations in metric names, topics with a period ('.') or underscore ('_') could collide. To avoid issues it is best to use either, but not both.\n")
	}

	if n := c.flagNumber("replication-factor", 1); n < 1 || n > math.MaxInt16 {
		return scriptError("The replication factor must be between 1 and 32767 inclusive")
	}
	if c.flagNumber("partitions", 1) < 1 {
		return scriptError("The partitions must be greater than 0")
	}

	// -1 leaves a number to the assignment, or to the broker's default.
	t := kmsg.CreateTopicsRequestTopic{Topic: name, NumPartitions: int32(c.flagNumber("partitions", -1)), ReplicationFactor: int16(c.flagNumber("replication-factor", -1))}
	for i, ids := range assignment {
		t.ReplicaAssignment = append(t.ReplicaAssignment, kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: int32(i), Replicas: ids})
	}

	for _, key := range slices.Sorted(maps.Keys(configs)) {
		t.Configs = append(t.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: key, Value: new(configs[key])})
	}

	c.setActivity("creating topic %s", name)
	req := &kmsg.CreateTopicsRequest{Version: 6, Topics: []kmsg.CreateTopicsRequestTopic{t}, TimeoutMillis: c.brokerTimeoutMillis()}
	err = request(c, c.toController, req, func(r *kmsg.CreateTopicsResponse) (err error) {
		for _, t := range r.Topics {
			err = cmp.Or(err, responseError(name, t.ErrorCode, t.ErrorMessage))
		}
		return err
	})
	if errors.Is(err, mq.ErrTopicAlreadyExists) && c.hasFlag("if-not-exists") {
		return nil
	}
	if err != nil {
		return err
	}
	awaitTopicLeaders(c, name, func(withLeader int) bool { return withLeader >= max(int(t.NumPartitions), len(assignment), 1) })
	c.printf("Created topic %s.\n", name)
	return nil
}

func metadataRequest(name string) *kmsg.MetadataRequest {
	return &kmsg.MetadataRequest{Version: 9, Topics: []kmsg.MetadataRequestTopic{{Topic: &name}}}
}

// awaitTopicLeaders polls each broker until done accepts its count of the topic's partitions that have a leader.
func awaitTopicLeaders(c *call, name string, done func(withLeader int) bool) {
	awaitOnAllBrokers(c, metadataRequest(name), func(r *kmsg.MetadataResponse) bool {
		withLeader := 0
		for _, t := range r.Topics {
			withLeader += len(slices.DeleteFunc(t.Partitions, func(p kmsg.MetadataResponseTopicPartition) bool { return p.Leader < 0 }))
		}
		return done(withLeader)
	})
}

func alterTopics(c *call, chosen []*topic) error {
	configs, assignment, err := topicFlags(c)
	if err != nil {
		return err
	}

	var failed error // the first topic that failed; the others are still changed
	for i, t := range chosen {
		c.setActivity("changing topic %d of %d", i+1, len(chosen))
		if c.hasFlag("config", "delete-config") {
			c.printf("WARNING: Altering topic configuration from this script has been deprecated and may be removed in future releases.\n" +
				"         Going forward, please use kafka-configs.sh for this functionality\n")
			if err := alterResource(c, resource{kmsg.ConfigResourceTypeTopic, t.Name}, configChange{configs, c.flagValues("delete-config")}); err != nil {
				return err
			}
			c.printf("Updated config for topic %s.\n", t.Name)
		}
		if c.hasFlag("partitions") {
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

	more := kmsg.CreatePartitionsRequestTopic{Topic: t.Name, Count: int32(c.flagNumber("partitions", 0))}
	if len(assignment) > 0 && len(assignment) != int(more.Count) {
		return usagef("--replica-assignment names %d partitions, and has to name all %d", len(assignment), more.Count)
	}

	// The flag lists all partitions, but the request takes only the new ones.
	for _, ids := range assignment[min(len(t.Partitions), len(assignment)):] {
		more.Assignment = append(more.Assignment, kmsg.CreatePartitionsRequestTopicAssignment{Replicas: ids})
	}
	req := &kmsg.CreatePartitionsRequest{Version: 3, Topics: []kmsg.CreatePartitionsRequestTopic{more}, TimeoutMillis: c.brokerTimeoutMillis()}
	err := request(c, c.toController, req, func(r *kmsg.CreatePartitionsResponse) (err error) {
		for _, t := range r.Topics {
			err = cmp.Or(err, responseError(t.Topic, t.ErrorCode, t.ErrorMessage))
		}
		return err
	})
	if err != nil {
		return err
	}

	awaitTopicLeaders(c, t.Name, func(withLeader int) bool { return withLeader >= int(more.Count) })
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
		c.setActivity("deleting topic %d of %d", i+1, len(chosen))
		if err := c.client.DeleteTopics(c.stepContext(), t.Name); err != nil {
			if _, refused := errors.AsType[mq.Error](err); !refused {
				return err
			}
			failed = cmp.Or(failed, err)
			continue
		}
		awaitTopicLeaders(c, t.Name, func(withLeader int) bool { return withLeader == 0 })
		if c.zookeeper != nil {
			c.printf("Topic %s is marked for deletion.\nNote: This will have no impact if delete.topic.enable is not set to true.\n", t.Name)
		}
	}
	return failed
}

package kafkacli

import (
	"cmp"
	"encoding/base64"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq"
)

var topicsTool = &tool{
	name: "topics", script: "kafka-topics", about: "creates, lists, describes, extends and deletes topics", run: topics,
	flags: []flag{
		bootstrapFlag, zookeeperFlag, configFileFlag, jsonFlag,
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
		{"if-exists", "", "a topic that is missing is no error"},
		{"if-not-exists", "", "a topic that exists is no error"},
		{"exclude-internal", "", "leave out internal topics"},
		{"under-replicated-partitions", "", "only partitions with replicas that are not in sync"},
		{"unavailable-partitions", "", "only partitions without a leader"},
		{"under-min-isr-partitions", "", "only partitions with fewer in sync than min.insync.replicas"},
		{"at-min-isr-partitions", "", "only partitions with just that many"},
		{"topics-with-overrides", "", "only topics with configurations, without their partitions"},
		{"partition-size-limit-per-response", "INT", "how many partitions to ask about at a time"},
		{"disable-rack-aware", "", noEffect},
		{"force", "", noEffect},
	},
	failed: func(c *call, err error) int {
		c.printf("Error while executing topic command : %s\n", message(err))
		return 1
	},
}

// troubleFlags choose the partitions that --describe prints.
var troubleFlags = []string{"under-replicated-partitions", "unavailable-partitions", "under-min-isr-partitions", "at-min-isr-partitions"}

func checkTopicsFlags(f *flags) error {
	err := cmp.Or(
		f.oneOf("create", "list", "describe", "alter", "delete"),
		f.oneOf("bootstrap-server", "zookeeper"),
		f.needs("create alter delete", "topic"),
		f.needs("config partitions replica-assignment", "create", "alter"),
		f.needs("replication-factor if-not-exists", "create"),
		f.needs("topic-id topics-with-overrides "+strings.Join(troubleFlags, " "), "describe"),
		f.needs("if-exists", "alter", "delete", "describe"),
		f.needs("if-exists", "topic", "topic-id"),
		f.needs("exclude-internal json", "list", "describe"),
		f.needs("delete-config", "alter"),
		f.excludes("topics-with-overrides", troubleFlags...),
		f.excludes("zookeeper", "topic-id", "under-min-isr-partitions", "at-min-isr-partitions"),
		f.atLeast(1, "partition-size-limit-per-response"),
	)
	switch {
	case f.has("create"):
		return cmp.Or(err, f.excludes("replica-assignment", "partitions", "replication-factor"))
	case f.has("zookeeper"):
		return cmp.Or(err, f.needs("alter", "partitions", "config", "delete-config"))
	}
	return cmp.Or(err, f.needs("config delete-config", "zookeeper"), f.needs("alter", "partitions"))
}

// topics reads from ZooKeeper if it is given, which works while brokers are down. Changes are always made by brokers,
// which check them.
func topics(c *call) error {
	err := checkTopicsFlags(c.flags)
	if err == nil && c.has("zookeeper") {
		c.release = kafka2
		err = c.connectZookeeper(c.text("zookeeper"))
	}
	if err == nil && (c.zookeeper == nil || !c.has("list", "describe")) {
		err = c.connect(adminClientID)
	}
	if err != nil {
		return err
	}
	if c.has("create") {
		return createTopic(c)
	}
	chosen, err := chooseTopics(c)
	switch {
	case err != nil:
		return err
	case c.has("list"):
		listTopics(c, chosen)
		return nil
	case len(chosen) == 0 && !c.has("if-exists") && byTopicID(c):
		return scriptErrorf("TopicId '%s' does not exist as expected", c.text("topic-id"))
	case len(chosen) == 0 && !c.has("if-exists") && c.text("topic") != "":
		if c.release == kafka3 {
			return scriptErrorf("Topic 'Optional[%s]' does not exist as expected", c.text("topic"))
		}
		return scriptErrorf("Topic '%s' does not exist as expected", c.text("topic"))
	case len(chosen) == 0:
		return nil
	case c.has("describe"):
		return describeTopics(c, chosen)
	case c.has("alter"):
		return alterTopics(c, chosen)
	}
	return deleteTopics(c, chosen)
}

// topic is what is printed of a topic.
type topic struct {
	mq.TopicInfo
	markedForDeletion bool              // marked for deletion in ZooKeeper
	configs           map[string]string // only those that differ from the defaults
	minISR            int
}

func uuidText(id [16]byte) string { return base64.RawURLEncoding.EncodeToString(id[:]) }

func byTopicID(c *call) bool { return c.has("topic-id") && c.text("topic-id") != uuidText([16]byte{}) }

// chooseTopics returns the topics that the flags mean, in the order of their names.
func chooseTopics(c *call) ([]*topic, error) {
	pattern, err := topicPattern(c.text("topic"))
	if err != nil {
		return nil, err
	}
	all, err := allTopics(c)
	return slices.DeleteFunc(all, func(t *topic) bool {
		switch {
		case t.Internal && c.has("exclude-internal"):
			return true
		case byTopicID(c):
			return uuidText(t.ID) != c.text("topic-id")
		}
		return c.has("topic") && !pattern.MatchString(t.Name)
	}), err
}

func allTopics(c *call) (all []*topic, _ error) {
	if c.client != nil {
		infos, err := c.client.Topics(c.step())
		for _, info := range infos {
			all = append(all, &topic{TopicInfo: info})
		}
		return all, err
	}
	doomed, err := c.children("/admin/delete_topics")
	if err != nil {
		return nil, err
	}
	names, err := c.children("/brokers/topics")
	for _, name := range names {
		internal := name == "__consumer_offsets" || name == "__transaction_state" || name == "__share_group_state"
		all = append(all, &topic{TopicInfo: mq.TopicInfo{Name: name, Internal: internal}, markedForDeletion: slices.Contains(doomed, name)})
	}
	return all, err
}

func listTopics(c *call, chosen []*topic) {
	for _, t := range chosen {
		if emit(c, topicRow{Topic: t.Name, Internal: t.Internal}); t.markedForDeletion {
			c.printf("%s - marked for deletion\n", t.Name)
		} else {
			c.printf("%s\n", t.Name)
		}
	}
	if len(chosen) == 0 && c.zookeeper == nil {
		c.printf("\n")
	}
}

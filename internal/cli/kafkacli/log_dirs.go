package kafkacli

import (
	"cmp"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
)

// This file implements "vivarium log-dirs", which prints the same JSON as kafka-log-dirs.sh. The order of the members
// differs between Kafka's releases, so a jsonObject is a list of alternating names and values, and ifReleaseAtLeast
// picks the order of the imitated release. The flag --json prints this program's own format instead: the rows given to
// addJSONRow.

var logDirsTool = &tool{
	name: "log-dirs", script: "kafka-log-dirs", about: "prints the size of each replica", run: logDirs,
	flags: []flag{
		serversFlag, secretFlag, configFileFlag, jsonFlag,
		{"describe", "", "print directories and replicas as JSON"},
		{"broker-list", "1,2", "only these brokers"},
		{"topic-list", "A,B", "only these topics"},
	},
}

// serversFlag is bootstrapFlag for the commands in which --broker-list takes broker ids, and not addresses.
var serversFlag = flag{"bootstrap-server|server", bootstrapFlag.arg, bootstrapFlag.help}

// listedBrokers returns the brokers of --broker-list, which must be alive, or without the flag all live brokers.
func listedBrokers(c *call) (ids []int32, err error) {
	if err := c.loadCluster(c.stepContext()); err != nil {
		return nil, err
	}
	var alive []int32
	for _, b := range c.cluster.Brokers {
		alive = append(alive, b.ID)
	}
	if ids, err = parseIDs(cmp.Or(c.flagText("broker-list"), joinIDs(alive)), ","); err != nil {
		return nil, usagef("--broker-list: %v", err)
	}
	for _, id := range ids {
		if !slices.Contains(alive, id) {
			return nil, usagef("--broker-list: %d is none of the live brokers %s", id, joinIDs(alive))
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids), nil
}

func logDirs(c *call) error {
	if err := c.exactlyOneOf("describe"); err != nil {
		return err
	}
	if err := c.connect("log-dirs-tool"); err != nil {
		return err
	}

	ids, err := listedBrokers(c)
	if err != nil {
		return err
	}

	c.printf("Querying brokers for log directories information\n")
	var brokers []jsonObject
	for _, id := range ids {
		dirs := []jsonObject{}
		err := request(c, toBroker(id), &kmsg.DescribeLogDirsRequest{Version: 4}, func(r *kmsg.DescribeLogDirsResponse) error {
			for _, d := range r.Dirs {
				dirs = append(dirs, dirObject(c, id, d))
			}
			return responseError("log directories", r.ErrorCode, nil)
		})
		if err != nil {
			return err
		}
		brokers = append(brokers, jsonObject{"broker", id, "logDirs", dirs})
	}

	c.printf("Received log directory information from brokers %s\n%s\n", joinIDs(ids),
		jsonOf(ifReleaseAtLeast(c, kafka3, jsonObject{"brokers", brokers, "version", 1}, jsonObject{"version", 1, "brokers", brokers})))
	return nil
}

// dirObject describes one log directory, with its replicas of the topics in --topic-list.
func dirObject(c *call, broker int32, d kmsg.DescribeLogDirsResponseDir) jsonObject {
	wanted := commaList(c.flagText("topic-list"))
	found := make(map[mq.TopicPartition]jsonObject)
	for _, t := range d.Topics {
		for _, p := range t.Partitions {
			tp := mq.TopicPartition{Topic: t.Topic, Partition: p.Partition}
			if len(wanted) == 0 || slices.Contains(wanted, t.Topic) {
				addJSONRow(c, replicaRow{broker, d.Dir, partitionName(tp), p.Size, p.OffsetLag, p.IsFuture})
				found[tp] = jsonObject{"partition", partitionText(tp), "size", p.Size, "offsetLag", p.OffsetLag, "isFuture", p.IsFuture}
			}
		}
	}

	replicas := []jsonObject{}
	for _, tp := range sortedPartitions(found) {
		replicas = append(replicas, found[tp])
	}

	var failure any
	if code := mq.Error(d.ErrorCode); code == mq.ErrKafkaStorageError {
		failure = "org.apache.kafka.common.errors.KafkaStorageException"
	} else if code != 0 {
		failure = code.Error()
	}
	return ifReleaseAtLeast(c, kafka3, jsonObject{"partitions", replicas, "error", failure, "logDir", d.Dir}, jsonObject{"logDir", d.Dir, "error", failure, "partitions", replicas})
}

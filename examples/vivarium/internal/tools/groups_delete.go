package tools

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
)

func deleteGroups(c *call, names []string) {
	var deleted, failures []string
	for i, name := range names {
		c.doing("deleting group %d of %d", i+1, len(names))
		if err := c.client.DeleteGroups(c.step(), name); err != nil {
			failures = append(failures, fmt.Sprintf("* Group '%s' could not be deleted due to: %s%s\n", name, since(c, kafka4, "", "java.util.concurrent.ExecutionException: "), exception(err)))
		} else {
			deleted = append(deleted, "'"+name+"'")
		}
	}
	if len(failures) == 0 {
		c.printf("Deletion of requested consumer groups (%s) was successful.\n", strings.Join(deleted, ", "))
		return
	}
	c.printf("\nError: Deletion of some consumer groups failed:\n%s", strings.Join(failures, ""))
	if len(deleted) > 0 {
		c.printf("\nThese consumer groups were deleted successfully: %s\n", strings.Join(deleted, ", "))
	}
}

// namedPartitions returns what a value of --topic means: orders, or orders:0,1.
func namedPartitions(c *call, text string) ([]mq.TopicPartition, error) {
	name, list, some := strings.Cut(text, ":")
	if !some {
		info, err := c.client.DescribeTopic(c.step(), name)
		return partitionsOf(info), err
	}
	numbers, err := parseIDs(list, ",")
	if err != nil {
		return nil, usagef("--topic %s: %v", text, err)
	}
	return numbered(name, numbers), nil
}

func deleteOffsets(c *call, name string) error {
	results := make(map[mq.TopicPartition]error)
	var asked []mq.TopicPartition
	for _, text := range c.all("topic") {
		partitions, err := namedPartitions(c, text)
		if _, refused := errors.AsType[mq.Error](err); refused {
			results[mq.TopicPartition{Topic: text, Partition: -1}] = err
		} else if err != nil {
			return err
		}
		asked = append(asked, partitions...)
	}
	req := &kmsg.OffsetDeleteRequest{Group: name}
	for topic, numbers := range byTopic(asked) {
		t := kmsg.OffsetDeleteRequestTopic{Topic: topic}
		for _, n := range numbers {
			t.Partitions = append(t.Partitions, kmsg.OffsetDeleteRequestTopicPartition{Partition: n})
		}
		req.Topics = append(req.Topics, t)
	}
	g := &group{GroupInfo: mq.GroupInfo{Group: name}, c: c}
	partly := false
	err := ask(c, g.toCoordinator, req, func(r *kmsg.OffsetDeleteResponse) error {
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				results[mq.TopicPartition{Topic: t.Topic, Partition: p.Partition}] = refusal(t.Topic, p.ErrorCode, nil)
				partly = partly || p.ErrorCode != 0
			}
		}
		return refusal(name, r.ErrorCode, nil)
	})
	for _, tp := range asked {
		results[tp] = cmp.Or(err, results[tp])
	}
	switch {
	case errors.Is(err, mq.ErrGroupIDNotFound) && c.release < kafka4:
		c.printf("\nError: '%s' does not exist.\n", name)
	case err != nil:
		c.printf("\nError: %s\n", message(err))
	case partly:
		c.printf("\nError: %s\n", since(c, kafka4, "Encountered some partition-level error, see the follow-up details.", "Encounter some partition level error, see the follow-up details:"))
	case c.release < kafka4:
		c.printf("Request succeed for deleting offsets with topic %s group %s\n", strings.Join(c.all("topic"), ", "), name)
	default:
		c.printf("Request succeeded for deleting offsets from group %s.\n", name)
	}
	printDeletedOffsets(c, results)
	return nil
}

func printDeletedOffsets(c *call, results map[mq.TopicPartition]error) {
	var rows [][]string
	for _, tp := range sortedPartitions(results) {
		partition, status := known(tp.Partition), "Successful"
		if tp.Partition < 0 && c.release < kafka4 {
			partition = "Not Provided"
		}
		if err := results[tp]; err != nil {
			status = "Error: " + exception(err)
		}
		rows = append(rows, []string{tp.Topic, partition, status})
	}
	c.printf("\n%s", table(rows, since(c, kafka4, growing("TOPIC", 15), col("TOPIC", 30)), col("PARTITION", since(c, kafka4, 10, 15)), col("STATUS", 15)))
}

package kafkacli

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
)

// This file implements "topics --describe", from the brokers or, with --zookeeper, from the znodes.
//
// The output follows kafka-topics.sh of the Kafka release in c.outputRelease. c.printf escapes control characters in
// its arguments, since names come from the cluster. An argument of the type escapedText, which sprintf returns, is
// printed as it is, with its tabs.

// reassignment is the replicas that a partition is about to gain and lose.
type reassignment struct{ adding, removing []int32 }

func describeTopics(c *call, chosen []*topic) error {
	moving, err := reassignments(c)
	if ignoreUnsupported(err) != nil {
		return err
	}

	readDetails := readTopicConfigs
	if c.zookeeper != nil {
		readDetails = readTopicZnodes
	}

	for i, t := range chosen {
		c.setActivity("describing topic %d of %d", i+1, len(chosen))
		err := readDetails(c, t)
		if errors.Is(err, mq.ErrUnknownTopicOrPartition) || (err == nil && len(t.Partitions) == 0) {
			continue // deleted meanwhile
		}
		if err != nil {
			return err
		}
		if err := printTopic(c, t, moving); err != nil {
			return err
		}
	}
	return nil
}

func readTopicConfigs(c *call, t *topic) error {
	entries, err := describeResource(c, resource{kmsg.ConfigResourceTypeTopic, t.Name})
	t.configs = make(map[string]string)
	for _, e := range entries {
		if e.Source != kmsg.ConfigSourceDefaultConfig {
			t.configs[e.Name] = orElse(e.Value, "null")
		}
		if e.Name == "min.insync.replicas" {
			t.minISR, _ = strconv.Atoi(orElse(e.Value, ""))
		}
	}
	return err
}

func readTopicZnodes(c *call, t *topic) error {
	var config configZnode
	var assigned struct{ Partitions map[int32][]int32 }
	_, errConfig := c.readZnode("/config/topics/"+t.Name, &config)
	_, errTopic := c.readZnode("/brokers/topics/"+t.Name, &assigned)
	live, errLive := c.znodeChildren("/brokers/ids")
	if err := errors.Join(errConfig, errTopic, errLive); err != nil {
		return err
	}

	t.configs = config.Config
	for _, n := range slices.Sorted(maps.Keys(assigned.Partitions)) {
		state := struct {
			Leader int32
			ISR    []int32
			// Eligible are the replicas that vivarium's brokers store in ISR although they have left it.
			Eligible []int32
		}{Leader: -1}
		if _, err := c.readZnode(fmt.Sprintf("/brokers/topics/%s/partitions/%d/state", t.Name, n), &state); err != nil {
			return err
		}
		isr := slices.DeleteFunc(state.ISR, func(id int32) bool { return slices.Contains(state.Eligible, id) })
		p := mq.PartitionInfo{Partition: n, Leader: state.Leader, Replicas: assigned.Partitions[n], ISR: isr}
		p.Offline = slices.DeleteFunc(slices.Clone(p.Replicas), func(id int32) bool { return slices.Contains(live, fmt.Sprint(id)) })
		t.Partitions = append(t.Partitions, p)
	}
	return nil
}

// reassignments returns the partitions that are being moved.
func reassignments(c *call) (map[mq.TopicPartition]reassignment, error) {
	if c.client == nil { // the command reads only ZooKeeper
		return nil, nil
	}
	moving := make(map[mq.TopicPartition]reassignment)
	err := request(c, c.toController, &kmsg.ListPartitionReassignmentsRequest{TimeoutMillis: c.brokerTimeoutMillis()}, func(r *kmsg.ListPartitionReassignmentsResponse) error {
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				moving[mq.TopicPartition{Topic: t.Topic, Partition: p.Partition}] = reassignment{p.AddingReplicas, p.RemovingReplicas}
			}
		}
		return responseError("reassignments", r.ErrorCode, r.ErrorMessage)
	})
	return moving, err
}

// ignoreUnsupported drops the error of a broker that does not support a request, or does not authorize this user for
// it.
func ignoreUnsupported(err error) error {
	if isUnsupported(err) || errors.Is(err, mq.ErrClusterAuthorizationFailed) {
		return nil
	}
	return err
}

func isUnsupported(err error) bool {
	return errors.Is(err, mq.ErrVersion) || errors.Is(err, mq.ErrUnsupportedVersion)
}

// eligibleLeaders returns each partition's columns Elr and LastKnownElr, the eligible leader replicas of KIP-966.
func eligibleLeaders(c *call, t *topic) (map[int32]escapedText, error) {
	if c.outputRelease == kafka2 { // that release prints no such columns
		return nil, nil
	}
	columns := make(map[int32]escapedText)
	for _, p := range t.Partitions {
		columns[p.Partition] = "\tElr: N/A\tLastKnownElr: N/A"
	}
	if byTopicID(c) { // the user has given --topic-id, and DescribeTopicPartitions goes by names
		return columns, nil
	}

	req := &kmsg.DescribeTopicPartitionsRequest{
		Topics:                 []kmsg.DescribeTopicPartitionsRequestTopic{{Topic: t.Name}},
		ResponsePartitionLimit: int32(c.flagNumber("partition-size-limit-per-response", 2000)),
	}

	for more := true; more; {
		err := request(c, c.toAnyBroker, req, func(r *kmsg.DescribeTopicPartitionsResponse) error {
			for _, t := range r.Topics {
				for _, p := range t.Partitions {
					columns[p.Partition] = sprintf("\tElr: %s\tLastKnownElr: %s", joinIDs(p.EligibleLeaderReplicas), joinIDs(p.LastKnownELR))
				}
			}
			// Ask for another page only if the cursor advances.
			more = r.NextCursor != nil && (req.Cursor == nil || r.NextCursor.Partition > req.Cursor.Partition)
			if more {
				req.Cursor = &kmsg.DescribeTopicPartitionsRequestCursor{Topic: t.Name, Partition: r.NextCursor.Partition}
			}
			return nil
		})
		if err != nil {
			return columns, ignoreUnsupported(err)
		}
	}
	return columns, nil
}

// matchesHealthFilters reports whether one of the given healthFilterFlags selects p, or none is given.
func matchesHealthFilters(f *flags, p mq.PartitionInfo, replicationFactor, minISR int) bool {
	underReplicated := f.hasFlag("under-replicated-partitions") && len(p.ISR) < replicationFactor
	unavailable := f.hasFlag("unavailable-partitions") && (p.Leader < 0 || slices.Contains(p.Offline, p.Leader))
	underMinISR := f.hasFlag("under-min-isr-partitions") && (p.Leader < 0 || len(p.ISR) < minISR)
	atMinISR := f.hasFlag("at-min-isr-partitions") && len(p.ISR) == minISR
	return !f.hasFlag(healthFilterFlags...) || underReplicated || unavailable || underMinISR || atMinISR
}

func printTopic(c *call, t *topic, moving map[mq.TopicPartition]reassignment) error {
	if c.hasFlag("topics-with-overrides") && len(t.configs) == 0 {
		return nil
	}

	// The replication factor does not count the replicas that a reassignment is adding.
	factor := func(p mq.PartitionInfo) int {
		return len(p.Replicas) - len(moving[mq.TopicPartition{Topic: t.Name, Partition: p.Partition}].adding)
	}
	var id, deletionMark escapedText
	row := topicRow{Topic: t.Name, Internal: t.Internal, Configs: t.configs}
	if t.ID != [16]byte{} && c.outputRelease > kafka2 {
		id = sprintf("\tTopicId: %s", uuidText(t.ID))
		row.ID = uuidText(t.ID)
	}

	if t.markedForDeletion {
		deletionMark = "\tMarkedForDeletion: true"
	}
	if !c.hasFlag(healthFilterFlags...) {
		c.printf("Topic: %s%s\tPartitionCount: %d\tReplicationFactor: %d\tConfigs: %s%s\n", t.Name, id, len(t.Partitions), factor(t.Partitions[0]), joinPairs(t.configs, ","), deletionMark)
	}

	if c.hasFlag("topics-with-overrides") {
		addJSONRow(c, row)
		return nil
	}

	eligible, err := eligibleLeaders(c, t)
	if err != nil {
		return err
	}

	for _, p := range t.Partitions {
		if !matchesHealthFilters(c.flags, p, factor(p), t.minISR) {
			continue
		}
		row.Partitions = append(row.Partitions, partitionRow{p.Partition, orNull(p.Leader), orEmpty(p.Replicas), orEmpty(p.ISR)})
		leader := "none"
		move := escapedText("")
		if p.Leader >= 0 {
			leader = fmt.Sprint(p.Leader)
		}
		if m, ok := moving[mq.TopicPartition{Topic: t.Name, Partition: p.Partition}]; ok {
			move = sprintf("\tAdding Replicas: %s\tRemoving Replicas: %s", joinIDs(m.adding), joinIDs(m.removing))
		}
		c.printf("\tTopic: %s\tPartition: %d\tLeader: %s\tReplicas: %s\tIsr: %s%s%s%s\n",
			t.Name, p.Partition, leader, joinIDs(p.Replicas), joinIDs(p.ISR), move, eligible[p.Partition], deletionMark)
	}

	if len(row.Partitions) > 0 {
		addJSONRow(c, row)
	}
	return nil
}

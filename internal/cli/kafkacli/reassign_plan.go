package kafkacli

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/placement"
	"github.com/vivarium-go/vivarium/mq"
)

// This file reads, writes and generates the plans of reassign-partitions.

// assignment maps partitions to their replicas.
type assignment map[mq.TopicPartition][]int32

// json returns the assignment as a reassignment file. A replica that known lacks gets the log directory "any".
func (p assignment) json(known replicaDirs) []byte {
	all := []jsonObject{}
	for _, tp := range sortedPartitions(p) {
		var dirs []string
		for _, id := range p[tp] {
			dirs = append(dirs, cmp.Or(known[replicaName{tp, id}], "any"))
		}
		all = append(all, jsonObject{"topic", tp.Topic, "partition", tp.Partition, "replicas", p[tp], "log_dirs", dirs})
	}
	return jsonOf(jsonObject{"version", 1, "partitions", all})
}

// parseReassignment parses a reassignment file into its replicas and its log directories.
func parseReassignment(text string) (assignment, replicaDirs, error) {
	var file struct {
		Partitions []struct {
			Topic     string
			Partition *int32
			Replicas  []int32
			Dirs      []string `json:"log_dirs"`
		}
	}

	if err := parseJSON(text, &file); err != nil {
		return nil, nil, err
	}
	all, dirs := assignment{}, replicaDirs{}
	for i, p := range file.Partitions {
		if p.Topic == "" || p.Partition == nil || len(p.Replicas) == 0 {
			return nil, nil, fmt.Errorf(`entry %d needs "topic", "partition" and "replicas"`, i+1)
		}
		tp := mq.TopicPartition{Topic: p.Topic, Partition: *p.Partition}
		repeatsBroker := len(slices.Compact(slices.Sorted(slices.Values(p.Replicas)))) < len(p.Replicas)
		if all[tp] != nil || repeatsBroker {
			return nil, nil, fmt.Errorf("entry %d names %s, or one of its brokers, again", i+1, partitionText(tp))
		}
		if len(p.Dirs) != len(p.Replicas) && slices.ContainsFunc(p.Dirs, func(d string) bool { return d != "any" }) {
			return nil, nil, fmt.Errorf(`entry %d has %d "replicas" and %d "log_dirs"`, i+1, len(p.Replicas), len(p.Dirs))
		}
		all[tp] = p.Replicas
		for j, dir := range p.Dirs {
			if dir != "any" {
				dirs[replicaName{tp, p.Replicas[j]}] = dir
			}
		}
	}

	if len(all) == 0 {
		return nil, nil, errors.New(`"partitions" is missing or empty`)
	}
	return all, dirs, nil
}

func currentAssignment(c *call) (assignment, error) {
	infos, err := c.client.Topics(c.stepContext())
	all := make(assignment)
	for _, t := range infos {
		for _, p := range t.Partitions {
			all[mq.TopicPartition{Topic: t.Name, Partition: p.Partition}] = p.Replicas
		}
	}
	return all, err
}

// generate implements --generate: it prints the current assignment of the listed topics, and proposes one on
// m.liveBrokers, which here are the brokers of --broker-list.
func (m *mover) generate() error {
	c := m.c
	text, err := c.readFlagFile("topics-to-move-json-file")
	if err != nil {
		return err
	}

	var file struct{ Topics []struct{ Topic string } }
	if err := parseJSON(text, &file); err != nil {
		return fmt.Errorf("%s: %w", c.flagText("topics-to-move-json-file"), err)
	}

	wanted := make(map[string]bool)
	for _, t := range file.Topics {
		wanted[t.Topic] = true
		if m.current[mq.TopicPartition{Topic: t.Topic}] == nil { // every topic has a partition 0
			return fmt.Errorf("there is no topic %q", t.Topic)
		}
	}

	maps.DeleteFunc(m.current, func(tp mq.TopicPartition, _ []int32) bool { return !wanted[tp.Topic] })
	racks := make(map[int32]string)
	for _, b := range c.cluster.Brokers {
		if b.Rack != "" && slices.Contains(m.liveBrokers, b.ID) && !c.hasFlag("disable-rack-aware") {
			racks[b.ID] = b.Rack
		}
	}

	if len(racks) > 0 && len(racks) < len(m.liveBrokers) {
		return errors.New("only some of the brokers have a rack; --disable-rack-aware ignores racks")
	}
	proposed, err := spread(m.current, m.liveBrokers, racks)
	if err != nil {
		return err
	}
	c.printf("Current partition replica assignment\n%s\n\nProposed partition reassignment configuration\n%s\n", m.current.json(nil), proposed.json(nil))
	return nil
}

// spread lets the brokers lead in turn, and places the followers with [placement.LeastLoaded].
func spread(current assignment, brokers []int32, racks map[int32]string) (assignment, error) {
	proposed := make(assignment)
	held := make(map[int32]int) // replicas by broker
	partitions := sortedPartitions(current)
	for i, tp := range partitions {
		if len(current[tp]) > len(brokers) {
			return nil, fmt.Errorf("%s has %d replicas, and --broker-list has %d brokers", partitionText(tp), len(current[tp]), len(brokers))
		}
		leader := brokers[i%len(brokers)]
		proposed[tp] = []int32{leader}
		held[leader]++
	}

	for i, tp := range partitions {
		// The order breaks ties. It shifts with each round of leaders, so that a leader has many followers.
		round := i / len(brokers)
		first := (i + round) % len(brokers)
		candidates := slices.Concat(brokers[first:], brokers[:first])
		for len(proposed[tp]) < len(current[tp]) {
			id := placement.LeastLoaded(candidates, proposed[tp], racks, held)
			proposed[tp] = append(proposed[tp], id)
			held[id]++
		}
	}
	return proposed, nil
}

func without(ids, others []int32) []int32 {
	return slices.DeleteFunc(slices.Clone(ids), func(id int32) bool { return slices.Contains(others, id) })
}

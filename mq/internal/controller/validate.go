package controller

import (
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// checkAssignment validates a client's assignment of consecutive partitions from first on. Known brokers may be dead,
// but not all replicas of a partition.
func checkAssignment(assignment [][]int32, replicas int, known, live func(int32) bool) (kerr.Code, string) {
	for p, r := range assignment {
		if text := checkBrokers(p, r, known); text != "" {
			return kerr.InvalidReplicaAssignment, text
		}
		if len(r) != replicas {
			return kerr.InvalidReplicaAssignment, fmt.Sprintf("partition %d has %d replicas, another %d", p, len(r), replicas)
		}
		if !slices.ContainsFunc(r, live) {
			return kerr.InvalidReplicaAssignment, fmt.Sprintf("partition %d names brokers %v, none of which is there", p, r)
		}
	}
	return kerr.None, ""
}

// checkBrokers validates the replicas of one partition.
func checkBrokers(p int, replicas []int32, known func(int32) bool) string {
	if len(replicas) == 0 {
		return fmt.Sprintf("partition %d has no replica", p)
	}
	for i, b := range replicas {
		if slices.Contains(replicas[:i], b) {
			return fmt.Sprintf("partition %d names broker %d twice", p, b)
		}
		if !known(b) {
			return fmt.Sprintf("partition %d names broker %d, which has never been there", p, b)
		}
	}
	return ""
}

// checkName checks a topic's name as Kafka's Topic.validate does.
func checkName(name string) string {
	switch {
	case name == "":
		return "topic name is empty"
	case name == "." || name == "..":
		return fmt.Sprintf("topic name %q is a directory's", name)
	case len(name) > 249:
		return fmt.Sprintf("topic name %.40q… has %d characters, more than 249", name, len(name))
	}
	for i := range len(name) {
		switch b := name[i]; {
		case 'a' <= b && b <= 'z', 'A' <= b && b <= 'Z', '0' <= b && b <= '9', b == '.', b == '_', b == '-':
		default:
			return fmt.Sprintf("topic name %.80q has a character outside [a-zA-Z0-9._-]", name)
		}
	}
	return ""
}

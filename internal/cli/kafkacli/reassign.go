package kafkacli

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
)

// This file implements "vivarium reassign-partitions". A user runs it once for each step:
//
//  1. --generate prints a plan, which lists the brokers that each partition should have.
//  2. --execute sets the replication throttles, and asks the controller to start the plan.
//  3. --verify prints the progress, and removes the throttles once nothing moves. --cancel stops the plan instead.

var reassignTool = &tool{
	name: "reassign-partitions", script: "kafka-reassign-partitions", about: "moves replicas between brokers and between their directories", run: reassign,
	flags: []flag{
		serversFlag, secretFlag, configFileFlag, controllerFlag, jsonFlag,
		{"generate", "", "print a plan that spreads topics over brokers"},
		{"topics-to-move-json-file", "FILE", `{"topics": [{"topic": "orders"}]}`},
		{"broker-list", "1,2", "the brokers of the plan"},
		{"disable-rack-aware", "", "ignore their racks"},
		{"execute", "", "start a plan"},
		{"verify", "", "print the reassignment's progress, and remove the throttles when it is complete"},
		{"cancel", "", "cancel the unfinished part of the reassignment"},
		{"list", "", "print the partitions that are moving"},
		{"reassignment-json-file", "FILE", `{"partitions": [{"topic": "orders", "partition": 0, "replicas": [2, 3]}]}`},
		{"throttle", "LONG", "bytes a second that each broker may copy"},
		{"additional", "", "start although partitions are moving"},
		{"preserve-throttles", "", "leave the throttles"},
		{"disallow-replication-factor-change", "", "refuse a plan that changes how many replicas a partition has"},
		{"replica-alter-log-dirs-throttle", "LONG", "bytes a second that each broker may copy between its directories"},
		{"timeout", "LONG", "milliseconds to wait until moves between directories can start (10000)"},
	},
	reportFailure: func(c *call, err error) int {
		c.printf("Error: %v\n", err)
		return 1
	},
}

// mover is a run of reassign-partitions.
type mover struct {
	c             *call
	liveBrokers   []int32                            // with --generate, only those of --broker-list
	moving        map[mq.TopicPartition]reassignment // the reassignments under way, of any plan
	current, plan assignment                         // each partition's replicas: in the cluster, and in the user's file
	dirs          dirMoves                           // the plan's moves between the data directories of one broker
}

func reassign(c *call) error {
	err := cmp.Or(
		c.refuseController(),
		c.exactlyOneOf("generate", "execute", "verify", "cancel", "list"),
		c.ifGiven("generate").require("topics-to-move-json-file"),
		c.ifGiven("generate").require("broker-list"),
		c.ifGiven("topics-to-move-json-file", "broker-list", "disable-rack-aware").require("generate"),
		c.ifGiven("execute", "verify", "cancel").require("reassignment-json-file"),
		c.ifGiven("reassignment-json-file").requireAnyOf("execute", "verify", "cancel"),
		c.ifGiven("throttle", "additional", "disallow-replication-factor-change").require("execute"),
		c.ifGiven("preserve-throttles").requireAnyOf("verify", "cancel"),
		c.ifGiven("json").require("list"),
	)
	if err != nil {
		return err
	}
	m := &mover{c: c}
	if err := m.read(); err != nil {
		return err
	}

	switch {
	case c.hasFlag("generate"):
		return m.generate()
	case c.hasFlag("execute"):
		return m.execute()
	case c.hasFlag("verify"):
		return m.verify()
	case c.hasFlag("cancel"):
		return m.cancel()
	}
	m.list()
	return nil
}

// read reads the plan and the cluster.
func (m *mover) read() (err error) {
	c := m.c
	if name := "reassignment-json-file"; c.hasFlag(name) {
		text, err := c.readFlagFile(name)
		if err != nil {
			return err
		}
		if m.plan, m.dirs.plan, err = parseReassignment(text); err != nil {
			return fmt.Errorf("%s: %w", c.flagText(name), err)
		}
	}

	if err := c.connect("reassign-partitions-tool"); err != nil {
		return err
	}
	if m.liveBrokers, err = listedBrokers(c); err != nil {
		return err
	}

	if m.moving, err = reassignments(c); err != nil {
		return err
	}
	if m.current, err = currentAssignment(c); err != nil {
		return err
	}
	return m.readDirs()
}

func (m *mover) list() {
	if len(m.moving) == 0 {
		m.c.printf("No partition reassignments found.\n")
		return
	}
	m.c.printf("Current partition reassignments:\n")
	part := func(label string, ids []int32) string {
		if len(ids) == 0 {
			return ""
		}
		return " " + label + ": " + joinIDs(ids) + "."
	}
	for _, tp := range sortedPartitions(m.moving) {
		addJSONRow(m.c, moveRow{partitionName(tp), orEmpty(m.current[tp]), orEmpty(m.moving[tp].adding), orEmpty(m.moving[tp].removing)})
		m.c.printf("%s:%s%s%s\n", partitionText(tp), part("replicas", m.current[tp]), part("adding", m.moving[tp].adding), part("removing", m.moving[tp].removing))
	}
}

func plural(n int) string {
	if n == 1 {
		return ""
	}
	return "s"
}

// originalReplicas returns the replicas that a partition had before it began to move.
func (m *mover) originalReplicas(tp mq.TopicPartition) []int32 {
	return without(m.current[tp], m.moving[tp].adding)
}

func (m *mover) execute() error {
	c := m.c
	before := make(assignment)
	if len(m.moving) > 0 && !c.hasFlag("additional") {
		return errors.New("partitions are moving already; --additional starts more, or changes the throttle")
	}

	for _, tp := range sortedPartitions(m.plan) {
		before[tp] = m.current[tp]
		unknownBrokers := without(m.plan[tp], m.liveBrokers)
		switch {
		case before[tp] == nil:
			return fmt.Errorf("there is no partition %s", partitionText(tp))
		case len(unknownBrokers) > 0:
			return scriptErrorf("Unknown broker id %d", unknownBrokers[0])
		case c.hasFlag("disallow-replication-factor-change") && len(m.plan[tp]) != len(m.originalReplicas(tp)):
			return fmt.Errorf("%s would have %d replicas instead of %d", partitionText(tp), len(m.plan[tp]), len(m.originalReplicas(tp)))
		}
	}

	c.printf("Current partition replica assignment\n\n%s\n\nSave this to use as the --reassignment-json-file option during rollback\n", before.json(m.dirs.current))
	dirThrottle := c.flagNumber("replica-alter-log-dirs-throttle", -1)
	if c.flagNumber("throttle", -1) >= 0 || dirThrottle >= 0 {
		c.printf("Warning: You must run --verify periodically, until the reassignment completes, to ensure the throttle is removed.\n")
	}

	if c.flagNumber("throttle", -1) >= 0 {
		if err := m.throttle(c.flagText("throttle")); err != nil {
			return err
		}
		c.printf("The inter-broker throttle limit was set to %s B/s\n", c.flagText("throttle"))
	}

	if dirThrottle >= 0 {
		if err := m.alterBrokers(m.dirs.plan.brokers(), configChange{set: map[string]string{dirRate: fmt.Sprint(dirThrottle)}}); err != nil {
			return err
		}
		c.printf("The replica-alter-dir throttle limit was set to %d B/s\n", dirThrottle)
	}

	if err := m.alter(m.plan, "Successfully started partition reassignment%s for %s\n"); err != nil {
		return err
	}
	return m.moveDirs(m.dirs.plan)
}

// alter asks the controller to move each partition to its replicas in p. A nil list cancels the partition's move.
// success is the format of the line to print, which takes a plural suffix and the partitions' names.
func (m *mover) alter(p assignment, success string) error {
	req := kmsg.NewPtrAlterPartitionAssignmentsRequest()
	req.TimeoutMillis = m.c.brokerTimeoutMillis()
	var names []string
	for name, numbers := range byTopic(sortedPartitions(p)) {
		t := kmsg.AlterPartitionAssignmentsRequestTopic{Topic: name}
		for _, tp := range topicPartitions(name, numbers) {
			t.Partitions = append(t.Partitions, kmsg.AlterPartitionAssignmentsRequestTopicPartition{Partition: tp.Partition, Replicas: p[tp]})
			names = append(names, partitionText(tp))
		}
		req.Topics = append(req.Topics, t)
	}

	err := request(m.c, m.c.toController, req, func(r *kmsg.AlterPartitionAssignmentsResponse) error {
		errs := []error{responseError("reassignments", r.ErrorCode, r.ErrorMessage)}
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				errs = append(errs, responseError(fmt.Sprint(t.Topic, "-", p.Partition), p.ErrorCode, p.ErrorMessage))
			}
		}
		return errors.Join(errs...)
	})
	if err != nil {
		return err
	}
	m.c.awaitPropagation()
	m.c.printf(success, plural(len(names)), strings.Join(names, ","))
	return nil
}

func (m *mover) verify() error {
	c := m.c
	c.printf("Status of partition reassignment:\n")
	for _, tp := range sortedPartitions(m.plan) {
		switch _, moving := m.moving[tp]; {
		case moving:
			c.printf("Reassignment of partition %s is still in progress.\n", partitionText(tp))
		case slices.Equal(m.current[tp], m.plan[tp]):
			c.printf("Reassignment of partition %s is %s.\n", partitionText(tp), ifReleaseAtLeast(c, kafka3, "completed", "complete"))
		default:
			c.printf("There is no active reassignment of partition %s, but replica set is %s rather than %s.\n", partitionText(tp), joinIDs(m.current[tp]), joinIDs(m.plan[tp]))
		}
	}
	dirsMoving := m.verifyDirs()
	if dirsMoving || len(m.moving) > 0 {
		return nil
	}
	return m.unthrottle()
}

func (m *mover) cancel() error {
	active := make(assignment)
	for tp := range m.moving {
		if m.plan[tp] != nil {
			active[tp] = nil // no replicas: cancel the move
		}
	}
	if len(active) == 0 {
		m.c.printf("None of the specified partition reassignments are active.\n")
	} else if err := m.alter(active, "Successfully cancelled partition reassignment%s for: %s\n"); err != nil {
		return err
	}
	if err := m.cancelDirs(); err != nil {
		return err
	}
	return m.unthrottle()
}

// The configurations of throttles: of brokers, and of topics.
const (
	leaderRate, followerRate         = "leader.replication.throttled.rate", "follower.replication.throttled.rate"
	dirRate                          = "replica.alter.log.dirs.io.max.bytes.per.second"
	leaderReplicas, followerReplicas = "leader.replication.throttled.replicas", "follower.replication.throttled.replicas"
)

// addedReplicas returns the replicas that a partition gains by the plan, or else by the move that is under way.
func (m *mover) addedReplicas(tp mq.TopicPartition) []int32 {
	if m.plan[tp] == nil {
		return m.moving[tp].adding
	}
	return without(m.plan[tp], m.originalReplicas(tp))
}

// throttledReplicas returns the value of a topic's list of throttled replicas: PARTITION:BROKER,….
func throttledReplicas(partitions []mq.TopicPartition, replicas func(mq.TopicPartition) []int32) string {
	var items []string
	for _, tp := range partitions {
		for _, id := range replicas(tp) {
			items = append(items, fmt.Sprint(tp.Partition, ":", id))
		}
	}
	slices.Sort(items)
	return strings.Join(items, ",")
}

// throttle limits the moves of the plan, and those that are under way. Each topic lists the replicas that send and
// receive, and the live brokers of those replicas get the rate.
func (m *mover) throttle(rate string) error {
	involved := make(map[int32]bool)
	for name, numbers := range byTopic(append(sortedPartitions(m.plan), sortedPartitions(m.moving)...)) {
		partitions := topicPartitions(name, numbers)
		change := configChange{set: map[string]string{
			leaderReplicas:   throttledReplicas(partitions, m.originalReplicas),
			followerReplicas: throttledReplicas(partitions, m.addedReplicas),
		}}
		if err := alterResource(m.c, resource{kmsg.ConfigResourceTypeTopic, name}, change); err != nil {
			return err
		}
		for _, tp := range partitions {
			for _, id := range slices.Concat(m.originalReplicas(tp), m.addedReplicas(tp)) {
				involved[id] = true
			}
		}
	}

	brokers := slices.DeleteFunc(slices.Clone(m.liveBrokers), func(id int32) bool { return !involved[id] })
	return m.alterBrokers(brokers, configChange{set: map[string]string{leaderRate: rate, followerRate: rate}})
}

func (m *mover) alterBrokers(ids []int32, change configChange) error {
	for _, id := range ids {
		if err := alterResource(m.c, resource{kmsg.ConfigResourceTypeBroker, fmt.Sprint(id)}, change); err != nil {
			return err
		}
	}
	return nil
}

func (m *mover) unthrottle() error {
	if m.c.hasFlag("preserve-throttles") {
		return nil
	}
	m.c.printf("Clearing broker-level throttles on broker%s %s\n", plural(len(m.liveBrokers)), joinIDs(m.liveBrokers))
	err := m.alterBrokers(m.liveBrokers, configChange{remove: []string{leaderRate, followerRate, dirRate}})
	var names []string
	for name := range byTopic(sortedPartitions(m.plan)) {
		names = append(names, name)
		err = cmp.Or(err, alterResource(m.c, resource{kmsg.ConfigResourceTypeTopic, name}, configChange{remove: []string{leaderReplicas, followerReplicas}}))
	}
	m.c.printf("Clearing topic-level throttles on topic%s %s\n", plural(len(names)), strings.Join(names, ","))
	return err
}

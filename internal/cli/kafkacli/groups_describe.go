package kafkacli

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
)

// group is the description of a consumer group.
type group struct {
	mq.GroupInfo
	c           *call
	coordinator *coordinator
}

func readGroup(c *call, name string) (*group, error) {
	info, err := c.client.DescribeGroup(c.step(), name)
	if err == nil && info.ProtocolType != "" && info.ProtocolType != "consumer" {
		err = fmt.Errorf("%s is a group of the protocol %q, not one of consumers", name, info.ProtocolType)
	}
	info.Group, info.State = name, cmp.Or(spelled(groupStates, info.State), info.State)
	slices.SortFunc(info.Members, func(a, b mq.MemberInfo) int { return cmp.Or(len(b.Assigned)-len(a.Assigned), cmp.Compare(a.ID, b.ID)) })
	return &group{info, c, groupCoordinator(c, name)}, err
}

// committed returns the group's offsets. Unlike mq.Client.CommittedOffsets it does not wait for open transactions.
func (g *group) committed() (map[mq.TopicPartition]mq.CommittedOffset, error) {
	all := make(map[mq.TopicPartition]mq.CommittedOffset)
	return all, request(g.c, g.coordinator.route, &kmsg.OffsetFetchRequest{Version: 7, Group: g.Group}, func(r *kmsg.OffsetFetchResponse) error {
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				if p.ErrorCode == 0 && p.Offset >= 0 {
					all[mq.TopicPartition{Topic: t.Topic, Partition: p.Partition}] = mq.CommittedOffset{Offset: p.Offset, LeaderEpoch: p.LeaderEpoch}
				}
			}
		}
		return responseError(g.Group, r.ErrorCode, nil)
	})
}

// epochs describes a group of the consumer protocol (KIP-848). For other groups its epochs are -1.
func (g *group) epochs() (d kmsg.ConsumerGroupDescribeResponseGroup, err error) {
	d.Epoch, d.AssignmentEpoch = -1, -1
	if g.Type != "consumer" {
		return d, nil
	}
	err = request(g.c, g.coordinator.route, &kmsg.ConsumerGroupDescribeRequest{Version: 1, Groups: []string{g.Group}}, func(r *kmsg.ConsumerGroupDescribeResponse) error {
		if len(r.Groups) > 0 {
			d = r.Groups[0]
		}
		return responseError(g.Group, d.ErrorCode, d.ErrorMessage)
	})
	return d, err
}

func describeGroups(c *call, names []string) error {
	for i, name := range names {
		c.doing("describing group %d of %d", i+1, len(names))
		g, err := readGroup(c, name)
		switch {
		case err != nil:
			return err
		case g.State == "Dead" && c.has("all-groups"): // deleted meanwhile
			continue
		case g.State == "Dead" && c.release >= kafka4:
			return responseError(name, mq.ErrGroupIDNotFound.Code(), new("Group "+name+" not found."))
		case g.State == "Dead":
			c.printf("\nError: Consumer group '%s' does not exist.\n", name)
			continue
		case g.State == "Empty":
			c.warnf("\nConsumer group '%s' has no active members.\n", name)
		case g.State != "Stable":
			c.warnf("\nWarning: Consumer group '%s' is rebalancing.\n", name)
		}
		switch {
		case c.has("members"):
			err = printMembers(c, g)
		case c.has("state"):
			err = printState(c, g)
		default:
			err = printLag(c, g)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func printLag(c *call, g *group) error {
	committed, err := g.committed()
	if err != nil {
		return err
	}

	all, unassigned := sortedPartitions(committed), maps.Clone(committed)
	for _, m := range g.Members {
		for _, tp := range m.Assigned {
			all = append(all, tp)
			delete(unassigned, tp)
		}
	}

	ends, failed := listOffsets(c, all, mq.OffsetLatest)
	var rows [][]string
	for _, m := range append(g.Members, mq.MemberInfo{ID: missing, Host: missing, ClientID: missing, Assigned: sortedPartitions(unassigned)}) {
		for _, tp := range slices.SortedFunc(slices.Values(m.Assigned), comparePartitions) {
			at, has := committed[tp]
			lag := fmt.Sprint(ends[tp] - at.Offset)
			row := lagRow{Group: g.Group, partitionName: partitionName(tp)}
			if m.ID != missing {
				row.Member = m.ID
			}
			if has && failed[tp] == nil {
				row.Lag = new(ends[tp] - at.Offset)
			}
			if has {
				row.Offset = new(at.Offset)
			}
			emit(c, row)
			if !has {
				at.Offset, at.LeaderEpoch, lag = -1, -1, missing
			}
			if failed[tp] != nil {
				c.printError(fmt.Errorf("the end of %s is unknown: %w", dashed(tp), failed[tp]))
				ends[tp], lag = -1, missing
			}
			rows = append(rows, []string{g.Group, tp.Topic, known(tp.Partition), known(at.LeaderEpoch), known(at.Offset), known(ends[tp]), lag, m.ID, m.Host, m.ClientID})
		}
	}

	text := table(rows, growing("GROUP", 15), growing("TOPIC", 15), col("PARTITION", 10), col("LEADER-EPOCH", 15).when(c.has("verbose") && c.release >= kafka4),
		col("CURRENT-OFFSET", 15), col("LOG-END-OFFSET", 15), col("LAG", 15), growing("CONSUMER-ID", 15), growing("HOST", 15), col("CLIENT-ID", 0))
	if c.release == kafka3 {
		text = formatted(strings.TrimSuffix(string(text), "\n"))
	}

	if len(rows) > 0 {
		c.printf("\n%s", text)
	}
	return nil
}

func assignmentText(c *call, partitions []mq.TopicPartition) string {
	var topics []string
	for name, numbers := range byTopic(partitions) {
		topics = append(topics, fmt.Sprintf([]string{kafka2: "%s(%s)", kafka3: "(%[2]s)", kafka4: "%s:%s"}[c.release], name, joinIDs(numbers)))
	}
	return cmp.Or(strings.Join(topics, since(c, kafka4, ";", ", ")), missing)
}

func printMembers(c *call, g *group) error {
	d, err := g.epochs()
	if err != nil || (len(g.Members) == 0 && c.release == kafka2) {
		return err
	}

	var rows [][]string
	static, kinds := false, make(map[string]bool)
	for _, m := range g.Members {
		more := kmsg.ConsumerGroupDescribeResponseGroupMember{MemberEpoch: -1, MemberType: -1}
		if i := slices.IndexFunc(d.Members, func(x kmsg.ConsumerGroupDescribeResponseGroupMember) bool { return x.MemberID == m.ID }); i >= 0 {
			more = d.Members[i]
		}
		var target []mq.TopicPartition
		for _, t := range more.TargetAssignment.TopicPartitions {
			target = append(target, numbered(t.Topic, t.Partitions)...)
		}
		assigned, upgraded := assignmentText(c, m.Assigned), cmp.Or(map[int8]string{0: "false", 1: "true"}[more.MemberType], missing)
		emit(c, memberRow{g.Group, m.ID, m.Host, m.ClientID, partitionNames(m.Assigned)})
		static, kinds[upgraded] = static || m.InstanceID != "", true
		rows = append(rows, []string{
			g.Group, m.ID, m.InstanceID, m.Host, m.ClientID, fmt.Sprint(len(m.Assigned)), "", assigned,
			known(more.MemberEpoch), assigned, known(d.AssignmentEpoch), assignmentText(c, target), upgraded,
		})
	}

	verbose := c.has("verbose")
	epochs := verbose && c.release >= kafka4
	c.printf("\n%s", table(rows, growing("GROUP", 15), growing("CONSUMER-ID", 15), growing("GROUP-INSTANCE-ID", 17).when(static), growing("HOST", 15), growing("CLIENT-ID", 15),
		col("#PARTITIONS", 15), col("", 0).when(!verbose), col("ASSIGNMENT", 0).when(verbose && !epochs),
		col("CURRENT-EPOCH", 15).when(epochs), growing("CURRENT-ASSIGNMENT", 20).when(epochs), col("TARGET-EPOCH", 15).when(epochs), growing("TARGET-ASSIGNMENT", 20).when(epochs),
		col("UPGRADED", 0).when(epochs && kinds["true"] && kinds["false"])))
	return nil
}

func numbered(topic string, numbers []int32) (all []mq.TopicPartition) {
	for _, n := range numbers {
		all = append(all, mq.TopicPartition{Topic: topic, Partition: n})
	}
	return all
}

func printState(c *call, g *group) error {
	d, err := g.epochs()
	if err == nil {
		_, err = g.committed() // finds the coordinator, however many attempts that takes
	}
	if err != nil {
		return err
	}
	at := g.coordinator.found
	emit(c, groupRow{g.Group, g.State, cmp.Or(g.Type, "classic"), &at.NodeID, new(len(g.Members))})
	where := fmt.Sprintf(since(c, kafka3, "%s:%d  (%d)", "%s:%d (%d)"), at.Host, at.Port, at.NodeID)
	row := []string{g.Group, where, cmp.Or(g.Protocol, since(c, kafka4, missing, "")), g.State, known(d.Epoch), known(d.AssignmentEpoch), fmt.Sprint(len(g.Members))}
	epochs := c.has("verbose") && c.release >= kafka4
	c.printf("\n%s", table([][]string{row}, since(c, kafka4, growing("GROUP", 15), col("GROUP", max(25, len(where)))), since(c, kafka4, growing, col)("COORDINATOR (ID)", 25),
		col("ASSIGNMENT-STRATEGY", 20), col("STATE", since(c, kafka4, 20, 15)), col("GROUP-EPOCH", 15).when(epochs), col("TARGET-ASSIGNMENT-EPOCH", 25).when(epochs), col("#MEMBERS", 0)))
	return nil
}

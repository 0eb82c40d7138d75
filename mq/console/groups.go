package console

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// This file reads the groups for a sample, the console's periodic snapshot of the cluster: their members, assignments
// and committed offsets. A group whose coordinator does not respond keeps the data of the previous sample.

// groupProgress summarizes a group's progress in one topic, or in all.
type groupProgress struct {
	Name    string    `json:"name"`
	Type    string    `json:"type"`
	Members int       `json:"members"`
	Lag     jsonInt64 `json:"lag"`
	Lags    trend     `json:"lags,omitempty"`  // Lag in the last samples, for a chart
	Stall   *stall    `json:"stall,omitempty"` // why the group makes no progress
	// Checking says that the console has not watched for long enough to know whether the group makes progress.
	Checking bool `json:"checking,omitempty"`
}

// group is a consumer group or a share group in one sample. Its exported fields go to the browser.
type group struct {
	groupProgress
	State       string   `json:"state"`
	Coordinator int32    `json:"coordinator"`
	Topics      []string `json:"topics,omitempty"`
	Queue       *queue   `json:"queue,omitempty"`

	id          string // the group id; Name is its displayName
	members     []*member
	positions   map[mq.TopicPartition]*position
	byTopic     map[string]*groupProgress
	progressing map[*member]bool // members with recent progress in some partition; nil stands for standalone consumers
	readErr     error            // why this sample could not read the group; members and positions may then be from an earlier one
}

type member struct {
	ID         string `json:"id"`
	Client     string `json:"client"`
	Host       string `json:"host"`
	Partitions int    `json:"partitions"`
}

// position is where a group is in a partition.
type position struct {
	Topic     string        `json:"topic"`
	Partition int32         `json:"partition"`
	Offset    jsonInt64     `json:"offset"` // committed; of a share group, the first unfinished
	End       jsonInt64     `json:"end"`
	Lag       jsonInt64     `json:"lag"`
	Owner     *member       `json:"owner,omitempty"`
	Counts    *share.Counts `json:"census,omitempty"`
	Stall     *stall        `json:"stall,omitempty"`

	metadata string // of the committed offset

	movedAt    time.Time // when Offset last changed; zero: not since the console began watching
	stuckSince time.Time // since when it has lagged without moving
	lastProbe  probeResult
}

func (g *group) isShareGroup() bool { return g.Type == "share" }

// ensurePosition returns the group's position in a partition, which it adds if need be.
func (g *group) ensurePosition(topic string, partition int32) *position {
	tp := mq.TopicPartition{Topic: topic, Partition: partition}
	if g.positions[tp] == nil {
		g.positions[tp] = &position{Topic: topic, Partition: partition, Offset: unknown, Lag: unknown}
	}
	return g.positions[tp]
}

func (g *group) addMember(id, client, host string) *member {
	g.members = append(g.members, &member{ID: id, Client: client, Host: strings.TrimPrefix(host, "/")})
	return g.members[len(g.members)-1]
}

func (g *group) assign(m *member, topic string, partitions []int32) {
	m.Partitions += len(partitions)
	for _, index := range partitions {
		g.ensurePosition(topic, index).Owner = m
	}
}

// staleCopy returns a copy of the group for a later sample that failed to query it.
func (g *group) staleCopy(err error) *group {
	out := newGroup(g.id, g.Type, g.State, g.Coordinator)
	out.members = g.members
	out.readErr = err
	for _, p := range g.positions {
		kept := out.ensurePosition(p.Topic, p.Partition)
		kept.Offset = p.Offset
		kept.Lag = p.Lag
		kept.Owner = p.Owner
	}
	return out
}

func newGroup(id, kind, state string, coordinator int32) *group {
	return &group{
		Name: displayName(id), Type: cmp.Or(strings.ToLower(kind), "classic"), Lag: unknown,
		State: state, Coordinator: coordinator, id: id, positions: map[mq.TopicPartition]*position{}, byTopic: map[string]*groupProgress{},
		progressing: map[*member]bool{},
	}
}

// readGroups asks each broker about the groups that it coordinates. before is the previous sample. shares is a separate
// client for the offsets of share groups, whose requests may block and would delay all others on their connection.
func (s *sample) readGroups(ctx context.Context, client *mq.Client, shares *onDemand[*mq.Client], before *sample) {
	brokers := s.responsiveBrokers()
	lists := make([][]*group, len(brokers))
	errs := make([]error, len(brokers))
	inParallel(ctx, brokers, func(ctx context.Context, i int, b *broker) {
		lists[i], errs[i] = b.readGroups(ctx, client, shares)
	})

	for _, g := range slices.Concat(lists...) {
		s.groups[g.Name] = g
	}
	s.listGroupsErr = cmp.Or(errs...)
	// No broker lists the groups of an offsets partition without a leader.
	if t := s.topics["__consumer_offsets"]; t != nil && slices.ContainsFunc(t.partitionList, func(p *partition) bool { return p.Leader < 0 }) {
		s.listGroupsErr = mq.ErrCoordinatorNotAvailable
	}
	s.keepUnreadGroups(before)
}

// readGroups lists and reads the groups that the broker coordinates. The error is that of the listing. A broker that
// does not respond gets a Problem.
func (b *broker) readGroups(ctx context.Context, client *mq.Client, shares *onDemand[*mq.Client]) (groups []*group, _ error) {
	resp, err := requestOnce[*kmsg.ListGroupsResponse](ctx, client, b.ID, &kmsg.ListGroupsRequest{Version: 5})
	if err != nil {
		b.Problem = errorText(err)
		return nil, mq.ErrCoordinatorNotAvailable
	}
	for _, listed := range resp.Groups {
		groups = append(groups, newGroup(listed.Group, listed.GroupType, listed.GroupState, b.ID))
	}

	// Share groups come last, because a broker does not respond about them while their store is offline.
	slices.SortFunc(groups, func(x, y *group) int { return boolToInt(x.isShareGroup()) - boolToInt(y.isShareGroup()) })
	inParallel(ctx, groups, func(ctx context.Context, _ int, g *group) { g.readErr = g.read(ctx, client, shares) })
	return groups, codeError(resp.ErrorCode)
}

// keepUnreadGroups copies from the previous sample the groups that this sample could not list or read.
func (s *sample) keepUnreadGroups(before *sample) {
	for name, old := range before.groups {
		g := s.groups[name]
		if g == nil && s.listGroupsErr != nil {
			s.groups[name] = old.staleCopy(s.listGroupsErr)
		} else if g != nil && g.readErr != nil {
			s.groups[name] = old.staleCopy(g.readErr)
		}
	}
}

// read asks the coordinator for the group's members and offsets.
func (g *group) read(ctx context.Context, client *mq.Client, shares *onDemand[*mq.Client]) error {
	if err := g.readMembers(ctx, client); err != nil {
		return err
	}
	if g.isShareGroup() {
		return g.readShareOffsets(ctx, shares)
	}
	return g.readCommits(ctx, client)
}

func (g *group) readMembers(ctx context.Context, client *mq.Client) error {
	if g.State == "Empty" {
		return nil
	}
	switch g.Type {
	case "classic":
		return g.readClassicMembers(ctx, client)
	case "consumer":
		return g.readConsumerMembers(ctx, client)
	case "share":
		return g.readShareMembers(ctx, client)
	}
	return nil
}

func (g *group) readClassicMembers(ctx context.Context, client *mq.Client) error {
	resp, err := requestOnce[*kmsg.DescribeGroupsResponse](ctx, client, g.Coordinator, &kmsg.DescribeGroupsRequest{Version: 5, Groups: []string{g.id}})
	if err != nil {
		return err
	}
	for _, described := range resp.Groups {
		g.State = described.State
		err = codeError(described.ErrorCode)
		for _, in := range described.Members {
			m := g.addMember(in.MemberID, in.ClientID, in.ClientHost)
			assignment := kmsg.NewConsumerMemberAssignment()
			if described.ProtocolType == "consumer" && wire.Decode(&assignment, in.MemberAssignment) == nil {
				for _, t := range assignment.Topics {
					g.assign(m, t.Topic, t.Partitions)
				}
			}
		}
	}
	return err
}

func (g *group) readConsumerMembers(ctx context.Context, client *mq.Client) error {
	resp, err := requestOnce[*kmsg.ConsumerGroupDescribeResponse](ctx, client, g.Coordinator, &kmsg.ConsumerGroupDescribeRequest{Groups: []string{g.id}})
	if err != nil {
		return err
	}
	for _, described := range resp.Groups {
		g.State = described.State
		err = codeError(described.ErrorCode)
		for _, in := range described.Members {
			m := g.addMember(in.MemberID, in.ClientID, in.ClientHost)
			for _, t := range in.Assignment.TopicPartitions {
				g.assign(m, t.Topic, t.Partitions)
			}
		}
	}
	return err
}

func (g *group) readCommits(ctx context.Context, client *mq.Client) error {
	resp, err := requestOnce[*kmsg.OffsetFetchResponse](ctx, client, g.Coordinator, &kmsg.OffsetFetchRequest{Version: 7, Group: g.id})
	if err != nil {
		return err
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if p.ErrorCode == 0 && p.Offset >= 0 {
				at := g.ensurePosition(t.Topic, p.Partition)
				at.Offset = jsonInt64(p.Offset)
				at.metadata = wire.WholeMetadata(p.Metadata, &p.UnknownTags)
			}
		}
	}
	return codeError(resp.ErrorCode)
}

// oneGroup returns the rows of a group's view.
func (s *sample) oneGroup(name string) pageRows {
	g := s.groups[name]
	if g == nil {
		return nil
	}
	out := pageRows{"group": encodeJSON(g)}
	for _, m := range g.members {
		out["member/"+m.ID] = encodeJSON(m)
	}
	for tp, p := range g.positions {
		out["position/"+tp.String()] = encodeJSON(p)
	}
	return out
}

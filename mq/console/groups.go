package console

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

// reader summarizes a group's progress in one topic, or in all.
type reader struct {
	Name    string `json:"name"`
	Type    string `json:"type"`
	Members int    `json:"members"`
	Lag     exact  `json:"lag"`
	Lags    trend  `json:"lags,omitempty"`
	Stall   *stall `json:"stall,omitempty"`
}

type group struct {
	reader
	State       string   `json:"state"`
	Coordinator int32    `json:"coordinator"`
	Topics      []string `json:"topics,omitempty"`
	Queue       *queue   `json:"queue,omitempty"`

	id        string // as the brokers have it
	members   []*member
	positions map[mq.TopicPartition]*position
	byTopic   map[string]*reader
	busy      map[*member]bool // members with recent progress in some partition; nil stands for standalone consumers
	err       error            // members and positions are those of an earlier sample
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
	Offset    exact         `json:"offset"` // committed; of a share group, the first unfinished
	End       exact         `json:"end"`
	Lag       exact         `json:"lag"`
	Owner     *member       `json:"owner,omitempty"`
	Counts    *share.Counts `json:"census,omitempty"`
	Stall     *stall        `json:"stall,omitempty"`

	metadata string // of the committed offset

	moved time.Time // when Offset last changed; zero: not since the console began watching
	since time.Time // since when it has lagged without moving
	next  nextRecord
}

func (g *group) shares() bool { return g.Type == "share" }

// at returns the group's position in a partition, which it adds if need be.
func (g *group) at(topic string, partition int32) *position {
	tp := mq.TopicPartition{Topic: topic, Partition: partition}
	if g.positions[tp] == nil {
		g.positions[tp] = &position{Topic: topic, Partition: partition, Offset: unknown, Lag: unknown}
	}
	return g.positions[tp]
}

func (g *group) join(id, client, host string) *member {
	g.members = append(g.members, &member{ID: id, Client: client, Host: strings.TrimPrefix(host, "/")})
	return g.members[len(g.members)-1]
}

func (g *group) assign(m *member, topic string, partitions []int32) {
	m.Partitions += len(partitions)
	for _, index := range partitions {
		g.at(topic, index).Owner = m
	}
}

// remembered returns the group for a later sample that failed to query it.
func (g *group) remembered(err error) *group {
	out := newGroup(g.id, g.Type, g.State, g.Coordinator)
	out.members, out.err = g.members, err
	for _, p := range g.positions {
		kept := out.at(p.Topic, p.Partition)
		kept.Offset, kept.Lag, kept.Owner = p.Offset, p.Lag, p.Owner
	}
	return out
}

func newGroup(id, kind, state string, coordinator int32) *group {
	return &group{
		reader: reader{Name: legible(id), Type: cmp.Or(strings.ToLower(kind), "classic"), Lag: unknown},
		State:  state, Coordinator: coordinator, id: id, positions: map[mq.TopicPartition]*position{}, byTopic: map[string]*reader{},
		busy: map[*member]bool{},
	}
}

// readGroups asks each broker about the groups that it coordinates.
func (s *sample) readGroups(ctx context.Context, client *mq.Client, shares *onDemand[*mq.Client], before *sample) {
	brokers := s.answering()
	lists, errs := make([][]*group, len(brokers)), make([]error, len(brokers))
	inParallel(ctx, brokers, func(ctx context.Context, i int, b *broker) {
		resp, err := ask[*kmsg.ListGroupsResponse](ctx, client, b.ID, &kmsg.ListGroupsRequest{Version: 5})
		if err != nil {
			b.Problem, errs[i] = explain(err), mq.ErrCoordinatorNotAvailable
			return
		}
		errs[i] = codeError(resp.ErrorCode)
		for _, listed := range resp.Groups {
			lists[i] = append(lists[i], newGroup(listed.Group, listed.GroupType, listed.GroupState, b.ID))
		}
		slices.SortFunc(lists[i], func(a, b *group) int { return count(a.shares()) - count(b.shares()) }) // those that may hang come last
		inParallel(ctx, lists[i], func(ctx context.Context, _ int, g *group) { g.err = g.read(ctx, client, shares) })
	})

	for _, g := range slices.Concat(lists...) {
		s.groups[g.Name] = g
	}
	s.unlisted = cmp.Or(errs...)
	if t := s.topics["__consumer_offsets"]; t != nil && slices.ContainsFunc(t.parts, func(p *partition) bool { return p.Leader < 0 }) {
		s.unlisted = mq.ErrCoordinatorNotAvailable
	}

	for name, old := range before.groups {
		if g := s.groups[name]; g == nil && s.unlisted != nil {
			s.groups[name] = old.remembered(s.unlisted)
		} else if g != nil && g.err != nil {
			s.groups[name] = old.remembered(g.err)
		}
	}
}

func (g *group) read(ctx context.Context, client *mq.Client, shares *onDemand[*mq.Client]) (err error) {
	switch {
	case g.State == "Empty":
	case g.Type == "classic":
		err = g.readClassicMembers(ctx, client)
	case g.Type == "consumer":
		err = g.readConsumerMembers(ctx, client)
	case g.shares():
		err = g.readShareMembers(ctx, client)
	}
	if err != nil {
		return err
	}
	if g.shares() {
		return g.readShareOffsets(ctx, shares)
	}
	return g.readCommits(ctx, client)
}

func (g *group) readClassicMembers(ctx context.Context, client *mq.Client) error {
	resp, err := ask[*kmsg.DescribeGroupsResponse](ctx, client, g.Coordinator, &kmsg.DescribeGroupsRequest{Version: 5, Groups: []string{g.id}})
	if err != nil {
		return err
	}
	for _, told := range resp.Groups {
		g.State, err = told.State, codeError(told.ErrorCode)
		for _, in := range told.Members {
			m, assignment := g.join(in.MemberID, in.ClientID, in.ClientHost), kmsg.NewConsumerMemberAssignment()
			if told.ProtocolType == "consumer" && wire.Decode(&assignment, in.MemberAssignment) == nil {
				for _, t := range assignment.Topics {
					g.assign(m, t.Topic, t.Partitions)
				}
			}
		}
	}
	return err
}

func (g *group) readConsumerMembers(ctx context.Context, client *mq.Client) error {
	resp, err := ask[*kmsg.ConsumerGroupDescribeResponse](ctx, client, g.Coordinator, &kmsg.ConsumerGroupDescribeRequest{Groups: []string{g.id}})
	if err != nil {
		return err
	}
	for _, told := range resp.Groups {
		g.State, err = told.State, codeError(told.ErrorCode)
		for _, in := range told.Members {
			m := g.join(in.MemberID, in.ClientID, in.ClientHost)
			for _, t := range in.Assignment.TopicPartitions {
				g.assign(m, t.Topic, t.Partitions)
			}
		}
	}
	return err
}

func (g *group) readCommits(ctx context.Context, client *mq.Client) error {
	resp, err := ask[*kmsg.OffsetFetchResponse](ctx, client, g.Coordinator, &kmsg.OffsetFetchRequest{Version: 7, Group: g.id})
	if err != nil {
		return err
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if p.ErrorCode == 0 && p.Offset >= 0 {
				at := g.at(t.Topic, p.Partition)
				at.Offset = exact(p.Offset)
				if p.Metadata != nil {
					at.metadata = *p.Metadata
				}
			}
		}
	}
	return codeError(resp.ErrorCode)
}

func (s *sample) oneGroup(name string) rows {
	g := s.groups[name]
	if g == nil {
		return nil
	}
	out := rows{"group": encode(g)}
	for _, m := range g.members {
		out["member/"+m.ID] = encode(m)
	}
	for tp, p := range g.positions {
		out["position/"+tp.String()] = encode(p)
	}
	return out
}

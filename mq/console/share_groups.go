package console

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// A queue is a share group (KIP-932). This file reads the share groups for a sample, the console's periodic snapshot of
// the cluster: members, offsets, settings, dead letters, and the number of messages in each state.

// settingsAgeMax is how long a queue's settings are cached.
const settingsAgeMax = 10 * time.Second

// queue holds the fields that only a share group has.
type queue struct {
	DeadLetters string `json:"deadLetters,omitempty"`
	// Dead counts the records in DeadLetters that were neither redriven nor dropped.
	Dead     jsonInt64 `json:"dead"`
	Settings []setting `json:"settings,omitempty"`

	paused         bool
	settingsReadAt time.Time
}

func (g *group) readShareMembers(ctx context.Context, client *mq.Client) error {
	resp, err := requestOnce[*kmsg.ShareGroupDescribeResponse](ctx, client, g.Coordinator, &kmsg.ShareGroupDescribeRequest{Version: 1, GroupIDs: []string{g.id}})
	if err != nil {
		return err
	}
	for _, described := range resp.Groups {
		g.State = described.GroupState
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

func shareOffsetsRequest(groups ...*group) *kmsg.DescribeShareGroupOffsetsRequest {
	req := &kmsg.DescribeShareGroupOffsetsRequest{Version: 1}
	for _, g := range groups {
		req.Groups = append(req.Groups, kmsg.DescribeShareGroupOffsetsRequestGroup{GroupID: g.id})
	}
	return req
}

// readShareOffsets reads the group's start offsets and lags. shares is a separate client, because this request may
// block and would delay all others on its connection.
func (g *group) readShareOffsets(ctx context.Context, shares *onDemand[*mq.Client]) error {
	client, err := shares.get(ctx)
	if err != nil {
		return err
	}

	resp, err := requestOnce[*kmsg.DescribeShareGroupOffsetsResponse](ctx, client, g.Coordinator, shareOffsetsRequest(g))
	if err != nil {
		return err
	}

	for _, described := range resp.Groups {
		err = codeError(described.ErrorCode)
		for _, t := range described.Topics {
			for _, in := range t.Partitions {
				if in.ErrorCode == 0 {
					p := g.ensurePosition(t.Topic, in.Partition)
					p.Offset = jsonInt64(in.StartOffset)
					p.Lag = jsonInt64(in.Lag)
				}
			}
		}
	}
	return err
}

// readQueues adds settings, dead letters and the states of messages to the share groups. before is the previous sample,
// whose settings are reused until they expire or a user of the console changes something.
func (s *sample) readQueues(ctx context.Context, client *mq.Client, before *sample) {
	var queues []*group
	for _, g := range s.groups {
		if g.isShareGroup() {
			queues = append(queues, g)
		}
	}

	inParallel(ctx, queues, func(ctx context.Context, _ int, g *group) {
		g.Queue = &queue{Dead: unknown}
		if old := before.groups[g.Name]; old != nil && old.Queue != nil {
			*g.Queue = *old.Queue
		}
		expired := s.takenAt.Sub(g.Queue.settingsReadAt) >= settingsAgeMax
		changedByViewer := s.settingChanges != before.settingChanges
		if g.readErr == nil && (expired || changedByViewer) {
			g.readQueueSettings(ctx, client, s.takenAt)
		}
	})

	for _, g := range s.groups {
		if !g.isShareGroup() && strings.HasSuffix(g.id, share.ProcessSuffix) {
			s.takeRedriveGroup(g)
		}
	}

	var countable []*group
	for _, g := range queues {
		redrive := s.takeRedriveGroup(g)
		s.countDead(g.Queue, redrive)
		if g.readErr == nil && g.Queue.supportsCounts() {
			countable = append(countable, g)
		}
	}
	if len(countable) > 0 {
		s.readCounts(ctx, client, countable)
	}
}

// readQueueSettings refreshes the cached settings. After an error the old ones stay.
func (g *group) readQueueSettings(ctx context.Context, client *mq.Client, now time.Time) {
	entries, err := client.DescribeGroupConfigs(ctx, g.id)
	if err != nil {
		return
	}
	forOtherGroupTypes := func(e mq.ConfigEntry) bool {
		return strings.HasPrefix(e.Name, "consumer.") || strings.HasPrefix(e.Name, "streams.")
	}
	entries = slices.DeleteFunc(entries, forOtherGroupTypes)

	g.Queue.Settings = settingsOf(entries)
	g.Queue.DeadLetters = deadLetterTopic(entries)
	g.Queue.paused = strings.EqualFold(valueOf(entries, share.KeyPaused), "true")
	g.Queue.settingsReadAt = now
}

// supportsCounts reports whether the queue's brokers count messages by state. Only vivarium's brokers do, and they are
// recognized by a setting that Apache Kafka lacks.
func (q *queue) supportsCounts() bool {
	return slices.ContainsFunc(q.Settings, func(s setting) bool { return s.Name == share.KeyFilter })
}

// limitsKeys reports whether the queue has a KeyConcurrency or a KeyInterval.
func (q *queue) limitsKeys() bool {
	return slices.ContainsFunc(q.Settings, func(s setting) bool {
		return (s.Name == share.KeyKeyConcurrency || s.Name == share.KeyKeyInterval) && s.Value != "0"
	})
}

func deadLetterTopic(entries []mq.ConfigEntry) string {
	return cmp.Or(valueOf(entries, share.KeyDeadLetters), valueOf(entries, share.KeyLetterTopic))
}

// takeRedriveGroup returns the group in which Queue.Redrive commits its progress through a queue's dead letters, or
// nil. Without members that group would look stalled, so it is removed from the sample.
func (s *sample) takeRedriveGroup(g *group) *group {
	redrive := s.groups[displayName(g.id+".redrive")]
	if redrive != nil && len(redrive.members) == 0 {
		delete(s.groups, redrive.Name)
	}
	return redrive
}

// countDead sets q.Dead: the records of the dead-letter topic, minus those that the group redrive has dealt with.
func (s *sample) countDead(q *queue, redrive *group) {
	var progress map[mq.TopicPartition]*position
	progressErr := s.listGroupsErr // a group that was not listed may still exist
	if redrive != nil {
		progress, progressErr = redrive.positions, redrive.readErr
	}
	if progressErr != nil {
		return // the last count stands
	}

	q.Dead = unknown
	letters := s.topics[q.DeadLetters]
	if letters == nil {
		return
	}
	for _, p := range letters.partitionList {
		var done share.Redriven
		if at := progress[p.topicPartition()]; at != nil {
			done, _ = share.ParseRedriven(int64(at.Offset), at.metadata) // Queue.Redrive reports malformed metadata
		}
		if p.Start >= 0 { // negative: no broker has reported the partition's offsets
			gone := jsonInt64(done.Count(int64(p.Start), int64(p.End)))
			q.Dead = q.Dead.plus(max(p.End-p.Start-gone, 0))
		}
	}
}

// readCounts asks each broker how many messages are in each state, such as locked or waiting for a retry, in the
// partitions that it leads. The request and the counts travel in a tagged field that Apache Kafka lacks.
func (s *sample) readCounts(ctx context.Context, client *mq.Client, queues []*group) {
	brokers := s.responsiveBrokers()
	responses := make([][]kmsg.DescribeShareGroupOffsetsResponseGroup, len(brokers))
	inParallel(ctx, brokers, func(ctx context.Context, i int, b *broker) {
		req := shareOffsetsRequest(queues...)
		req.UnknownTags.Set(wire.CountsTag, []byte{1})
		resp, err := requestOnce[*kmsg.DescribeShareGroupOffsetsResponse](ctx, client, b.ID, req)
		if err != nil {
			return
		}
		responses[i] = resp.Groups
	})

	for _, groups := range responses {
		for _, described := range groups {
			if g := s.groups[displayName(described.GroupID)]; g != nil {
				g.noteCounts(described.Topics)
			}
		}
	}
}

func (g *group) noteCounts(topics []kmsg.DescribeShareGroupOffsetsResponseGroupTopic) {
	for _, t := range topics {
		for _, p := range t.Partitions {
			p.UnknownTags.Each(func(tag uint32, value []byte) {
				if c := new(share.Counts); tag == wire.CountsTag && json.Unmarshal(value, c) == nil {
					g.ensurePosition(t.Topic, p.Partition).Counts = c
				}
			})
		}
	}
}

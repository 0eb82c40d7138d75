package mq

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/share"
	"github.com/vivarium-go/vivarium/mq/internal/transport"
)

// ShareState is the saved progress of a share group, such as a Queue, in one partition.
type ShareState struct {
	// Start is the offset of the first unfinished record.
	Start int64
	// Detailed says that the other fields are known. Apache Kafka and earlier releases of ours tell and take only Start.
	Detailed bool
	// Every record below Next is finished, but for those of Unfinished, which ascend and are 20,000 at most.
	Next       int64
	Unfinished []ShareRecord
	// Recall is the offset from which on ids count for QueueConfig.DuplicateWindow; Next at most.
	Recall int64
}

// ShareRecord is a record that a share group has read and not finished.
type ShareRecord struct {
	Offset int64
	// Deliveries counts those that have ended.
	Deliveries int16
	// GivenUp is 0, or the broker's code for why the record is to become a dead letter.
	GivenUp uint8
	// DueMillis is the time before which it is not delivered, since 1970; 0 if it does not wait.
	DueMillis int64
	// KeyHash stands for the record's key under QueueConfig.OrderByKey; else it is 0.
	KeyHash uint64
}

// ShareStates returns a share group's progress in each partition in which it has begun. Details take Read on the topic.
// Errors: ErrVersion from brokers without share groups; ErrGroupAuthorizationFailed.
func (c *Client) ShareStates(ctx context.Context, group string) (map[TopicPartition]ShareState, error) {
	req := &kmsg.DescribeShareGroupOffsetsRequest{Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: group}}}
	req.UnknownTags.Set(share.StateTag, []byte{1})
	all := map[TopicPartition]ShareState{}
	k := &groupClient{c: c, group: group, class: transport.QuickClass}
	err := k.do(ctx, req, func(resp kmsg.Response) (err error) {
		for _, g := range resp.(*kmsg.DescribeShareGroupOffsetsResponse).Groups {
			err = cmp.Or(err, codeError(g.ErrorCode))
			for _, t := range g.Topics {
				for _, p := range t.Partitions {
					if err = cmp.Or(err, codeError(p.ErrorCode)); err == nil && p.StartOffset >= 0 {
						all[TopicPartition{t.Topic, p.Partition}], err = shareStateOf(p.StartOffset, stateTag(&p.UnknownTags))
					}
				}
			}
		}
		return err
	})
	if err != nil {
		return nil, &OpError{Op: "describe the offsets of", Subject: "share group " + group, Err: err}
	}
	return all, nil
}

func stateTag(tags *kmsg.Tags) (value []byte) {
	tags.Each(func(tag uint32, v []byte) {
		if tag == share.StateTag {
			value = v
		}
	})
	return value
}

func shareStateOf(start int64, tag []byte) (ShareState, error) {
	if tag == nil {
		return ShareState{Start: start}, nil
	}
	s, err := share.ParseState(tag)
	if err != nil {
		return ShareState{}, fmt.Errorf("%w: %w", ErrProtocol, err)
	}
	out := ShareState{Start: s.Start(), Detailed: true, Next: s.Next, Recall: s.Recall}
	for _, r := range s.Runs {
		for offset := r.First; offset <= r.Last; offset++ {
			out.Unfinished = append(out.Unfinished, ShareRecord{offset, r.Count, uint8(r.Fate), r.Due, r.Key})
		}
	}
	return out, nil
}

// SetShareStates replaces the progress of a share group without members in some partitions, and creates the group if
// it is missing. detailed is false if the brokers have taken no more than each Start.
// Errors: ErrNonEmptyGroup; ErrInvalidRequest for a state that contradicts itself; those of ShareStates.
func (c *Client) SetShareStates(ctx context.Context, group string, states map[TopicPartition]ShareState) (detailed bool, _ error) {
	k := &groupClient{c: c, group: group, class: transport.QuickClass}
	detailed = true
	for _, tp := range slices.SortedFunc(maps.Keys(states), compareTopicPartitions) { // all together may not fit into a request
		s := states[tp]
		part := kmsg.AlterShareGroupOffsetsRequestTopicPartition{Partition: tp.Partition, StartOffset: s.Start}
		if s.Detailed {
			part.UnknownTags.Set(share.StateTag, s.encode())
		}
		req := &kmsg.AlterShareGroupOffsetsRequest{GroupID: group, Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{{
			Topic: tp.Topic, Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{part},
		}}}
		err := k.do(ctx, req, func(resp kmsg.Response) error {
			r := resp.(*kmsg.AlterShareGroupOffsetsResponse)
			err := codeError(r.ErrorCode)
			for _, t := range r.Topics {
				for _, p := range t.Partitions {
					if err = cmp.Or(err, codeError(p.ErrorCode)); err == nil && stateTag(&p.UnknownTags) == nil {
						detailed = false
					}
				}
			}
			return err
		})
		if err != nil {
			return false, &OpError{Op: "set the offsets of", Subject: fmt.Sprintf("share group %s in %s", group, tp), Err: err}
		}
	}
	return detailed, nil
}

func (s *ShareState) encode() []byte {
	state := share.State{Next: s.Next, Recall: s.Recall}
	for _, r := range s.Unfinished {
		state.Runs = append(state.Runs, share.Run{First: r.Offset, Last: r.Offset, Fate: share.Fate(r.GivenUp), Count: r.Deliveries, Due: r.DueMillis, Key: r.KeyHash})
	}
	return state.Encode()
}

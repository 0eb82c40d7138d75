package queuehost

import (
	"context"
	"encoding/json"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// Before a broker deletes a topic's records, or forgets the message ids by which it detects duplicates, it must know
// who still needs them: a group that has yet to read the records, or a delayed message that may repeat an id. The
// leaders of three internal topics know that. queryCluster sends them a share.NeedsQuery, and QueryNeeds responds:
//
//	internal topic       knows                                  for the topics in
//	__consumer_offsets   the offsets of consumer groups         NeedsQuery.Positions
//	__share_group_state  the progress of share groups           NeedsQuery.Positions
//	__delayed_messages   when the waiting messages were sent    NeedsQuery.Delays
//	                     which of some ids those messages have  NeedsQuery.IDs
//
// Each response lists the internal partitions that its broker has looked at (Needs.Covered). A partition that nobody
// lists may hold a group that needs everything. So callers delete only if allResponded.

// queryCluster asks the leaders of the internal topics that a query concerns. Those that do not respond leave it
// incomplete.
func (s *Service) queryCluster(ctx context.Context, img *metadata.Image, q *share.NeedsQuery) *share.Needs {
	leaders := map[int32]bool{}
	forPositions, forDelays := len(q.Positions) > 0, len(q.Delays) > 0 || q.IDs != nil
	for name, isAsked := range map[string]bool{topicname.Offsets: forPositions, topicname.ShareState: forPositions, delay.Topic: forDelays} {
		if t := img.Topics.Get(name); t != nil && isAsked {
			for i := range t.Partitions {
				leaders[img.Leader(&t.Partitions[i])] = true
			}
		}
	}

	delete(leaders, zklayout.NoLeader)
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	text, _ := json.Marshal(q) // lists of strings always encode
	responses := make(chan *share.Needs, len(leaders))
	var asking sync.WaitGroup
	defer asking.Wait()
	for broker := range leaders {
		asking.Go(func() {
			if broker == s.cfg.Self {
				responses <- s.QueryNeeds(q)
			} else {
				responses <- s.queryBroker(ctx, broker, text)
			}
		})
	}

	all := share.NewNeeds()
	for range leaders {
		all.Add(<-responses)
	}
	return all
}

// queryBroker sends an encoded query, as a tagged field of an otherwise empty request. After a failure it returns Needs
// that cover no partition.
func (s *Service) queryBroker(ctx context.Context, broker int32, query []byte) *share.Needs {
	req := kmsg.NewPtrWriteShareGroupStateRequest()
	n := new(share.Needs)
	req.UnknownTags.Set(wire.NeedsQueryTag, query)
	resp, err := s.cfg.Cluster.Ask(ctx, broker, req)
	if err != nil || json.Unmarshal(wire.Tagged(&resp.(*kmsg.WriteShareGroupStateResponse).UnknownTags, wire.NeedsQueryTag), n) != nil {
		return new(share.Needs)
	}
	return n
}

// allResponded reports whether every partition of some internal topics has responded.
func allResponded(img *metadata.Image, n *share.Needs, topics ...string) bool {
	for _, name := range topics {
		if _, count, _ := img.Topic(name); len(n.Covered[name]) < count {
			return false
		}
	}
	return true
}

// QueryNeeds implements backend.ShareStates. It responds for the partitions that this broker leads. Parts 1 and 4 are
// the questions of the table above. Part 3 extends part 1, and part 2 is a separate question in the same message type.
func (s *Service) QueryNeeds(q *share.NeedsQuery) *share.Needs {
	img := s.cfg.Cluster.Image()
	n := share.NewNeeds()

	// 1. Positions: which offsets of these topics do groups need? n.Keep collects the lowest of each partition.
	names := map[zklayout.ID]string{}
	partitions := map[string]int32{}
	for _, name := range q.Positions {
		if t := img.Topics.Get(name); t != nil {
			names[t.ID] = name
			partitions[name] = int32(len(t.Partitions))
		}
	}
	if len(q.Positions) > 0 {
		if q.Letters && q.Progress != nil && names[q.Progress.Topic] != "" {
			n.Marks = s.cfg.Cluster.LetterMarks(names[q.Progress.Topic], *q.Progress)
		}
		n.Covered[topicname.Offsets] = s.cfg.Cluster.Positions(partitions, string(q.Except), func(group, topic string, index int32, offset int64) {
			holdsMarks := slices.ContainsFunc(n.Marks, func(m share.LetterMarks) bool { return group == string(m.Queue)+share.RedriveSuffix })
			if !holdsMarks {
				n.Keep(group, topic, index, offset)
			}
		})
		s.addStoreNeeds(names, q, n)
	}

	// 2. Gaps: which offsets are missing from the middle of this log? Only a leader reports any (thinning.go).
	if q.Gaps != nil {
		if log := s.cfg.Logs.Replica(q.Gaps.Topic, q.Gaps.Index); log != nil {
			n.Gaps = log.Gaps()
		}
	}

	// 3. Except: does any group but this one use the topics? Part 1 has found the other groups that have offsets. Add
	// those whose configuration names the topics. Every broker looks, since a group's coordinator sees a change first.
	if len(q.Except) > 0 {
		s.addConfigNeeds(img, q, n)
	}

	// 4. Delays: when were the delayed messages sent that wait to enter these topics? Or which ids do they have?
	_, count, _ := img.Topic(delay.Topic)
	if len(q.Delays) > 0 {
		for index := range int32(count) {
			s.addDelayNeeds(index, q.Delays, n)
		}
	} else if q.IDs != nil {
		s.addWaitingIDs(img, q.IDs, n)
	}
	return n
}

// addStoreNeeds adds the offsets that share groups need in the named topics, from the stores that this broker leads.
func (s *Service) addStoreNeeds(names map[zklayout.ID]string, q *share.NeedsQuery, n *share.Needs) {
	img := s.cfg.Cluster.Image()
	selected := func(group string, part share.Part) bool {
		topic := names[part.Topic]
		return topic != "" && !q.Excepts(group) && !share.HoldsNothing(img.GroupConfig(group), topic)
	}
	for _, shard := range s.Stores.Shards() {
		code := shard.Do(func(store *sharepartition.Store, _ int64) {
			if q.Progress != nil { // the query wants detail on one partition: all that each group has not finished
				n.Groups = append(n.Groups, store.GroupNeeds(*q.Progress, q.Records)...)
			} else if len(names) > 0 { // report only the lowest offset that is needed of each partition
				store.EachNeed(selected, func(group string, part share.Part, offset int64) {
					n.Keep(group, names[part.Topic], part.Index, offset)
				})
			}
		})
		if code == kerr.None {
			n.Covered[topicname.ShareState] = append(n.Covered[topicname.ShareState], shard.Partition())
		}
	}
}

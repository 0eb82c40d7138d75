package grouphost

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// This file has the coordinator's part of queue management. It describes queues, checks whether one can be deleted, and
// records which dead letters were redriven (sent back to the queue) or dropped. That record is kept as the committed
// offsets of a consumer group, whose name is the queue's with share.RedriveSuffix.

// storeWait bounds how long a description of queues waits for the stores of undeclared ones.
const storeWait = 500 * time.Millisecond

// readersWait bounds how long it waits for other coordinators to say which topics their groups read.
const readersWait = 250 * time.Millisecond

// Manage implements backend.QueueAdmin. It does the coordinator's part, and leaves the leader's to package queuehost.
func (g *Host) Manage(ctx context.Context, r *queueadmin.Request, rights backend.Rights) []queueadmin.Result {
	q := &r.Queues[0]
	outcome := func(err *queueadmin.Error) []queueadmin.Result {
		return []queueadmin.Result{{Name: q.Name, Error: err}}
	}
	switch r.Op {
	case queueadmin.Describe:
		return g.describeQueues(ctx, r.Queues)
	case queueadmin.MarkLetters:
		return []queueadmin.Result{{Name: q.Name, Error: g.commitRedriven(ctx, q), RedrivenBytesMax: share.RedrivenBytesMax}}
	case queueadmin.Delete:
		return outcome(g.deleteQueue(ctx, string(q.Name)))
	case queueadmin.Create:
		return outcome(g.createQueue(ctx, q))
	case queueadmin.DeleteOrphan:
		return outcome(g.deleteOrphan(ctx, q))
	case queueadmin.Users:
		if err := g.checkDeletable(q); err != nil {
			return outcome(err)
		}
	}
	results := g.cfg.Queues.Manage(ctx, r, rights)
	for i := 0; r.Op == queueadmin.CountDelayed && i < len(results); i++ {
		results[i].Redriven, _ = g.redriven(&r.Queues[i])
	}
	return results
}

// hasGroups reports whether any group can exist.
func hasGroups(img *metadata.Image) bool { return img.Topics.Get(topicname.Offsets) != nil }

func (g *Host) describeQueues(ctx context.Context, queues []queueadmin.Queue) (results []queueadmin.Result) {
	img := g.cfg.Image()
	unread := g.unreadTopics(ctx, img, queues)

	ctx, cancel := context.WithTimeout(ctx, storeWait)
	defer cancel()
	if queues[0].Name == "" { // an empty name asks for all queues
		var listing queueadmin.Result
		queues, listing = g.listQueues(img, unread)
		results = append(results, listing)
	}
	for i := range queues {
		name := string(queues[i].Name)
		members, code := g.DescribeShare(name)
		if code == kerr.None || code == kerr.GroupIDNotFound || !hasGroups(img) {
			r := g.describeQueue(ctx, img, &queues[i], members.Members)
			r.Definition.Exists = r.Definition.Exists || code == kerr.None
			if _, found := slices.BinarySearch(unread, name); found && len(r.Definition.Topics) == 0 {
				r.Definition.Topics = slices.Sorted(slices.Values(levelTopics(img, name)))
				r.Definition.Exists = true
				r.Definition.OnlyTopic = true
			}
			results = append(results, r)
		}
	}
	return results
}

// unreadTopics returns the requested queues that are known only by their topics, sorted.
func (g *Host) unreadTopics(ctx context.Context, img *metadata.Image, queues []queueadmin.Queue) []string {
	var names []string
	for _, q := range queues {
		if q.OrTopic && q.Name == "" {
			names = slices.Collect(img.Topics.Keys())
		} else if q.OrTopic {
			names = append(names, string(q.Name))
		}
	}

	ctx, cancel := context.WithTimeout(ctx, readersWait)
	defer cancel()
	names = g.cfg.Queues.UnreadTopics(ctx, img, names)
	slices.Sort(names)
	return names
}

// levelTopics returns a topic of priority 0, and those of its higher priorities that exist.
func levelTopics(img *metadata.Image, base string) (topics []string) {
	for level := range share.PrioritiesMax {
		if topic := share.LevelTopic(base, level); level == 0 || img.Topics.Get(topic) != nil {
			topics = append(topics, topic)
		}
	}
	return topics
}

// listQueues returns the share groups of this coordinator, all declared queues and some more, and a result that says
// which partitions of topicname.Offsets that covers.
func (g *Host) listQueues(img *metadata.Image, more []string) (queues []queueadmin.Queue, listing queueadmin.Result) {
	_, size, _ := img.Topic(topicname.Offsets)
	listing.Sizes = map[string]int32{topicname.Offsets: int32(size)}
	names := slices.DeleteFunc(img.ConfiguredGroups(), func(name string) bool { return img.GroupConfig(name)[share.KeyTopics] == "" })
	for _, s := range g.Shards() {
		var all []consumergroup.Listed
		if s.Do(func(groups *consumergroup.Groups, _ int64) { all = groups.List() }) == kerr.None {
			listing.Parts = append(listing.Parts, queueadmin.Part{Place: queueadmin.Place{Topic: topicname.Offsets, Index: s.Partition()}})
		}
		for _, l := range all {
			if l.Type == "share" {
				names = append(names, l.Group)
			}
		}
	}
	names = append(names, more...)
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		queues = append(queues, queueadmin.Queue{Name: queueadmin.Name(name)})
	}
	return queues, listing
}

// describeQueue finds a queue's topics in its declaration and its members' subscriptions. Without a declaration, the
// topics in which it has progress count too.
func (g *Host) describeQueue(ctx context.Context, img *metadata.Image, q *queueadmin.Queue, members []consumergroup.MemberDescription) queueadmin.Result {
	name := string(q.Name)
	set := g.cfg.Broker.ShareSettings(img, name)
	declared := img.GroupConfig(name)[share.KeyTopics]
	d := &queueadmin.Definition{Exists: declared != "", DeadLetters: cmp.Or(set.DeadLetters, q.DeadLetters), Paused: set.Paused}
	d.CoordinatorLimits = g.cfg.Queues.LimitsOf(name)
	r := queueadmin.Result{Name: q.Name, Definition: d}
	readers := map[string]int{}
	for _, base := range slices.AppendSeq(slices.Clone(q.Topics), share.Sources(declared)) {
		for _, topic := range levelTopics(img, base) {
			readers[topic] = 0
		}
	}
	if declared == "" && img.Topics.Get(topicname.ShareState) != nil {
		a := g.cfg.Queues.Call(ctx, &share.Call{Op: share.List, Group: name})
		r.Error = queueadmin.Refusal(a.Code, "the queue's progress cannot be read")
		for _, p := range a.Progress {
			if t := img.TopicByID(p.Topic); t != nil {
				readers[t.Name] = 0
				d.Exists = true
			}
		}
	}

	for i := range members { // a receiver is one member for each priority
		for _, topic := range members[i].Topics {
			readers[topic]++
		}
	}
	d.Topics = slices.Sorted(maps.Keys(readers))
	bases, _ := d.Bases()
	for _, topic := range bases {
		d.Receivers += readers[topic]
	}
	d.Receivers = min(d.Receivers, len(members))
	return r
}

// redriven returns which dead letters a queue has dealt with, or nil unless this broker coordinates the group whose
// committed offsets record them.
func (g *Host) redriven(q *queueadmin.Queue) (map[int32]queueadmin.Position, kerr.Code) {
	offsets, code := g.Fetch(string(q.Name)+share.RedriveSuffix, nil, false)
	if code != kerr.None && code != kerr.InvalidGroupID && hasGroups(g.cfg.Image()) { // the name may be too long for the suffix
		return nil, code
	}
	positions := map[int32]queueadmin.Position{}
	for _, o := range offsets {
		if o.Topic == q.DeadLetters {
			positions[o.Partition] = queueadmin.Position{Offset: o.Offset.Offset, Metadata: o.Metadata}
		}
	}
	return positions, kerr.None
}

// commitRedriven adds the dead letters that a request lists to those that the queue has already dealt with. It holds
// the group's lock, so that concurrent requests do not overwrite each other.
func (g *Host) commitRedriven(ctx context.Context, q *queueadmin.Queue) *queueadmin.Error {
	name := string(q.Name) + share.RedriveSuffix
	lock := g.groupLocks[classicgroup.PartitionFor(name, int32(len(g.groupLocks)))]
	select {
	case lock <- struct{}{}:
		defer func() { <-lock }()
	case <-ctx.Done():
		return queueadmin.Refusal(kerr.CoordinatorNotAvailable, "the coordinator is busy")
	}

	topicID := g.cfg.Image().OffsetTopicID(q.DeadLetters)
	stored, code := g.redriven(q)
	if code != kerr.None {
		return queueadmin.Refusal(code, "reading the offsets of group %s", name)
	}
	commit := classicgroup.Commit{Group: name, Generation: -1, Retention: share.RedrivenKeptMillis}
	for index, at := range q.Redriven {
		done, err := share.ParseRedriven(stored[index].Offset, stored[index].Metadata)
		more, errMore := share.ParseRedriven(at.Offset, at.Metadata)
		if err := cmp.Or(err, errMore); err != nil || len(at.Metadata) > share.RedrivenBytesMax {
			return queueadmin.Refusal(kerr.InvalidRequest, "the progress in partition %d is malformed or too long (%v)", index, err)
		}
		done.Join(&more)
		o := classicgroup.Offset{LeaderEpoch: -1, TopicID: topicID, ByName: true}
		if o.Offset, o.Metadata = done.Encode(); len(o.Metadata) > share.RedrivenBytesMax {
			return queueadmin.Refusal(kerr.OffsetMetadataTooLarge, "the progress in partition %d", index)
		}
		if g.cfg.Image().Partition(q.DeadLetters, index) == nil {
			return queueadmin.Refusal(kerr.UnknownTopicOrPartition, "partition %d of %s", index, q.DeadLetters)
		}
		commit.Offsets = append(commit.Offsets, classicgroup.OffsetCommit{TopicPartition: classicgroup.TopicPartition{Topic: q.DeadLetters, Partition: index}, Offset: o})
	}
	code = g.await(ctx, name, func(groups *consumergroup.Groups, now int64, token fsm.Token) { groups.Commit(now, token, commit) })
	return queueadmin.Refusal(code, "committing the offsets of group %s", name)
}

// checkDeletable returns why a queue cannot be deleted, or nil. It checks only if the request prepares a deletion.
func (g *Host) checkDeletable(q *queueadmin.Queue) *queueadmin.Error {
	if !q.Deleting {
		return nil
	}
	name := string(q.Name)
	d, code := g.DescribeShare(name)
	if len(d.Members) > 0 {
		return queueadmin.Refusal(kerr.NonEmptyGroup, "the queue has receivers")
	}
	if code != kerr.GroupIDNotFound {
		return queueadmin.Refusal(code, "looking for receivers")
	}
	other, code := g.DescribeAsClassic(name)
	if code == kerr.None && !strings.EqualFold(other.State.String(), "Dead") {
		code = kerr.GroupIDNotFound
	}
	return queueadmin.Refusal(code, "the name is not that of a queue")
}

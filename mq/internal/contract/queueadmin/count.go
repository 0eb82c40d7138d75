package queueadmin

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A caller counts a queue's messages in two steps. The queue's coordinator describes which topics the queue has. Then
// the leaders of those topics count their partitions, and the caller adds up the results.

// Info is a queue with its counts. If Error is set, the counts are incomplete.
type Info struct {
	Name string
	Definition
	Counts
	Error *Error
}

func (info *Info) addParts(r *Result) {
	for i := range r.Parts {
		info.add(&r.Parts[i].Counts)
	}
}

// Bases returns the queue's topics of priority 0, and the number of its priorities. The topic of a higher priority is
// named after its base topic, and SplitLevel parses such a name. If the queue lacks that base, the name is a
// coincidence, and the topic is a base itself.
func (d *Definition) Bases() (bases []string, priorities int) {
	for _, topic := range d.Topics {
		if base, level := share.SplitLevel(topic); level == 0 || !slices.Contains(d.Topics, base) {
			bases = append(bases, topic)
			priorities = max(priorities, 1)
		} else {
			priorities = max(priorities, level+1)
		}
	}
	return bases, priorities
}

// Count counts the messages of some queues, or of all if none is given, and returns them sorted by name. If the
// list of all queues is incomplete, it returns the queues that it has found together with an error.
func (c *Cluster) Count(ctx context.Context, asked ...Queue) (infos []*Info, err error) {
	asked = slices.Clone(asked)
	if len(asked) == 1 && len(c.Brokers) == 1 {
		asked[0].WithCounts = true // the only broker may count at once, which spares three requests
	}
	if len(asked) == 0 {
		asked = []Queue{{Name: allQueues}}
	}
	for i := range asked {
		// A queue that nobody has received from yet is known only as a topic of the same name.
		asked[i].OrTopic = len(asked[i].Topics) == 0
	}
	described, err := c.Do(ctx, Describe, asked...)
	if err != nil {
		return nil, err
	}

	// queues[i] is the request to the leaders for toCount[i]. A queue needs none if it is counted already, or has no
	// description.
	var queues []Queue
	var toCount []*Info
	for _, name := range slices.Sorted(maps.Keys(described)) {
		r := described[name]
		if name == allQueues { // no queue: this entry carries the error of the listing
			continue
		}
		info := &Info{Name: string(name), Error: r.Error}
		infos = append(infos, info)
		if r.Definition != nil && r.Definition.Counted { // the broker has heeded WithCounts
			info.Definition = *r.Definition
			info.addParts(r)
			continue
		}
		if r.Error != nil || r.Definition == nil {
			continue
		}
		info.Definition = *r.Definition
		queues = append(queues, Queue{Name: name, Topics: info.Topics, DeadLetters: info.DeadLetters, Assumed: info.assumedFilter(asked)})
		toCount = append(toCount, info)
	}

	if err := c.countAtLeaders(ctx, queues, toCount, CountDelayed, CountMessages, CountDead); err != nil {
		return nil, err
	}
	if all := described[allQueues]; all != nil && all.Error != nil {
		return infos, all.Error
	}
	return infos, nil
}

// CountLetters counts only dead letters, of groups that need not be queues. Each Queue has a Name of its own, and
// DeadLetters. The result has the same order.
func (c *Cluster) CountLetters(ctx context.Context, groups []Queue) (infos []*Info, _ error) {
	for _, g := range groups {
		infos = append(infos, &Info{Name: string(g.Name), DeadLetters: g.DeadLetters})
	}
	if err := c.countAtLeaders(ctx, groups, infos, CountDelayed, CountDead); err != nil {
		return nil, err
	}
	return infos, nil
}

// QueuesOf returns the queues that read a topic, of those that the caller may describe. It fails if the list may be
// incomplete.
func (c *Cluster) QueuesOf(ctx context.Context, topic string) (names []string, _ error) {
	described, err := c.Do(ctx, Describe, Queue{Name: allQueues})
	if err != nil {
		return nil, err
	}
	for name, r := range described {
		if r.Error != nil && r.Error.Code != kerr.TopicAuthorizationFailed {
			return nil, r.Error
		}
		if r.Definition != nil && slices.Contains(r.Definition.Topics, topic) {
			names = append(names, string(name))
		}
	}
	slices.Sort(names)
	return names, nil
}

// assumedFilter returns the filter by which the leaders count a queue that is undeclared, and so has no stored filter.
func (info *Info) assumedFilter(asked []Queue) *share.Filter {
	if info.OnlyTopic { // a sender has created the topic, and no group reads it
		return new(share.Filter) // selects everything
	}
	if i := slices.IndexFunc(asked, func(q Queue) bool { return q.Name == Name(info.Name) }); i >= 0 {
		return asked[i].Assumed // the filter that the caller will declare
	}
	return nil
}

// countAtLeaders adds the counts of each queue to the Info of the same index. A message moves from the delayed ones to
// the queue, and from there to the dead letters. The three requests go in that order, so that none is missed.
//
// CountDead must leave out the dead letters that were resent or dropped. The response to CountDelayed names them
// (Redriven). Queue.Redriven stays nil, and CountDead skips the queue, if it has no dead-letter topic or that
// information is missing.
func (c *Cluster) countAtLeaders(ctx context.Context, queues []Queue, infos []*Info, ops ...Op) error {
	withMarks := slices.Clone(queues)
	for _, op := range ops {
		countable := queues
		if op == CountDead {
			countable = slices.DeleteFunc(withMarks, func(q Queue) bool { return q.Redriven == nil })
		}
		results, err := c.Do(ctx, op, countable...)
		if err != nil {
			return err
		}
		for i, info := range infos {
			r := results[queues[i].Name]
			if r == nil {
				continue
			}
			info.addParts(r)
			info.Error = cmp.Or(info.Error, r.Error)
			if op == CountDelayed && info.DeadLetters != "" {
				withMarks[i].Redriven = r.Redriven
				if r.Redriven == nil {
					info.Error = cmp.Or(info.Error, c.incompleteError(kerr.CoordinatorNotAvailable, "no broker knows which dead letters were redriven or dropped"))
				}
			}
		}
	}
	return nil
}

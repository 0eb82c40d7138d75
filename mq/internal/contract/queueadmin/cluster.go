package queueadmin

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// This file is the caller's side of queue management. No broker has all of a queue's state, so Cluster sends each
// request to every broker, merges the partial results, and reports the partitions for which none has responded.

// Message returns the request that carries r.
func (r *Request) Message() kmsg.Request {
	req := new(kmsg.DescribeShareGroupOffsetsRequest)
	req.UnknownTags.Set(wire.QueueAdminTag, JSON(r))
	return req
}

// Results reads the response to Message. Its error is an *Error, with kerr.UnsupportedVersion if a broker does not
// know the protocol.
func Results(resp kmsg.Response) ([]Result, error) {
	b := wire.Tagged(&resp.(*kmsg.DescribeShareGroupOffsetsResponse).UnknownTags, wire.QueueAdminTag)
	var r Response
	if b == nil {
		r.Error = Refusal(kerr.UnsupportedVersion, "a broker cannot manage queues")
	} else if err := json.Unmarshal(b, &r); err != nil {
		r.Error = Refusal(kerr.UnknownServerError, "the response is malformed: %v", err)
	}
	if r.Error != nil {
		return nil, r.Error
	}
	return r.Results, nil
}

// Cluster makes one attempt at an operation. Once a broker has failed, later requests skip it. It is not safe for
// concurrent use.
type Cluster struct {
	Brokers []int32
	// Send sends a request to a broker, without retries. It is called concurrently for different brokers.
	Send func(ctx context.Context, broker int32, req kmsg.Request) (kmsg.Response, error)

	failure error // why the first broker was left out
}

// Do sends an operation to every broker, and merges the results by queue. It fails if a broker refuses the request as
// a whole. A result that lacks a partition has a retriable Error.
func (c *Cluster) Do(ctx context.Context, op Op, queues ...Queue) (map[Name]*Result, error) {
	merged := map[Name]*Result{}
	for some := range slices.Chunk(queues, queuesMax/4) {
		results, err := c.broadcast(ctx, &Request{op, some})
		if err != nil {
			return nil, err
		}
		for i := range results {
			if r := &results[i]; merged[r.Name] == nil {
				merged[r.Name] = r
			} else {
				merged[r.Name].merge(r)
			}
		}
	}

	for _, q := range queues {
		if merged[q.Name] == nil {
			merged[q.Name] = &Result{Name: q.Name, Error: c.incompleteError(kerr.CoordinatorNotAvailable, "no broker has answered for the queue")}
		}
	}

	for _, r := range merged {
		c.finish(r)
	}
	return merged, nil
}

// broadcast sends a request to all brokers. It waits for half of ctx's remaining time, so that a hanging broker leaves
// time for later requests.
func (c *Cluster) broadcast(ctx context.Context, r *Request) ([]Result, error) {
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, max(time.Until(deadline)/2, time.Millisecond))
		defer cancel()
	}

	results := make([][]Result, len(c.Brokers))
	errs := make([]error, len(c.Brokers))
	var wg sync.WaitGroup
	for i, id := range c.Brokers {
		wg.Go(func() {
			var resp kmsg.Response
			if resp, errs[i] = c.Send(ctx, id, r.Message()); errs[i] == nil {
				results[i], errs[i] = Results(resp)
			}
		})
	}
	wg.Wait()
	var answering []int32
	for i, err := range errs {
		if _, refused := errors.AsType[*Error](err); refused {
			return nil, err
		} else if err == nil {
			answering = append(answering, c.Brokers[i])
		} else if c.failure == nil {
			c.failure = fmt.Errorf("broker %d: %w", c.Brokers[i], err)
		}
	}
	c.Brokers = answering
	return slices.Concat(results...), nil
}

// incompleteError returns the error for an incomplete result. It names the first broker that has failed, if any has.
func (c *Cluster) incompleteError(code kerr.Code, text string) *Error {
	if c.failure != nil {
		text += " (" + c.failure.Error() + ")"
	}
	return &Error{code, text}
}

func (r *Result) merge(other *Result) {
	r.Error = cmp.Or(r.Error, other.Error)
	r.Definition = cmp.Or(r.Definition, other.Definition)
	r.Parts = append(r.Parts, other.Parts...)
	if r.Redriven == nil {
		r.Redriven = other.Redriven
	}
	if r.Sizes == nil {
		r.Sizes = other.Sizes
	}
	for topic, size := range other.Sizes {
		r.Sizes[topic] = max(r.Sizes[topic], size)
	}
}

// finish sorts a result's parts, joins those that two brokers claim, and notes the first that is missing.
func (c *Cluster) finish(r *Result) {
	// The last part of a partition wins. Sorting by epoch keeps a deposed leader from winning.
	slices.SortStableFunc(r.Parts, func(a, b Part) int { return cmp.Compare(a.Epoch, b.Epoch) })
	parts := map[Place]Part{}
	for _, p := range r.Parts {
		p.Changed += parts[p.Place].Changed
		parts[p.Place] = p
	}

	r.Parts = r.Parts[:0]
	for _, topic := range slices.Sorted(maps.Keys(r.Sizes)) {
		for index := range r.Sizes[topic] {
			p, ok := parts[Place{topic, index}]
			if ok {
				r.Parts = append(r.Parts, p)
			}
			if (!ok || p.Unfinished) && r.Error == nil {
				r.Error = c.incompleteError(kerr.LeaderNotAvailable, fmt.Sprintf("no leader has done its part in partition %d of %s", index, topic))
			}
		}
	}
}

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

// Bases returns the queue's topics of priority 0, and the number of priorities that have a topic.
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

// Count counts the messages of some queues, or of all if none is given, and returns them sorted by name. With an
// error about the list of all queues it returns those that it has found.
func (c *Cluster) Count(ctx context.Context, asked ...Queue) (infos []*Info, err error) {
	asked = slices.Clone(asked)
	if len(asked) == 1 && len(c.Brokers) == 1 {
		asked[0].WithCounts = true
	}
	if len(asked) == 0 {
		asked = []Queue{{}}
	}
	for i := range asked {
		asked[i].OrTopic = len(asked[i].Topics) == 0
	}
	described, err := c.Do(ctx, Describe, asked...)
	if err != nil {
		return nil, err
	}

	var queues []Queue
	var counted []*Info
	for _, name := range slices.Sorted(maps.Keys(described)) {
		r := described[name]
		if name == "" {
			continue
		}
		info := &Info{Name: string(name), Error: r.Error}
		infos = append(infos, info)
		if r.Definition != nil && r.Definition.Counted {
			info.Definition = *r.Definition
			info.addParts(r)
			continue
		}
		if r.Error != nil || r.Definition == nil {
			continue
		}
		info.Definition = *r.Definition
		q := Queue{Name: name, Topics: info.Topics, DeadLetters: info.DeadLetters}
		if i := slices.IndexFunc(asked, func(q Queue) bool { return q.Name == name }); i >= 0 {
			q.Assumed = asked[i].Assumed
		}
		if info.OnlyTopic {
			q.Assumed = new(share.Filter)
		}
		queues = append(queues, q)
		counted = append(counted, info)
	}

	if err := c.count(ctx, queues, counted); err != nil {
		return nil, err
	}
	if all := described[""]; all != nil && all.Error != nil {
		return infos, all.Error
	}
	return infos, nil
}

// count adds the counts of each queue to the Info of the same index. It counts in the order in which messages move, so
// that none is missed. The first operation also tells which dead letters were resent or dropped (Redriven), and the
// last needs that to leave them out.
func (c *Cluster) count(ctx context.Context, queues []Queue, infos []*Info) error {
	for _, op := range []Op{CountDelayed, CountMessages, CountDead} {
		results, err := c.Do(ctx, op, slices.DeleteFunc(slices.Clone(queues), func(q Queue) bool { return op == CountDead && q.Redriven == nil })...)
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
				queues[i].Redriven = r.Redriven
				if r.Redriven == nil {
					info.Error = cmp.Or(info.Error, c.incompleteError(kerr.CoordinatorNotAvailable, "no broker knows which dead letters were dealt with"))
				}
			}
		}
	}
	return nil
}

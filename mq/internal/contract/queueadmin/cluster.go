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

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// This file is the caller's side of queue management. No broker has all of a queue's state, so Cluster sends each
// request to every broker, merges the partial results, and reports the partitions for which none has responded.
//
// A Part is the result in one partition, from its leader. Result.Sizes has each topic's number of partitions, and so
// tells which parts to expect.

// Message returns the Kafka request that carries r: an empty DescribeShareGroupOffsets, with r in a tagged field.
func (r *Request) Message() kmsg.Request {
	req := new(kmsg.DescribeShareGroupOffsetsRequest)
	req.UnknownTags.Set(wire.QueueAdminTag, JSON(r.onWire()))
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
	for _, some := range chunks(queues) {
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
			merged[q.Name] = &Result{Name: q.Name, Error: c.incompleteError(kerr.CoordinatorNotAvailable, "no broker has responded for the queue")}
		}
	}

	for _, r := range merged {
		c.finish(r)
	}
	return merged, nil
}

// chunks splits queues into requests that are well below a broker's limits. A queue with large marks goes alone.
func chunks(queues []Queue) (all [][]Queue) {
	const chunkBytesMax = requestBytesMax / 4
	bytes := 0 // of the marks in the last chunk
	for _, q := range queues {
		size := 0
		for _, marks := range q.Redriven {
			size += len(marks.Metadata)
		}
		if len(all) == 0 || len(all[len(all)-1]) == queuesMax/4 || bytes+size > chunkBytesMax {
			all = append(all, nil)
			bytes = 0
		}
		all[len(all)-1] = append(all[len(all)-1], q)
		bytes += size
	}
	return all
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
			results[i], errs[i] = c.ask(ctx, id, r)
		})
	}
	wg.Wait()

	var responding []int32
	for i, err := range errs {
		if _, refused := errors.AsType[*Error](err); refused {
			return nil, err
		}
		if err != nil {
			c.failure = cmp.Or(c.failure, fmt.Errorf("broker %d: %w", c.Brokers[i], err))
			continue
		}
		responding = append(responding, c.Brokers[i])
	}
	c.Brokers = responding
	return slices.Concat(results...), nil
}

func (c *Cluster) ask(ctx context.Context, broker int32, r *Request) ([]Result, error) {
	resp, err := c.Send(ctx, broker, r.Message())
	if err != nil {
		return nil, err
	}
	return Results(resp)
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
		p.Changed += parts[p.Place].Changed // the messages that a deposed leader has changed count too
		parts[p.Place] = p
	}

	r.Parts = r.Parts[:0]
	for _, topic := range slices.Sorted(maps.Keys(r.Sizes)) {
		for index := range r.Sizes[topic] {
			p, ok := parts[Place{topic, index}]
			if ok {
				r.Parts = append(r.Parts, p)
			}
			missing := !ok || p.Unfinished
			if missing && r.Error == nil {
				r.Error = c.incompleteError(kerr.LeaderNotAvailable, fmt.Sprintf("no leader has done its part in partition %d of %s", index, topic))
			}
		}
	}
}

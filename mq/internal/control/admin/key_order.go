package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/release"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/control/peer"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A queue orders the jobs of a key within their partition. More partitions move most keys, so a key's next job could
// overtake one that waits. Delayed jobs do not count, since they get their partition when they are due.
//
// If a queue's settings have the order, any unfinished job is in danger. If only senders ask for it, the order is a
// mark on each job, and the leaders search the unfinished jobs for one. Every queue's topic needs that search, and a
// long backlog outlasts a request. So the request is refused, and the next one continues the search.

const (
	// keyOrderWaitMax bounds the check of one request, and keyOrderRetryPause follows a failure within it.
	keyOrderWaitMax    = 4 * time.Second
	keyOrderRetryPause = 200 * time.Millisecond
	// markSearchKept is how long an incomplete search waits for the next request.
	markSearchKept = 10 * time.Minute
)

var errLongBacklog = errors.New("its backlog is long")

// checkKeyOrder refuses more partitions for a topic on which a queue has unfinished jobs that are ordered by key, or
// may have some.
func (a *Admin) checkKeyOrder(ctx context.Context, topic string, id zklayout.ID) backend.Outcome {
	ordered, others := a.possibleReaders(a.Image(), topic)
	if len(ordered)+len(others) == 0 {
		return backend.Outcome{}
	}
	cluster, done := peer.QueueAdmin(ctx, a.dialer, a.Image)
	defer done()
	ctx, cancel := context.WithTimeout(ctx, keyOrderWaitMax)
	defer cancel()
	jobs := topicJobs{cluster: cluster, image: a.Image, topic: topic, search: a.takeMarkSearch(id)}

	for i, q := range slices.Concat(ordered, others) {
		look := jobs.anyMarked
		if i < len(ordered) {
			look = jobs.anyUnfinished
		}
		found, err := jobs.withRetries(ctx, q, look)
		if err != nil {
			a.keepMarkSearch(id, jobs.search)
			const text = "the search of queue %.300s for jobs with OrderByKey is incomplete (%v); try again, which continues it"
			return backend.Outcome{Code: kerr.LeaderNotAvailable, Text: fmt.Sprintf(text, q.Name, err)}
		}
		if found {
			return overtaking(q)
		}
	}
	return backend.Outcome{}
}

// markSearch is the progress of the search for marks in one topic.
type markSearch struct {
	searched map[queuePartition]searchedTo
	keptAt   time.Time
}

type queuePartition struct {
	queue queueadmin.Name
	index int32
}

// searchedTo says that no unfinished job below an offset has a mark. It holds only in that leader epoch, since another
// leader may have other records there, or older progress.
type searchedTo struct {
	offset int64
	epoch  int32
}

// takeMarkSearch returns a topic's incomplete search, which the caller then owns, or else a new one.
func (a *Admin) takeMarkSearch(topic zklayout.ID) *markSearch {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.markSearches, func(_ zklayout.ID, s *markSearch) bool { return time.Since(s.keptAt) > markSearchKept })
	s := a.markSearches[topic]
	delete(a.markSearches, topic)
	return cmp.Or(s, &markSearch{searched: map[queuePartition]searchedTo{}})
}

func (a *Admin) keepMarkSearch(topic zklayout.ID, s *markSearch) {
	a.mu.Lock()
	defer a.mu.Unlock()
	s.keptAt = time.Now()
	a.markSearches[topic] = s
}

func overtaking(q queueadmin.Queue) backend.Outcome {
	const text = "queue %.300s has unfinished jobs with OrderByKey, which later jobs of their keys could overtake; " +
		"stop its senders until it has finished them"
	return backend.Outcome{Code: kerr.PolicyViolation, Text: fmt.Sprintf(text, q.Name)}
}

// possibleReaders returns the queues that may read a topic: those whose settings order by key, and the others.
func (a *Admin) possibleReaders(img *metadata.Image, topic string) (ordered, others []queueadmin.Queue) {
	base := share.BaseTopic(topic)
	for _, name := range img.ConfiguredGroups() {
		declared := img.GroupConfig(name)[share.KeyTopics]
		reads := share.HasSource(declared, topic) || share.HasSource(declared, base)
		if !reads && declared != "" { // only its coordinator knows the topics of a queue that is not declared
			continue
		}
		q := queueadmin.Queue{Name: queueadmin.Name(name)}
		if a.cfg.ShareSettings(img, name).For(base).Ordered {
			ordered = append(ordered, q)
		} else if reads {
			others = append(others, q)
		}
	}

	// A program that only sends creates the topic of the queue's name, and declares nothing.
	if t := img.Topics.Get(base); t != nil && share.Owned(t.Config) && img.GroupConfig(base)[share.KeyTopics] == "" {
		others = append(others, queueadmin.Queue{Name: queueadmin.Name(base), OrTopic: true})
	}
	return ordered, others
}

// topicJobs looks for queues' unfinished jobs in one topic.
type topicJobs struct {
	cluster *queueadmin.Cluster
	image   func() *metadata.Image
	topic   string
	search  *markSearch
}

// withRetries returns what look finds in a queue, if that reads the topic. It repeats what fails until ctx ends.
func (j topicJobs) withRetries(ctx context.Context, q queueadmin.Queue, look func(context.Context, queueadmin.Queue) (bool, error)) (bool, error) {
	for {
		j.cluster.Brokers = j.image().BrokerIDs() // also those that have failed before
		found := false
		narrowed, reads, err := j.narrow(ctx, q)
		if reads {
			found, err = look(ctx, narrowed)
		}
		if err == nil || retry.Sleep(ctx, keyOrderRetryPause) != nil {
			return found, err
		}
	}
}

// ask does an operation for one queue.
func (j topicJobs) ask(ctx context.Context, op queueadmin.Op, q queueadmin.Queue) (*queueadmin.Result, error) {
	results, err := j.cluster.Do(ctx, op, q)
	if err != nil {
		return nil, err
	}
	if refusal := results[q.Name].Error; refusal != nil {
		return nil, refusal
	}
	return results[q.Name], nil
}

// narrow returns the queue as the topic's leaders are asked about it, or false if it does not read the topic.
func (j topicJobs) narrow(ctx context.Context, q queueadmin.Queue) (_ queueadmin.Queue, reads bool, _ error) {
	r, err := j.ask(ctx, queueadmin.Describe, q)
	if err != nil || r.Definition == nil {
		return q, false, err
	}
	narrowed := queueadmin.Queue{Name: q.Name, Topics: []string{j.topic}}
	// Once a consumer group reads a sender's topic, no coordinator reports its queue. The first worker may still come.
	isUnreported := q.OrTopic && !r.Definition.Exists
	if r.Definition.OnlyTopic || isUnreported {
		narrowed.Assumed = new(share.Filter) // selects everything
	}
	return narrowed, isUnreported || slices.Contains(r.Definition.Topics, j.topic), nil
}

// anyUnfinished reports whether a queue has an unfinished job.
func (j topicJobs) anyUnfinished(ctx context.Context, q queueadmin.Queue) (bool, error) {
	r, err := j.ask(ctx, queueadmin.CountMessages, q)
	if err != nil {
		return false, err
	}
	for _, part := range r.Parts {
		if c := part.Counts; c.Ready+c.Locked+c.Retrying+c.Blocked > 0 {
			return true, nil
		}
		if part.Counts.Estimated {
			err = errLongBacklog
		}
	}
	return false, err
}

// anyMarked reports whether a queue has an unfinished job whose sender has asked for order.
func (j topicJobs) anyMarked(ctx context.Context, q queueadmin.Queue) (bool, error) {
	q.Ordered = true
	found, err := j.listsMark(ctx, queueadmin.ListWaiting, q, j.search.searched)
	if j.image().AllHave(release.OrderedJobs) {
		return found, err
	}
	for _, op := range []queueadmin.Op{queueadmin.ListRunning, queueadmin.ListRetrying} {
		if found || err != nil {
			break
		}
		found, err = j.listsMark(ctx, op, q, map[queuePartition]searchedTo{})
	}
	return found, err
}

// listsMark reports whether a list has a job with a mark. It begins where searched says, and notes its progress there.
func (j topicJobs) listsMark(ctx context.Context, op queueadmin.Op, q queueadmin.Queue, searched map[queuePartition]searchedTo) (bool, error) {
	isMarked := func(m queueadmin.Message) bool {
		return slices.ContainsFunc(m.Headers, func(h queueadmin.Header) bool {
			return h.Key == share.HeaderAsks && share.ParseMark(h.Value, string(q.Name)).Ordered
		})
	}
	q.From = queueadmin.ByPartition[int64]{}
	for at, to := range searched {
		if at.queue == q.Name {
			q.From.Set(j.topic, at.index, to.offset)
		}
	}

	for pages, more := 0, true; more; pages++ {
		r, err := j.ask(ctx, op, q)
		if err != nil && pages > 0 { // most likely the time is up
			return false, fmt.Errorf("%w: %w", errLongBacklog, err)
		}
		if err != nil {
			return false, err
		}

		more = false
		for _, part := range r.Parts {
			if slices.ContainsFunc(part.Messages, isMarked) {
				return true, nil
			}
			at, from, next := queuePartition{q.Name, part.Index}, q.From[j.topic][part.Index], part.Cursor
			switch {
			case from < 0: // the partition's list has ended with an earlier page
			case from > 0 && searched[at].epoch != part.Epoch:
				delete(searched, at)
				next = 0
			case next >= 0:
				searched[at] = searchedTo{next, part.Epoch}
			case part.End != nil: // a later request must search the jobs that arrive until then
				searched[at] = searchedTo{*part.End, part.Epoch}
			}
			q.From.Set(j.topic, part.Index, next)
			more = more || next >= 0
		}
	}
	return false, nil
}

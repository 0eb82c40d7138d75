package admin

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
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
// mark on each job, and the first page of each list of jobs is searched for one.

// marksWaitMax bounds that search, which every queue's topic needs. So a broker that hangs only delays the growth.
const marksWaitMax = 4 * time.Second

// checkKeyOrder refuses more partitions for a topic on which a queue has unfinished jobs that are ordered by key.
func (a *Admin) checkKeyOrder(ctx context.Context, topic string) backend.Outcome {
	ordered, others := a.possibleReaders(a.Image(), topic)
	if len(ordered)+len(others) == 0 {
		return backend.Outcome{}
	}
	cluster, done := peer.QueueAdmin(ctx, a.dialer, a.Image)
	defer done()
	jobs := topicJobs{cluster, topic}

	for _, q := range ordered {
		found, err := jobs.anyUnfinished(ctx, q)
		if err != nil {
			text := fmt.Sprintf("queue %.300s orders its jobs by key, and they cannot be counted, so try again later: %v", q.Name, err)
			return backend.Outcome{Code: kerr.LeaderNotAvailable, Text: text}
		}
		if found {
			return overtaking(q)
		}
	}

	ctx, cancel := context.WithTimeout(ctx, marksWaitMax)
	defer cancel()
	for _, q := range others {
		if jobs.anyMarked(ctx, q) {
			return overtaking(q)
		}
	}
	return backend.Outcome{}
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
	topic   string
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
	if r.Definition.OnlyTopic {
		narrowed.Assumed = new(share.Filter) // selects everything
	}
	return narrowed, slices.Contains(r.Definition.Topics, j.topic), nil
}

// anyUnfinished reports whether a queue has an unfinished job.
func (j topicJobs) anyUnfinished(ctx context.Context, q queueadmin.Queue) (bool, error) {
	q, reads, err := j.narrow(ctx, q)
	if !reads {
		return false, err
	}
	r, err := j.ask(ctx, queueadmin.CountMessages, q)
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(r.Parts, func(p queueadmin.Part) bool {
		return p.Counts.Ready+p.Counts.Locked+p.Counts.Retrying+p.Counts.Blocked > 0
	}), nil
}

// anyMarked reports whether a queue shows an unfinished job whose sender has asked for order. After a failure it shows
// none, since most queues have no such sender.
func (j topicJobs) anyMarked(ctx context.Context, q queueadmin.Queue) bool {
	q, reads, _ := j.narrow(ctx, q)
	if !reads {
		return false
	}
	asksOrder := func(h queueadmin.Header) bool {
		return h.Key == share.HeaderAsks && share.ParseMark(h.Value, string(q.Name)).Ordered
	}
	for _, op := range []queueadmin.Op{queueadmin.ListWaiting, queueadmin.ListRunning, queueadmin.ListRetrying} {
		r, err := j.ask(ctx, op, q)
		if err != nil {
			return false
		}
		for i := range r.Parts {
			if slices.ContainsFunc(r.Parts[i].Messages, func(m queueadmin.Message) bool { return slices.ContainsFunc(m.Headers, asksOrder) }) {
				return true
			}
		}
	}
	return false
}

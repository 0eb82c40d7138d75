package mq

import (
	"context"
	"errors"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A job queue deletes finished records only where that erases no other reader's history (R44). This file decides that
// for each of its topics, and gives the topics their settings.

// topicRole is what a topic is to a queue.
type topicRole uint8

const (
	// sharedTopic keeps unfinished records for the declared queues, and leaves the others to its retention.
	sharedTopic topicRole = iota
	// unusedTopic exists, and has had neither a record nor a retention. The queue's declaration makes it delete.
	unusedTopic
	// newJobTopic is missing, or a job queue has created it. It keeps all records until it is set to delete.
	newJobTopic
	// idleJobTopic was created for jobs and does not delete them, but may have a retention. It keeps records only for
	// the declared queues.
	idleJobTopic
	// deletingTopic deletes the records that its declared queues have finished.
	deletingTopic
)

// wasCreatedForJobs reports whether a job queue has created a topic. Only such a queue gives a topic these settings
// together, apart from topics of dead letters.
func (c configsByName) wasCreatedForJobs(topic string) bool {
	hasSettings := c.isOn(share.KeyOwned) && c.isSetOnTopic(keyCleanupPolicy) && c.isSetOnTopic(keyRetentionBytes)
	return hasSettings && !share.HoldsLetters(topic, c.ownValue)
}

// awaitsFirstWorker reports whether a topic keeps jobs for the queue of its name, which has only sent so far. A job
// queue of another name declares itself when it sends.
func (c configsByName) awaitsFirstWorker(topic string) bool {
	return c.wasCreatedForJobs(topic) && !c.isOn(share.KeyDeleteFinished) && c.isSetOnTopic(keyRetentionMillis)
}

// readsOthersLetters reports whether one of the queue's topics holds another queue's dead letters. current has the
// topic's settings, or is nil for a missing topic.
func (d *declaration) readsOthersLetters(topic string, current configsByName) bool {
	return d.cfg.Name != d.cfg.Topic && share.HoldsLetters(topic, current.ownValue)
}

// roleOf returns the role of one of a job queue's topics on vivarium's brokers.
func (d *declaration) roleOf(ctx context.Context, topic string) (topicRole, error) {
	if d.known[topic].created {
		return newJobTopic, nil
	}
	exists, err := d.exists(ctx, topic)
	if err != nil {
		return sharedTopic, err
	}
	if !exists && d.readsOthersLetters(topic, nil) {
		return sharedTopic, nil
	}
	if !exists {
		return newJobTopic, nil
	}

	current, err := d.configsOf(ctx, topic)
	switch {
	case errors.Is(err, ErrTopicAuthorizationFailed), errors.Is(err, ErrUnknownTopicOrPartition): // the later steps deal with these
		return newJobTopic, nil
	case err != nil:
		return sharedTopic, err
	case current.isOn(share.KeyDeleteFinished):
		return deletingTopic, nil
	case !current.policyHas(policyDelete): // the declaration refuses it
		return newJobTopic, nil
	case d.readsOthersLetters(topic, current):
		return sharedTopic, nil
	case topic == d.cfg.Topic && topic != d.cfg.Name && current.awaitsFirstWorker(topic):
		return sharedTopic, nil
	case current.wasCreatedForJobs(topic) && (d.cfg.Name != d.cfg.Topic || current.hasOwnLimit(keyRetentionMillis)):
		return idleJobTopic, nil
	case current.wasCreatedForJobs(topic):
		return newJobTopic, nil
	case current.isSetOnTopic(keyRetentionMillis):
		return sharedTopic, nil
	}

	ends, err := d.c.ListOffsets(ctx, topic, OffsetLatest)
	for _, end := range ends {
		if end.Offset > 0 {
			return sharedTopic, nil
		}
	}
	return unusedTopic, err
}

// ensureJobTopics creates a job queue's missing topics, and notes the role of each.
func (d *declaration) ensureJobTopics(ctx context.Context, vivarium bool) (err error) {
	d.roles = slices.Repeat([]topicRole{newJobTopic}, len(d.topics))
	for level, topic := range d.topics {
		if d.roles[0] == sharedTopic {
			d.roles[level] = sharedTopic
		} else if vivarium {
			if d.roles[level], err = d.roleOf(ctx, topic); err != nil {
				return err
			}
		}

		switch d.roles[level] {
		case sharedTopic, unusedTopic, idleJobTopic:
			err = d.ensureEventTopic(ctx, topic, vivarium)
		default:
			err = d.ensureJobTopic(ctx, topic, d.jobTopicConfigs(vivarium))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// jobTopicConfigs returns the settings of a new topic of jobs, apart from those that ensureJobTopic adds.
func (d *declaration) jobTopicConfigs(vivarium bool) map[string]string {
	configs := map[string]string{}
	if vivarium && d.cfg.Name != d.cfg.Topic { // or the topic would seem to await the queue of its name
		configs[share.KeyDeleteFinished] = "true"
	}
	return configs
}

// ensureJobTopic creates a topic of jobs or dead letters if it is missing, and turns its retention off. It may add to
// configs, the settings of a new topic.
func (d *declaration) ensureJobTopic(ctx context.Context, topic string, configs map[string]string) error {
	if !d.cfg.bare {
		keepForEver(configs)
	}
	if !d.known[topic].exists {
		if err := d.c.ensureOwnedTopic(ctx, topic, configs); err != nil {
			return err
		}
	}
	if d.cfg.bare || d.known[topic].created {
		return nil
	}
	return d.protectTopic(ctx, topic, func(current configsByName) error {
		if current.isOn(share.KeyDeleteFinished) && current.hasOwnLimit(keyRetentionMillis) { // it spares unfinished jobs
			return d.c.liftLimits(ctx, topic, current, d.cfg.topicUse(), keyRetentionBytes)
		}
		return d.c.liftLimits(ctx, topic, current, d.cfg.topicUse(), retentionKeys...)
	})
}

// checkUndeclared finds out whether a sender's jobs are safe only once its queue is declared. They are safe without
// that in topics of the queue's name that keep everything, and the sender then gets a precondition which says so. It
// gets none, and needs no declaration, if a topic only compacts or hides its settings.
func (d *declaration) checkUndeclared(ctx context.Context) (_ *share.Precondition, needsDeclaration bool, _ error) {
	hasOtherRole := slices.ContainsFunc(d.roles, func(role topicRole) bool { return role != newJobTopic })
	if !d.cfg.isJobQueue() || hasOtherRole || d.cfg.Name != d.cfg.Topic {
		return nil, true, nil
	}

	for _, topic := range d.topics {
		if !share.KeepsAll(d.known[topic].configs.valueOnTopic) { // createTopics may have changed the settings since
			d.forget(topic)
		}
		var configs configsByName
		err := d.withConfigs(ctx, topic, func(current configsByName) error {
			configs = current
			return nil
		})
		if isDenial(err) {
			return nil, false, nil
		}
		if err != nil || !share.KeepsAll(configs.valueOnTopic) {
			return nil, configs.policyHas(policyDelete), err
		}
	}
	return &share.Precondition{Queue: d.cfg.Name, Topic: d.cfg.Topic, Jobs: true, Levels: len(d.topics)}, false, nil
}

// startDeleting makes the queue's topics delete finished records, as far as their roles allow. isDeclared says that the
// brokers hold the queue's jobs already.
func (d *declaration) startDeleting(ctx context.Context, isDeclared bool) error {
	for level, topic := range d.topics {
		role := newJobTopic
		if d.cfg.isJobQueue() {
			role = d.roles[level]
		}
		if role == sharedTopic || role == deletingTopic {
			continue
		}

		d.forget(topic) // a subscriber may have come meanwhile
		// Subscribers may have finished the jobs that wait. The coordinator's agreement leads here again.
		if role != unusedTopic && !isDeclared && !d.cfg.bare {
			var hasSubscribers bool
			err := d.withConfigs(ctx, topic, func(current configsByName) error {
				hasSubscribers = current.isOn(share.KeyKeepUnfinished)
				return nil
			})
			if err != nil {
				return err
			}
			if hasSubscribers {
				continue
			}
		}

		if err := d.deleteFinished(ctx, topic); err != nil {
			return err
		}
		if role == unusedTopic || role == idleJobTopic { // only now, since a retention.ms would change the role
			d.forget(topic)
			if err := d.ensureJobTopic(ctx, topic, map[string]string{}); err != nil {
				return err
			}
		}
	}
	return nil
}

// warnOfKeptJobs logs if a job queue's topic grows, against the purpose of QueueConfig.DeleteFinished.
func (d *declaration) warnOfKeptJobs() {
	if d.cfg.isJobQueue() && d.roles[0] == sharedTopic {
		d.c.warnOnce(mistake("JobQueue "+d.cfg.Name), "leaves finished jobs to the retention of its topic, which was in use before", "topic", d.cfg.Topic,
			"cure", "use mq.EventQueue to keep finished records, or set the topic's queue.delete.finished=true to delete them")
	}
}

// leaveToSubscribers gives the records of a deleted job queue's topics back to their retention, where only subscribers
// remain. isDeleted says that the queue's group is gone, so that a queue of its name is a new one.
func (q *Queue) leaveToSubscribers(ctx context.Context, kept []string, isDeleted bool) error {
	for _, topic := range kept {
		configs, _ := q.c.topicConfigs(ctx, topic, deletionKeys...) // a topic that the client may not describe stays as it is
		isOwnTopic := share.BaseTopic(topic) == q.cfg.Name && configs.wasCreatedForJobs(topic)
		deletesJobs := (q.cfg.isJobQueue() || isOwnTopic) && configs.isOn(share.KeyDeleteFinished)
		// The topic of a queue that has only sent looks like one that an operator has set to keep everything.
		awaitsWorker := isOwnTopic && share.KeepsAll(configs.valueOnTopic) && !configs.isSetOnTopic(share.KeyDeleteFinished)
		fillsHeap := awaitsWorker && q.c.inMemory // elsewhere it stays as it is
		if !deletesJobs && !fillsHeap {
			continue
		}
		if !q.leavesOnlySubscribers(ctx, topic) || (isDeleted && q.c.isJobQueueOf(ctx, q.cfg.Name, topic)) {
			continue
		}

		changes := []ConfigChange{{Name: share.KeyDeleteFinished, Delete: true}, {Name: share.KeyKeepUnfinished, Value: "true"}}
		if !configs.hasOwnLimit(keyRetentionMillis) && !share.HoldsLetters(topic, configs.ownValue) {
			changes = append(changes, ConfigChange{Name: keyRetentionMillis, Delete: true})
		}
		if err := q.c.AlterTopicConfigs(ctx, topic, changes...); err != nil && !isDenial(err) {
			return err
		}
	}
	return nil
}

// leavesOnlySubscribers reports whether a topic has other queues, and none of them is known to be a job queue.
func (q *Queue) leavesOnlySubscribers(ctx context.Context, topic string) bool {
	others, _ := q.checker.otherQueuesOf(ctx, share.BaseTopic(topic))
	others = slices.DeleteFunc(others, isTableGroup)
	return len(others) > 0 && !slices.ContainsFunc(others, func(name string) bool { return q.c.isJobQueueOf(ctx, name, topic) })
}

// isJobQueueOf reports whether a name is known to be declared as a job queue of a topic.
func (c *Client) isJobQueueOf(ctx context.Context, name, topic string) bool {
	group, _ := c.queueSettings(ctx, name)
	registry, _ := share.ParseRegistry(group[share.KeyReceivers].Value)
	return registry.HasJobs(topic)
}

package transfer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"

	"github.com/vivarium-go/vivarium/mq"
)

// This file copies and verifies queues, which are share groups: their progress in each partition, and their settings. A
// part that a cluster refuses does not fail the copy, but is reported as left behind. A topic is "chosen" if
// Config.Topics selects it.

type (
	shareStates  = map[mq.TopicPartition]mq.ShareState
	configByName = map[string]mq.ConfigEntry
)

// queue is a share group of the source.
type queue struct {
	name     string
	states   shareStates
	settings configByName // nil if they may not be read
	// priorities are the queue's states in the priority topics that are not chosen although their base topic is.
	priorities shareStates
}

// vitalQueueSettings decide which messages a queue dead-letters. The target gets them even if the source has them as
// broker defaults.
var vitalQueueSettings = []string{"share.delivery.count.limit"}

// deadLetterKeys are the settings that name a queue's topic of dead letters.
var deadLetterKeys = []string{"queue.dead.letters", "errors.deadletterqueue.topic.name"}

// priorityTopic matches the name of a topic for messages of a higher priority, and captures the base topic's name.
var priorityTopic = regexp.MustCompile(`^(.+)\.priority\d+(?:--plus\d)?$`)

func isGroupOverride(e mq.ConfigEntry) bool { return e.Source == "DYNAMIC_GROUP" }

// isOff reports whether value turns one of our own settings off, so that a target without the setting loses nothing.
func isOff(value string) bool { return value == "" || value == "0" || sameValue(value, "false") }

// reportQueueRefusal notes a part of a queue as left behind if a cluster has refused it, and returns any other error.
func (c *copier) reportQueueRefusal(q *queue, count int, part, side string, err error) error {
	why := permanentRejection(err)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, mq.ErrVersion), errors.Is(err, mq.ErrUnsupportedVersion), errors.Is(err, mq.ErrInvalidRequest):
		why = errors.New("it has no share groups")
	case why == nil:
		return fmt.Errorf("queue %q: %s: %w", q.name, side, err)
	}
	c.leftBehind.add(Queues, int64(count), fmt.Sprintf("%s of queue %q", part, q.name), fmt.Sprintf("%s: %v", side, why))
	return nil
}

// The names of a queue's parts in the report.
const (
	partStates   = "partitions with progress"
	partSettings = "settings"
)

// readQueue reads a share group of the source. It returns nil if the group reads none of the chosen topics.
func (c *copier) readQueue(ctx context.Context, name string) (q *queue, err error) {
	c.beginStep("asking the source for the state of queue %q", name)
	q = &queue{name: name, priorities: shareStates{}}
	q.states, err = c.Source.ShareStates(ctx, name)
	if err := c.reportQueueRefusal(q, 0, partStates, "source", err); err != nil {
		return nil, err
	}

	for tp, s := range q.states {
		if m := priorityTopic.FindStringSubmatch(tp.Topic); m != nil && c.Topics(m[1]) && !c.Topics(tp.Topic) {
			q.priorities[tp] = s
		}
	}

	// A queue that has read nothing yet is copied too, for its settings.
	begun := len(q.states) > 0
	maps.DeleteFunc(q.states, func(tp mq.TopicPartition, _ mq.ShareState) bool { return !c.Topics(tp.Topic) })
	if begun && len(q.states) == 0 {
		return nil, nil
	}

	q.settings, err = byName(c.Source.DescribeGroupConfigs(ctx, name))
	return q, c.reportQueueRefusal(q, 0, partSettings, "source", err)
}

// countDeadLetters notes the dead letters of a queue whose topic is not chosen.
func (c *copier) countDeadLetters(ctx context.Context, q *queue) error {
	for _, key := range deadLetterKeys {
		name := q.settings[key].Value
		if name == "" {
			continue
		}
		if c.Topics(name) {
			return nil
		}

		all, err := c.Source.Topics(ctx)
		i := slices.IndexFunc(all, func(t mq.TopicInfo) bool { return t.Name == name })
		if err != nil || i < 0 {
			return c.reportQueueRefusal(q, 0, "dead letters", "source", err)
		}
		available, err := offsetRanges(ctx, c.Source, all[i])
		for _, offsets := range available {
			if offsets.to > offsets.from {
				c.leftBehind.add(Queues, offsets.to-offsets.from, fmt.Sprintf("dead letters of queue %q", q.name), "their topic "+name+" is not chosen")
			}
		}
		return c.reportQueueRefusal(q, 0, "dead letters", "source", err)
	}
	return nil
}

// countPriorities notes the unfinished messages of a queue whose priority's topic is not chosen.
func (c *copier) countPriorities(ctx context.Context, q *queue) error {
	const part = "unfinished messages"
	available := map[string][]offsetRange{}
	for tp, s := range q.priorities {
		if available[tp.Topic] == nil {
			info, err := c.Source.DescribeTopic(ctx, tp.Topic)
			if err == nil {
				available[tp.Topic], err = offsetRanges(ctx, c.Source, info)
			}
			if err != nil {
				return c.reportQueueRefusal(q, 0, part, "source", err)
			}
		}
		if spans := available[tp.Topic]; int(tp.Partition) < len(spans) {
			if n := spans[tp.Partition].to - max(spans[tp.Partition].from, finishedCount(s)); n > 0 {
				c.leftBehind.add(Queues, n, fmt.Sprintf("%s of queue %q", part, q.name), "their topic "+tp.Topic+" is not chosen")
			}
		}
	}
	return nil
}

// settingChanges returns the changes that make a queue's settings in the target equal to its settings in the source.
func (c *copier) settingChanges(ctx context.Context, q *queue) (changes []mq.ConfigChange, _ error) {
	if q.settings == nil {
		return nil, nil
	}
	current, err := byName(c.Target.DescribeGroupConfigs(ctx, q.name))
	for _, name := range slices.Sorted(maps.Keys(q.settings)) {
		e := q.settings[name]
		switch actual, known := current[name]; {
		case known && e.Value == actual.Value:
		case !known && (name == "queue.receivers" || name == "queue.topics"): // the other settings show what these ask for
		case known && (isGroupOverride(e) || slices.Contains(vitalQueueSettings, name)):
			changes = append(changes, mq.ConfigChange{Name: name, Value: e.Value})
		case isGroupOverride(actual):
			changes = append(changes, mq.ConfigChange{Name: name, Delete: true})
		case err != nil && isGroupOverride(e):
			if err := c.reportQueueRefusal(q, 1, partSettings, "target", err); err != nil {
				return nil, err
			}
		case isGroupOverride(e) && !isOff(e.Value):
			c.leftBehind.add(Queues, 1, fmt.Sprintf("setting %s of queue %q", name, q.name), "the target does not know it")
		}
	}
	return changes, nil
}

// stateChanges compares a queue's progress in the two clusters. want has the translated states of the partitions that
// differ, current has the target's states, and equal counts the partitions that agree.
func (c *copier) stateChanges(ctx context.Context, q *queue) (want, current shareStates, equal int, _ error) {
	want = shareStates{}
	for tp, s := range q.states {
		if p := c.journal.partitions[tp]; p != nil && p.mapChecked {
			want[tp] = c.translateState(q, p, s)
		}
	}

	if len(want) == 0 {
		return nil, nil, 0, nil
	}
	current, err := c.Target.ShareStates(ctx, q.name)
	if err != nil {
		return nil, nil, 0, c.reportQueueRefusal(q, len(want), partStates, "target", err)
	}

	for tp, s := range want {
		if actual, ok := current[tp]; ok && sameState(s, actual) {
			equal++
			if !actual.Detailed {
				c.reportDetailsLeft(q, s)
			}
			delete(want, tp)
		}
	}
	return want, current, equal, nil
}

// reportDetailsLeft counts what is lost with a target that accepts only the start offset.
func (c *copier) reportDetailsLeft(q *queue, s mq.ShareState) {
	const why = "the target takes only the offset of the first unfinished message"
	if n := finishedCount(s) - s.Start; n > 0 {
		c.leftBehind.add(Queues, n, fmt.Sprintf("finished messages of queue %q, which come again", q.name), why)
	}
	for _, r := range s.Unfinished {
		if r.Deliveries > 0 || r.GivenUp != 0 {
			c.leftBehind.add(Queues, 1, fmt.Sprintf("delivery counts and waits of queue %q", q.name), why)
		}
	}
}

// copyQueue gives a queue its progress and settings in the target, unless it has been used there.
func (c *copier) copyQueue(ctx context.Context, q *queue) error {
	c.beginStep("setting the state of queue %q in the target", q.name)
	want, current, equal, err := c.stateChanges(ctx, q)
	if err != nil {
		return err
	}

	c.summary.Queues += equal
	usedInTarget := false
	for tp, s := range want {
		actual, ok := current[tp]
		// Progress that this run has set itself may be moved back. Progress that receivers have made there may not.
		advancedInTarget := ok && finishedCount(actual) > finishedCount(s) && finishedCount(actual) != c.finishedCountsSet[position{q.name, tp}]
		if advancedInTarget && (actual.Detailed == s.Detailed || actual.Start > s.Start) {
			c.leftBehind.add(Queues, 1, fmt.Sprintf("%s of queue %q", partStates, q.name), "it is further in the target, and is not moved back")
			delete(want, tp)
			usedInTarget = true
		}
	}

	detailed, err := c.Target.SetShareStates(ctx, q.name, want)
	if err != nil {
		return c.reportQueueRefusal(q, len(want), partStates, "target", err)
	}

	for tp, s := range want {
		c.finishedCountsSet[position{q.name, tp}] = finishedCount(s)
		if !detailed {
			c.finishedCountsSet[position{q.name, tp}] = s.Start
			c.reportDetailsLeft(q, s)
		}
	}

	c.summary.Queues += len(want)
	changes, err := c.settingChanges(ctx, q)
	if usedInTarget && len(changes) > 0 {
		c.leftBehind.add(Queues, int64(len(changes)), fmt.Sprintf("%s of queue %q", partSettings, q.name), "it is in use in the target")
	} else if len(changes) > 0 && c.alterQueue(ctx, q, changes...) != nil { // tried together first, since some settings bound others
		for _, change := range changes {
			err = errors.Join(err, c.reportQueueRefusal(q, 1, "setting "+change.Name, "target", c.alterQueue(ctx, q, change)))
		}
	}
	return errors.Join(err, c.countDeadLetters(ctx, q), c.countPriorities(ctx, q))
}

// alterQueue changes settings of a queue in the target.
func (c *copier) alterQueue(ctx context.Context, q *queue, changes ...mq.ConfigChange) error {
	if err := c.Target.AlterGroupConfigs(ctx, q.name, changes...); err != nil {
		return err
	}
	c.settingsAltered = true
	return nil
}

// verifyQueue notes a queue's differences as left behind.
func (c *copier) verifyQueue(ctx context.Context, q *queue) error {
	c.beginStep("asking the target for the state of queue %q", q.name)
	want, current, equal, err := c.stateChanges(ctx, q)
	if err != nil {
		return err
	}
	c.summary.Queues += equal
	for tp, s := range want {
		why := "the target has none"
		if actual, ok := current[tp]; ok {
			why = fmt.Sprintf("it should be at offset %d with %d unfinished, and is at %d with %d, or their counts differ",
				s.Start, len(s.Unfinished), actual.Start, len(actual.Unfinished))
		}
		c.leftBehind.add(Queues, 1, fmt.Sprintf("the progress of queue %q in %s", q.name, tp), why)
	}
	changes, err := c.settingChanges(ctx, q)
	for _, change := range changes {
		c.leftBehind.add(Queues, 1, fmt.Sprintf("setting %s of queue %q", change.Name, q.name), "the target has another value")
	}
	return errors.Join(err, c.countDeadLetters(ctx, q), c.countPriorities(ctx, q))
}

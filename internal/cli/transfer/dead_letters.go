package transfer

import (
	"context"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq"
)

// A client may read a dead-letter topic only if it may read the topics from which the dead letters came. A topic
// setting lists those topics. This file keeps the list current in the target cluster, so that a copy exposes no dead
// letter.

const (
	// keyDeadLetterSources is the topic setting with that list, separated by commas.
	keyDeadLetterSources = "queue.dead.letter.sources"
	// headerDeadLetterSource names the topic from which a dead letter came.
	headerDeadLetterSource = "__dlq.errors.topic"
)

// settingSatisfies reports whether the actual value of the named topic setting is as good as the wanted one. The values
// must be equal, except that the list of keyDeadLetterSources, which only grows, may be longer.
func settingSatisfies(name, actual, want string) bool {
	if name != keyDeadLetterSources {
		return sameValue(actual, want)
	}
	listed := strings.Split(actual, ",")
	isMissing := func(source string) bool { return source != "" && !slices.Contains(listed, source) }
	return actual == "*" || !slices.ContainsFunc(strings.Split(want, ","), isMissing)
}

// syncDeadLetterSources copies keyDeadLetterSources to the target if records has the first dead letter from some topic.
// The source cluster may have extended the list since the run began. The caller writes the records afterwards.
func (c *copier) syncDeadLetterSources(ctx context.Context, records []*mq.Record) error {
	for _, r := range records {
		origin, ok := r.Header(headerDeadLetterSource)
		if !ok {
			continue
		}
		t := c.topics[r.Topic]
		targetKnowsSetting := t.targetSettings[keyDeadLetterSources].Name != ""
		if t.deadLetterOrigins[string(origin)] || !targetKnowsSetting {
			continue
		}

		t.deadLetterOrigins[string(origin)] = true
		settings, err := describeSettings(ctx, c.Source, t.Name)
		if err != nil {
			return inSource(err)
		}
		want := settings[keyDeadLetterSources].Value
		actual := t.targetSettings[keyDeadLetterSources].Value
		if !settingSatisfies(keyDeadLetterSources, actual, want) {
			if err := c.alterSetting(ctx, t, mq.ConfigChange{Name: keyDeadLetterSources, Value: want}); err != nil {
				return inTarget(err)
			}
		}
	}
	return nil
}

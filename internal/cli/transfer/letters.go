package transfer

import (
	"context"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq"
)

const (
	// keyLetterSources is the setting that closes a topic of dead letters to those who may not read their sources.
	keyLetterSources = "queue.dead.letter.sources"
	// headerLetterSource names the topic of a dead letter's record.
	headerLetterSource = "__dlq.errors.topic"
)

// satisfies reports whether a value of a topic's setting is the wanted one. A list of sources only grows, so a longer
// one will do.
func satisfies(name, has, want string) bool {
	if name != keyLetterSources {
		return sameValue(has, want)
	}
	listed := strings.Split(has, ",")
	return has == "*" || !slices.ContainsFunc(strings.Split(want, ","), func(source string) bool { return source != "" && !slices.Contains(listed, source) })
}

// closeLetters brings keyLetterSources up to date in the target before the first dead letter of a source goes there.
// The source's brokers may have changed it since the topic was prepared.
func (c *copier) closeLetters(ctx context.Context, records []*mq.Record) error {
	for _, r := range records {
		source, ok := r.Header(headerLetterSource)
		if !ok {
			continue
		}
		t := c.topics[r.Topic]
		if t.letterSources[string(source)] || t.has[keyLetterSources].Name == "" {
			continue
		}
		t.letterSources[string(source)] = true
		settings, err := describe(ctx, c.Source, t.Name)
		if err != nil {
			return inSource(err)
		}
		if want := settings[keyLetterSources].Value; !satisfies(keyLetterSources, t.has[keyLetterSources].Value, want) {
			if err := c.alter(ctx, t, mq.ConfigChange{Name: keyLetterSources, Value: want}); err != nil {
				return inTarget(err)
			}
		}
	}
	return nil
}

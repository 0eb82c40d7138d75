package transfer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq"
)

// This file copies the settings of a queue, which are the group configuration of a share group. An override is a value
// that is set for the group, as opposed to a broker's default. A setting that the target cluster refuses does not fail
// the copy, but is reported as left behind.

// vitalQueueSettings decide which messages a queue dead-letters. The target gets them even if the source has them as
// broker defaults.
var vitalQueueSettings = []string{"share.delivery.count.limit"}

// requestSettings record the configurations that a queue's receivers have asked for. The values in force are in the
// other settings, so a target that does not know these two loses nothing.
var requestSettings = []string{"queue.receivers", "queue.topics"}

func isGroupOverride(e mq.ConfigEntry) bool { return e.Source == "DYNAMIC_GROUP" }

// isOff reports whether value turns one of our own settings off, so that a target without the setting loses nothing.
func isOff(value string) bool { return value == "" || value == "0" || sameValue(value, "false") }

// settingChanges returns the changes that make a queue's settings in the target equal to its settings in the source.
func (c *copier) settingChanges(ctx context.Context, q *queue) (changes []mq.ConfigChange, _ error) {
	if q.settings == nil { // the source does not allow reading them
		return nil, nil
	}

	// After an error the target counts as knowing no setting. The error matters only if there is an override to copy.
	current, describeErr := byName(c.Target.DescribeGroupConfigs(ctx, q.name))
	for _, name := range slices.Sorted(maps.Keys(q.settings)) {
		source := q.settings[name]
		if target, known := current[name]; known {
			changes = appendChange(changes, source, target)
			continue
		}

		if !isGroupOverride(source) || slices.Contains(requestSettings, name) {
			continue // the target does not know the setting, but there is nothing to report
		}
		if describeErr != nil {
			// A permanent refusal is reported as one item left behind. Only other errors are returned.
			if err := c.tolerateRefusal(q, 1, partSettings, "target", describeErr); err != nil {
				return nil, err
			}
		} else if !isOff(source.Value) {
			c.leftBehind.add(Queues, 1, fmt.Sprintf("setting %s of queue %q", name, q.name), "the target does not know it")
		}
	}
	return changes, nil
}

// appendChange appends the change, if any, that the target needs for a setting which both clusters know.
func appendChange(changes []mq.ConfigChange, source, target mq.ConfigEntry) []mq.ConfigChange {
	switch {
	case source.Value == target.Value:
		return changes
	case isGroupOverride(source) || slices.Contains(vitalQueueSettings, source.Name):
		return append(changes, mq.ConfigChange{Name: source.Name, Value: source.Value})
	case isGroupOverride(target): // the source uses its default, so the target must too
		return append(changes, mq.ConfigChange{Name: source.Name, Delete: true})
	}
	return changes
}

// copyQueueSettings gives the target's queue the source's settings, unless consumers have used the queue there.
func (c *copier) copyQueueSettings(ctx context.Context, q *queue, usedInTarget bool) error {
	changes, err := c.settingChanges(ctx, q)
	if err != nil || len(changes) == 0 {
		return err
	}
	if usedInTarget {
		c.leftBehind.add(Queues, int64(len(changes)), fmt.Sprintf("%s of queue %q", partSettings, q.name), "it is in use in the target")
		return nil
	}

	// Some settings bound others, so try all changes together first. If that fails, apply as many as possible singly.
	if err := c.alterQueue(ctx, q, changes...); err == nil {
		return nil
	}
	var errs []error
	for _, change := range changes {
		err := c.alterQueue(ctx, q, change)
		errs = append(errs, c.tolerateRefusal(q, 1, "setting "+change.Name, "target", err))
	}
	return errors.Join(errs...)
}

// alterQueue changes settings of a queue in the target.
func (c *copier) alterQueue(ctx context.Context, q *queue, changes ...mq.ConfigChange) error {
	if err := c.Target.AlterGroupConfigs(ctx, q.name, changes...); err != nil {
		return err
	}
	c.settingsAltered = true
	return nil
}

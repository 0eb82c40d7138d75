package topology

import (
	"math"
	"slices"
)

// AMQP allows the priorities 0 to 255, up to a queue's x-max-priority (PriorityMax). A queue that is stored in Kafka
// needs a topic for each priority that it keeps apart, so it maps them to at most 16 levels, with one topic each.
//
// Queue.Levels, which Options.levels copies, lists the lowest priority of each level. With a PriorityMax of 20 it is 0,
// 1, … 10, 11, 13, 15, 17, 19: the priorities up to 10 have a level each, and the others share one in pairs. A queue
// without that list, as from an earlier release, spreads its priorities evenly over at most 8 levels.

const (
	// defaultLevelsMax bounds the levels of a queue without Queue.Levels, and levelsMax those of any other.
	defaultLevelsMax, levelsMax = 8, 16
	// strictLevels is how many of the lowest priorities have a level each in NewLevels.
	strictLevels = 11
)

// NewLevels returns Queue.Levels for a new queue: the lowest priority of each level. The priorities from strictLevels
// on are spread evenly over the remaining levels. It returns nil if the default gives each priority its own level.
func (o *Options) NewLevels() (lowest []int) {
	priorities := int(o.PriorityMax) + 1
	if priorities <= defaultLevelsMax {
		return nil
	}

	for priority := range min(priorities, strictLevels) {
		lowest = append(lowest, priority)
	}
	sharedLevels := min(priorities, levelsMax) - strictLevels
	for i := range sharedLevels {
		lowest = append(lowest, strictLevels+i*(priorities-strictLevels)/sharedLevels)
	}
	return lowest
}

// Levels returns the number of the queue's topics.
func (o *Options) Levels() int { return o.Level(math.MaxUint8) + 1 }

// Priority returns a message's priority, capped by the queue's x-max-priority.
func (o *Options) Priority(p uint8) int { return int(min(int64(p), max(o.PriorityMax, 0))) }

// Level returns the level of a message's priority.
func (o *Options) Level(p uint8) int {
	priority := o.Priority(p)
	if len(o.levels) > 0 {
		// Count the levels above level 0 that begin at or below this priority.
		level, _ := slices.BinarySearch(o.levels[1:], priority+1)
		return level
	}
	if most := int(o.PriorityMax); most >= defaultLevelsMax { // scale and round up, so only priority 0 has level 0
		return (priority*(defaultLevelsMax-1) + most - 1) / most
	}
	return priority
}

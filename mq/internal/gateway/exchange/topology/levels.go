package topology

import (
	"math"
	"slices"
)

// A shared queue has a topic for each level of priority. If it has more priorities than levels, neighbours share one.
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
		level, _ := slices.BinarySearch(o.levels[1:], priority+1)
		return level
	}
	if most := int(o.PriorityMax); most >= defaultLevelsMax { // scale and round up, so only priority 0 has level 0
		return (priority*(defaultLevelsMax-1) + most - 1) / most
	}
	return priority
}

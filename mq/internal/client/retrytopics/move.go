package retrytopics

// A log is read in order, so a job for tomorrow must not lie before a job for the next second. Each partition of the
// waiting topic therefore holds all its records for the same time, its step. A job takes the longest step that fits
// into the rest of its wait, again and again: a wait of 22 s takes the steps 16, 4, 1 and 1.

const second = 1000

var steps = [Partitions]int64{second, 4 * second, 16 * second, 64 * second, 8 * 60 * second, 2 * 3600 * second}

const (
	// Partitions is how many partitions the waiting topic needs.
	Partitions = 6
	// AnyPartition is the Move.Partition that leaves the choice to the partitioner.
	AnyPartition = -1

	// skewMax is how far in the future a record may be stamped, and still keep its place.
	skewMax = second
	// refusedWait is how long a due job waits again if all its topics refuse it.
	refusedWait = 16 * second
)

// PartitionFor returns the partition of the waiting topic in which a wait begins.
func PartitionFor(wait int64) int32 {
	partition := int32(Partitions - 1)
	for partition > 0 && steps[partition] > wait {
		partition--
	}
	return partition
}

// Waiting is a record of the waiting topic.
type Waiting struct {
	Wait
	// IsRetry is false for a job that was sent with a delay.
	IsRetry           bool
	Partition         int32
	Offset, Timestamp int64
	// StampedByBroker says that a new copy would get its timestamp from the same clock again.
	StampedByBroker bool
}

// Move is the place of a waiting job's next record. That record has HeaderWait only in the waiting topic.
type Move struct {
	Topic     string
	Partition int32
	Wait      Wait
}

// Router decides where the waiting jobs of a queue go.
type Router struct {
	Names
	// Partitions is how many partitions the waiting topic has. An operator may have created it with too few.
	Partitions int32
}

// Next returns how long a record stays where it is. If that is 0, the record is to be moved now.
func (r Router) Next(w Waiting, now int64) (_ Move, stay int64) {
	if w.Due <= now {
		if w.IsRetry || !r.AllowsDelays() {
			return Move{r.RetryTopic(w.Priority), AnyPartition, w.Wait}, 0
		}
		return Move{r.JobTopic(w.Priority), AnyPartition, w.Wait}, 0
	}

	// A record from a fast clock would block those behind it, and gets a new timestamp. It keeps its partition, or two
	// movers whose clocks differ could pass it back and forth without a pause.
	if w.Timestamp > now+skewMax && !w.StampedByBroker {
		return Move{r.Waiting(), w.Partition, w.Wait}, 0
	}

	stepEnd := min(w.Timestamp, now+skewMax) + steps[min(w.Partition, Partitions-1)]
	if stepEnd > now {
		return Move{}, min(stepEnd, w.Due) - now
	}
	return r.keepWaiting(w.Wait, now), 0
}

func (r Router) keepWaiting(w Wait, now int64) Move {
	return Move{r.Waiting(), min(PartitionFor(w.Due-now), max(r.Partitions-1, 0)), w}
}

// Divert returns the move to try after a topic has refused a record, so that the job blocks no others. It returns false
// if no other topic is left.
func (r Router) Divert(refused Move, now int64) (_ Move, ok bool) {
	w := refused.Wait
	switch refused.Topic {
	case r.Waiting():
		return refused, false
	case r.JobTopic(w.Priority):
		return Move{r.RetryTopic(w.Priority), AnyPartition, w}, true
	case r.RetryTopic(0):
		w.Due = now + refusedWait
		return r.keepWaiting(w, now), true
	}
	return Move{r.RetryTopic(0), AnyPartition, w}, true
}

package retrytopics

// Unknown is a Progress.Start or Lag that the brokers do not report, as before a group's first acknowledgement.
const Unknown = -1

// Progress is what Apache Kafka reports of a share group in one partition.
type Progress struct {
	LogStart, LastStable, HighWatermark int64
	// Start is the first unfinished offset, and Lag counts the unfinished offsets from there to the high watermark.
	Start, Lag int64
}

// Unstable counts the offsets that an open transaction hides.
func (p Progress) Unstable() int64 { return max(p.HighWatermark-p.LastStable, 0) }

// Unfinished counts the other offsets that the group has yet to finish.
func (p Progress) Unfinished() int64 {
	unfinished := p.LastStable - max(p.LogStart, p.Start)
	if p.Start != Unknown && p.Lag != Unknown {
		unfinished = min(unfinished, p.Lag-p.Unstable())
	}
	return max(unfinished, 0)
}

// FinishedBelow returns an offset below which the group has finished all records.
func (p Progress) FinishedBelow() int64 {
	if p.Start != Unknown && p.Lag == 0 { // Kafka stores a new start only with a later acknowledgement
		return p.LastStable
	}
	return min(max(p.LogStart, p.Start), p.LastStable)
}

// LostTo reports whether a record that was unfinished lies below logStart, the log's start at the same or a later time.
func (p Progress) LostTo(logStart int64) bool {
	return p.Start != Unknown && p.Start < logStart && p.Lag > max(p.HighWatermark-logStart, 0)
}

// BlockedBy reports whether messages wait because the record at offset is unfinished, for a receiver that has an idle
// handler and holds some of the partition's records. The brokers deliver window offsets from that record on, and the
// rest of the last batch.
func (p Progress) BlockedBy(offset, held, window int64) bool {
	return p.LastStable-offset > window && p.Unfinished() > held
}

// Tally counts the jobs in the waiting topic.
type Tally struct {
	// Delayed and Retrying count the delayed jobs and the retries that are not due, and the other two those that are.
	Delayed, Retrying, DueDelayed, DueRetries int64
	// RetryIn is the time until the first of Retrying is due.
	RetryIn int64
}

// Index remembers the jobs in one partition of the waiting topic, so that repeated counts read each record once.
type Index struct {
	// Next is the offset at which reading continues.
	Next int64
	jobs []indexedJob // by ascending offset
}

type indexedJob struct {
	offset, due int64
	isRetry     bool
}

// Add adds a record, unless it has been read before.
func (x *Index) Add(w Waiting) {
	if w.Offset >= x.Next {
		x.jobs = append(x.jobs, indexedJob{w.Offset, w.Due, w.IsRetry})
		x.Next = w.Offset + 1
	}
}

// Forget removes the jobs below an offset, which have been moved.
func (x *Index) Forget(below int64) {
	for len(x.jobs) > 0 && x.jobs[0].offset < below {
		x.jobs = x.jobs[1:]
	}
	x.Next = max(x.Next, below)
}

// AddTo counts the partition's jobs.
func (x *Index) AddTo(t *Tally, now int64) {
	for _, job := range x.jobs {
		switch dueIn := job.due - now; {
		case dueIn <= 0 && job.isRetry:
			t.DueRetries++
		case dueIn <= 0:
			t.DueDelayed++
		case job.isRetry:
			if t.Retrying == 0 || dueIn < t.RetryIn {
				t.RetryIn = dueIn
			}
			t.Retrying++
		default:
			t.Delayed++
		}
	}
}

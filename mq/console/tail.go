package console

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

const (
	tailPause = 300 * time.Millisecond
	// tailBytesMax bounds what a tail reads for one event.
	tailBytesMax = 8 << 20
)

// tail is one viewer's position in a live view of a topic's newest records, like tail -f. The console polls the topic,
// and sends each poll's records as one server-sent event. A tail skips ahead instead of falling behind, so a poll
// takes at most pageRecords from each partition.
type tail struct {
	topicID     [16]byte
	nextOffsets cursor // by partition
	// nextPartition is where the next poll begins. A poll may spend its byte budget early, so partitions take turns.
	nextPartition int
}

type tailEvent struct {
	Records []*record `json:"records,omitempty"`
	Skipped jsonInt64 `json:"skipped,omitempty"`
	Problem string    `json:"problem,omitempty"`
}

// serveTail streams the newest records of a topic, and those that follow.
func (be *backend) serveTail(w http.ResponseWriter, r *http.Request) error {
	q, err := parseQuery(r.URL.Query())
	if err != nil {
		return err
	}

	var (
		followed    tail
		lastSent    time.Time
		lastProblem string
	)
	for {
		var event tailEvent
		err := be.scan(r.Context(), q, tailBytesMax, func(ctx context.Context, s *scanner, t *topic) {
			event = followed.advance(ctx, s, t)
		})
		isFirst := lastSent.IsZero()
		if err != nil && isFirst { // the response can still have an error status
			return err
		}
		if err != nil {
			event.Problem = errorText(err)
		}
		if isFirst {
			event.Skipped = 0 // the viewer has not missed records that were written before the tail began
		}

		hasNews := len(event.Records) > 0 || event.Skipped > 0 || event.Problem != lastProblem
		if hasNews || time.Since(lastSent) >= streamHeartbeat {
			if r.Context().Err() != nil || !sendEvent(w, event) {
				return nil
			}
			lastSent = time.Now()
			lastProblem = event.Problem
		}
		if retry.Sleep(r.Context(), tailPause) != nil {
			return nil
		}
	}
}

// advance polls the partitions once, and returns the newest pageRecords of the records since the last poll.
func (f *tail) advance(ctx context.Context, s *scanner, t *topic) (event tailEvent) {
	recreated := f.topicID != t.id || f.nextPartition >= len(t.partitionList)
	if f.nextOffsets == nil || recreated {
		*f = tail{topicID: t.id, nextOffsets: cursor{}}
	}

	for _, p := range slices.Concat(t.partitionList[f.nextPartition:], t.partitionList[:f.nextPartition]) {
		if s.exhausted(ctx) {
			break
		}
		f.nextPartition = (f.nextPartition + 1) % len(t.partitionList)
		if !p.hasFreshOffsets() {
			event.Problem = errorText(errNoLeader(p))
			continue
		}

		from, skipped := f.resumeOffset(p)
		event.Skipped += jsonInt64(skipped)
		var fresh []*record
		next, err := s.read(ctx, p, from, func(r *fetchedRecord) bool {
			fresh = append(fresh, r.toRecord(previewBytes))
			return true
		})
		f.nextOffsets[p.Partition] = next
		if err != nil {
			event.Problem = errorText(err)
		}

		all := mergeByTime(event.Records, fresh)
		surplus := max(len(all)-pageRecords, 0)
		event.Records = all[surplus:]
		event.Skipped += jsonInt64(surplus)
	}
	return event
}

// resumeOffset returns where a poll begins to read a partition, and how many offsets that skips since the last poll.
func (f *tail) resumeOffset(p *partition) (from, skipped int64) {
	unread, polledBefore := f.nextOffsets[p.Partition]
	oldestWanted := max(int64(p.Start), int64(p.End)-pageRecords)
	from = max(min(unread, int64(p.End)), oldestWanted) // unread is beyond End if the log was truncated
	if !polledBefore {
		return from, 0
	}
	return from, max(from-unread, 0)
}

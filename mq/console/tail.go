package console

import (
	"context"
	"encoding/hex"
	"net/http"
	"slices"
)

// tailBytesMax bounds what one poll of a tail reads.
const tailBytesMax = 8 << 20

// tail is one viewer's position in a live view of a topic's newest records, like tail -f. The page sends it back with
// its next poll. A stream would take one more of the browser's six connections. A tail skips ahead instead of falling
// behind, so a poll takes at most pageRecords from each partition.
type tail struct {
	TopicID     string              `json:"topicID"`
	NextOffsets map[int32]jsonInt64 `json:"nextOffsets"` // by partition
	// NextPartition is where the next poll begins. A poll may spend its byte budget early, so partitions take turns.
	NextPartition uint32 `json:"nextPartition"`
}

type tailEvent struct {
	Records  []*record `json:"records,omitempty"`
	Skipped  jsonInt64 `json:"skipped,omitempty"`
	Problem  string    `json:"problem,omitempty"`
	Position *tail     `json:"position"`
}

// serveTail responds with the newest records of a topic that follow the request's position.
func (be *backend) serveTail(w http.ResponseWriter, r *http.Request) error {
	q, err := parseQuery(r.URL.Query())
	if err != nil {
		return err
	}
	var position tail
	if err := readBody(w, r, &position); err != nil {
		return err
	}

	var event tailEvent
	err = be.scan(r.Context(), q, tailBytesMax, func(ctx context.Context, s *scanner, t *topic) {
		event = position.advance(ctx, s, t)
	})
	if err != nil {
		return err
	}
	replyJSON(w, event)
	return nil
}

// advance polls the partitions once, and returns the newest pageRecords of the records since the last poll.
func (f *tail) advance(ctx context.Context, s *scanner, t *topic) (event tailEvent) {
	topicID := hex.EncodeToString(t.id[:])
	partitions := uint32(len(t.partitionList))
	isFirst := f.NextOffsets == nil || f.TopicID != topicID || f.NextPartition >= partitions
	if isFirst {
		*f = tail{TopicID: topicID, NextOffsets: map[int32]jsonInt64{}}
	}
	event.Position = f

	for _, p := range slices.Concat(t.partitionList[f.NextPartition:], t.partitionList[:f.NextPartition]) {
		if s.exhausted(ctx) {
			break
		}
		f.NextPartition = (f.NextPartition + 1) % partitions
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
		f.NextOffsets[p.Partition] = jsonInt64(next)
		if err != nil {
			event.Problem = errorText(err)
		}

		all := mergeByTime(event.Records, fresh)
		surplus := max(len(all)-pageRecords, 0)
		event.Records = all[surplus:]
		event.Skipped += jsonInt64(surplus)
	}
	if isFirst {
		event.Skipped = 0 // the viewer has not missed records that were written before the tail began
	}
	return event
}

// resumeOffset returns where a poll begins to read a partition, and how many offsets that skips since the last poll.
func (f *tail) resumeOffset(p *partition) (from, skipped int64) {
	next, polledBefore := f.NextOffsets[p.Partition]
	unread := int64(next)
	oldestWanted := max(int64(p.Start), int64(p.End)-pageRecords)
	from = max(min(unread, int64(p.End)), oldestWanted) // unread is beyond End if the log was truncated
	if !polledBefore {
		return from, 0
	}
	return from, max(from-unread, 0)
}
